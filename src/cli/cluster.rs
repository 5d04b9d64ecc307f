//! The flags that say which cluster a command works on, and those of `xebec status`.

use std::path::PathBuf;

use admin::cluster::ClusterAccess;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};

/// The flags that tell a command how to find the cluster.
#[derive(Args, Debug, Clone, Default)]
pub struct ClusterArgs {
    /// Kubeconfig of the cluster [default: the admin kubeconfig of this machine's master, or else ~/.kube/config].
    // This parser accepts an empty variable, which kubectl treats as unset.
    #[arg(long, value_name = "FILE", env = "KUBECONFIG", global = true, value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current context].
    #[arg(long, value_name = "NAME", global = true)]
    pub context: Option<String>,
    /// Data directory of a server on this machine [default: that of the installed service, or else /var/lib/xebec].
    #[arg(long, value_name = "DIR", global = true)]
    pub data_dir: Option<PathBuf>,
}

impl ClusterArgs {
    pub fn access(&self) -> ClusterAccess {
        ClusterAccess {
            kubeconfig: self.kubeconfig.clone(),
            context: self.context.clone(),
            data_dir: self.data_dir.clone(),
            is_pinned: false,
        }
    }
}

/// Flags of `xebec status`.
#[derive(Args, Debug, Clone)]
pub struct StatusArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Print only errors, and exit with 0 only if this is ready. Without this flag, any problem of a master or node is a failure.
    #[arg(long, value_enum, value_name = "WHAT")]
    pub check: Option<Check>,
    /// Output format.
    #[arg(long, short, value_enum, value_name = "FORMAT", default_value_t = Output::Text, conflicts_with = "check")]
    pub output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Check {
    /// The API server that the kubeconfig names passes `/readyz`.
    Api,
    /// At least one node is Ready.
    Node,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    Text,
    Json,
}

impl From<Output> for admin::Output {
    fn from(output: Output) -> Self {
        match output {
            Output::Text => Self::Text,
            Output::Json => Self::Json,
        }
    }
}
