//! Flags of `xebec ui` and `xebec report`.

use std::path::PathBuf;

use clap::Args;

use super::ClusterArgs;

/// Flags of `xebec ui`.
#[derive(Args, Debug, Clone)]
pub struct UiArgs {
    #[command(flatten)]
    pub scope: ScopeArgs,
    /// Port on 127.0.0.1; 0 chooses a free one.
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    pub port: u16,
    /// Accepted for scripts: no browser is started in any case.
    #[arg(long, hide = true)]
    pub no_browser: bool,
}

/// Flags of `xebec report`.
#[derive(Args, Debug, Clone)]
pub struct ReportArgs {
    /// File to create, or - for standard output [default: xebec-report-TIME.txt].
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub scope: ScopeArgs,
    /// Also include the end of this log, such as that of a server that does not run under systemd. May be repeated.
    #[arg(long, value_name = "FILE")]
    pub log_file: Vec<PathBuf>,
    /// Also include the last lines of containers that fail. Applications may log secrets in forms that are not recognized.
    #[arg(long)]
    pub pod_logs: bool,
}

impl ReportArgs {
    pub fn options(self) -> admin::report::Options {
        admin::report::Options {
            cluster: self.scope.cluster.access(),
            namespace: self.scope.namespace,
            file: self.file,
            log_files: self.log_file,
            pod_logs: self.pod_logs,
        }
    }
}

/// The flags that select the cluster and namespace for `xebec ui` and `xebec report`.
#[derive(Args, Debug, Clone)]
pub struct ScopeArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Show only this namespace [default: all; that of the kubeconfig's context if you may not list all pods].
    #[arg(long, short, value_name = "NAME", value_parser = namespace)]
    pub namespace: Option<String>,
}

fn namespace(name: &str) -> anyhow::Result<String> {
    let errors = api_machinery::dns_label_errors(name);
    anyhow::ensure!(errors.is_empty(), "{}", errors.join("; "));
    Ok(name.to_owned())
}
