//! Logs go to standard error; level and format are flags.

use std::io::Write;

use anyhow::{Context, Result};
use tracing_subscriber::EnvFilter;

use crate::cli::{LogArgs, LogFormat};

/// Parses `--log-level`.
pub fn parse_filter(args: &LogArgs) -> Result<EnvFilter> {
    // openraft logs every step at `info`; name it in the filter to see that. Its module `management` logs the debug output of errors
    // that it also returns.
    let quiet =
        if args.log_level.contains("openraft") { "" } else { "openraft=error,openraft::raft::api::management=off," };
    // kube logs every failed request, which its caller reports, and every unverified read of `cluster-info`, which is then
    // checked against the hash of the CA. Its other warnings are debug output of errors that it also returns.
    let kube = "kube_client::client=error,kube_client::client::builder=off,kube_runtime::watcher=error,";
    EnvFilter::try_new(format!("{quiet}{kube}{}", args.log_level))
        .with_context(|| format!("--log-level: {} is neither a level nor a filter", args.log_level))
}

/// Sets up logging by installing the process's only `tracing` subscriber.
pub fn init(args: &LogArgs) -> Result<()> {
    let is_text = matches!(args.log_format, LogFormat::Text);
    let builder = tracing_subscriber::fmt()
        .with_env_filter(parse_filter(args)?)
        // Reporting that the log cannot be written, as on a full disk, would panic.
        .log_internal_errors(false)
        .with_writer(move || Stderr { is_text });
    match args.log_format {
        LogFormat::Text => builder.with_ansi(false).init(),
        LogFormat::Json => builder.json().init(),
    }
    tracing::info!(version = %masters::version::own(), "starting xebec");
    for notice in &args.notices {
        tracing::warn!("{notice}");
    }
    Ok(())
}

/// A writer to standard error that removes the Kubernetes client's `Debug` output from log lines, and keeps each entry on one line.
/// The tracing subscriber passes each entry in a single call.
struct Stderr {
    /// JSON has escapes of its own.
    is_text: bool,
}

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        let text = health::without_debug_text(&text);
        let text =
            if self.is_text { format!("{}\n", health::on_one_line(text.trim_end_matches('\n'))).into() } else { text };
        std::io::stderr().write_all(text.as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        std::io::stderr().flush()
    }
}
