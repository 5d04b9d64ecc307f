//! Logs go to standard error; level and format are flags.

use std::io::Write;

use anyhow::{Context, Result};
use tracing_subscriber::EnvFilter;

use crate::cli::{LogArgs, LogFormat};

/// The modules that have moved to other crates, each as its former path, which a log filter may still name, and its current path.
#[rustfmt::skip]
const MOVED: &[(&str, &str)] = &[
    ("xebec::cli::etcd_line", "flag_sources::etcd::line"),
    ("xebec::cli::k3s", "flag_sources::k3s"),
    ("xebec::cli::kubelet", "kubelet_config"),
    ("xebec::commands::certificate", "admin::certificate"),
    ("xebec::commands::check", "installer::check"),
    ("xebec::commands::cluster", "admin::cluster"),
    ("xebec::commands::explain_connection", "admin::explain_connection"),
    ("xebec::commands::halt", "installer::halt"),
    ("xebec::commands::history", "admin::history"),
    ("xebec::commands::install", "installer::install"),
    ("xebec::commands::kubeconfig", "admin::kubeconfig"),
    ("xebec::commands::member", "admin::member"),
    ("xebec::commands::migrate", "cluster_import::migrate"),
    ("xebec::commands::report", "admin::report"),
    ("xebec::commands::status", "admin::status"),
    ("xebec::commands::token", "admin::token"),
    ("xebec::commands::uninstall", "installer::uninstall"),
    ("xebec::commands::upgrade", "installer::upgrade"),
    ("xebec::config_file", "flag_sources::config_file"),
    ("xebec::data_disk", "machine::data_disk"),
    ("xebec::embedded_store", "masters::embedded_store"),
    ("xebec::health_socket", "machine::health_socket"),
    ("xebec::machine::address", "machine::address"),
    ("xebec::process", "machine::process"),
    ("xebec::service", "machine::service"),
];

/// Parses `--log-level`.
pub fn parse_filter(args: &LogArgs) -> Result<EnvFilter> {
    // openraft logs every step at `info`; name it in the filter to see that. Its module `management` logs the debug output of errors
    // that it also returns.
    let quiet =
        if args.log_level.contains("openraft") { "" } else { "openraft=error,openraft::raft::api::management=off," };
    // kube logs every failed request, which its caller reports, and every unverified read of `cluster-info`, which is then
    // checked against the hash of the CA. Its other warnings are debug output of errors that it also returns.
    let kube = "kube_client::client=error,kube_client::client::builder=off,kube_runtime::watcher=error,";
    let given = with_moved_modules(&args.log_level);
    EnvFilter::try_new(format!("{quiet}{kube}{given}"))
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

/// Returns the log filter, extended so that it still works for modules that have moved. For each directive that covers a module under its
/// former path, it adds the same directive for the module's current path.
fn with_moved_modules(filter: &str) -> String {
    let parts =
        filter.split(',').map(|directive| directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len())));
    let mut directives = Vec::from_iter(parts.filter(|(target, _)| !target.is_empty()));
    // Of two directives for one target the last counts, and that must be the more specific one.
    directives.sort_by_key(|(target, _)| target.len());
    let mut added = String::new();
    for (target, rest) in directives {
        for (former, present) in MOVED {
            let below = if former.starts_with(target) { Some("") } else { target.strip_prefix(former) };
            added.extend(below.map(|below| format!("{present}{below}{rest},")));
        }
    }
    added + filter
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

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::with_moved_modules;

    #[test]
    fn log_filter_with_a_former_module_path_still_sets_the_level_of_the_moved_module() {
        assert_eq!(with_moved_modules("info,raft_store=debug"), "info,raft_store=debug");
        #[rustfmt::skip]
    let cases = [
        ("info,xebec=debug", "machine::address", true),
        ("info,xebec=debug", "xebec::commands::server", true),
        ("info,xebec=debug", "masters::heartbeat", false),
        ("info,xebec::commands::upgrade=debug", "installer::upgrade::change", true),
        ("info,xebec::commands::upgrade=debug", "installer::install", false),
        ("info,xebec::commands::cluster::failover=debug", "admin::cluster::failover", true),
        ("info,xebec::commands::cluster::failover=debug", "admin::cluster", false),
        ("xebec::process=warn,xebec=debug", "machine::process", false),
        ("xebec=debug,machine::process=warn", "machine::process", false),
        ("debug,xebec::machine=warn", "machine::process", true),
    ];
        for (filter, target, shows_debug) in cases {
            let targets: Targets = with_moved_modules(filter).parse().unwrap();
            assert_eq!(targets.would_enable(target, &Level::DEBUG), shows_debug, "{filter}: {target}");
        }
    }
}
