//! Logs go to standard error; level and format are flags.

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
    // checked against the hash of the CA.
    let kube = "kube_client::client::tls=error,kube_client::client::builder=off,";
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
        .with_writer(std::io::stderr);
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
