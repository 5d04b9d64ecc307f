//! Logs go to standard error; level and format are flags.

use std::io::Write;

use anyhow::{Context, Result};
use tracing_subscriber::EnvFilter;

use crate::cli::{LogArgs, LogFormat};

/// Installs the process's only subscriber.
pub fn init(args: &LogArgs) -> Result<()> {
    // openraft logs every step at `info`; name it in the filter to see that.
    let quiet = if args.log_level.contains("openraft") {
        ""
    } else {
        "openraft=error,"
    };
    // kube logs every failed request, which its caller reports, and every unverified read of `cluster-info`, which is then
    // checked against the hash of the CA. Its other warnings are debug output of errors that it also returns.
    let kube =
        "kube_client::client=error,kube_client::client::builder=off,kube_runtime::watcher=error,";
    let filter =
        EnvFilter::try_new(format!("{quiet}{kube}{}", args.log_level)).with_context(|| {
            format!(
                "--log-level: {} is neither a level nor a filter",
                args.log_level
            )
        })?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Reporting that the log cannot be written, as on a full disk, would panic.
        .log_internal_errors(false)
        .with_writer(|| Stderr);
    match args.log_format {
        LogFormat::Text => builder.with_ansi(false).init(),
        LogFormat::Json => builder.json().init(),
    }
    tracing::info!(version = %crate::version::own(), "starting xebec");
    for notice in &args.notices {
        tracing::warn!("{notice}");
    }
    Ok(())
}

/// Standard error, without the Kubernetes client's debug text. The subscriber writes each line with one call.
struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        std::io::stderr().write_all(health::without_debug_text(&text).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        std::io::stderr().flush()
    }
}
