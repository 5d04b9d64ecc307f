//! The flags of the log.

use clap::{Args, ValueEnum};

/// Flags that concern what is written to standard error.
#[derive(Args, Debug, Clone)]
pub struct LogArgs {
    /// Log level: error, warn, info, debug, trace, or a filter such as `info,raft_store=debug`.
    #[arg(
        long,
        value_name = "FILTER",
        default_value = "info",
        env = "XEBEC_LOG",
        value_parser = log_level
    )]
    pub log_level: String,
    /// Log format.
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
    /// Notices about k3s settings that have no effect here.
    #[arg(skip)]
    pub notices: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    #[value(alias = "console")]
    Text,
    Json,
}

/// Parses a log level or filter. etcd's levels `fatal`, `panic` and `dpanic` become `error`, at which Xebec logs fatal errors.
fn log_level(text: &str) -> anyhow::Result<String> {
    match text.to_lowercase().as_str() {
        "warning" => Ok("warn".to_owned()),
        "fatal" | "panic" | "dpanic" => Ok("error".to_owned()),
        level @ ("error" | "warn" | "info" | "debug" | "trace" | "off") => Ok(level.to_owned()),
        _ if text.contains(['=', ',', '[']) => Ok(text.to_owned()),
        _ => anyhow::bail!("expected a log level, or a filter such as info,raft_store=debug"),
    }
}
