//! Flags of `xebec run`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use control_plane::ControllerList;

use super::LogArgs;
use super::kubernetes::FeatureArgs;
use super::node_loss::{NodeLossArgs, time};
use super::security::AdmissionArgs;

#[derive(Args, Debug, Clone)]
#[command(mut_arg("log_level", |flag| flag.default_value("error")))]
#[command(mut_arg("kubernetes_version", |flag| flag.help("Version of Kubernetes, as MAJOR.MINOR [default: that of --from, or else the newest]")))]
pub struct RunArgs {
    /// The program to run, and its arguments.
    #[arg(required = true, trailing_var_arg = true)]
    pub command: Vec<OsString>,
    /// Number of simulated nodes. Their pods become Ready, but run nothing.
    #[arg(long, value_name = "NUMBER", default_value_t = 0, value_parser = clap::value_parser!(u16).range(..=5000))]
    pub simulated_nodes: u16,
    /// Run a real node in namespaces of its own. This needs root.
    #[arg(long, conflicts_with = "simulated_nodes")]
    pub node: bool,
    /// Image archive that the real node imports, as `docker save` writes it. May be repeated.
    #[arg(long, value_name = "FILE", requires = "node")]
    pub image_archive: Vec<PathBuf>,
    /// Give the real node and its pods no connection to other machines.
    #[arg(long, requires = "node")]
    pub offline: bool,
    /// Flag of `xebec agent` for the real node, such as --agent-arg=--max-pods=250. May be repeated.
    #[arg(long, value_name = "FLAG", requires = "node", allow_hyphen_values = true)]
    pub agent_arg: Vec<OsString>,
    /// Start with the objects in a file of --save, or in a master's snapshot. The file is only read.
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
    /// Server token of the snapshot's cluster. Without it, the snapshot's Secrets are left out.
    #[arg(long, env = "XEBEC_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Save the cluster's objects in this file if the command succeeds. Secrets are not encrypted in it.
    #[arg(long, value_name = "FILE")]
    pub save: Option<PathBuf>,
    /// Controllers to run, by kube-controller-manager's names: `*` for all, NAME to enable one, -NAME to disable one.
    #[arg(long, value_name = "NAMES", default_value = "*", allow_hyphen_values = true)]
    pub controllers: ControllerList,
    /// How long the cluster and its nodes may take to become ready.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = time)]
    pub start_timeout: Duration,
    #[command(flatten)]
    pub kubernetes: FeatureArgs,
    #[command(flatten)]
    pub admission: AdmissionArgs,
    #[command(flatten, next_help_heading = "Lost nodes")]
    pub node_loss: NodeLossArgs,
    #[command(flatten, next_help_heading = "Logging")]
    pub log: LogArgs,
}

/// Flags of the two processes that hold the real node.
#[derive(Args, Debug, Clone)]
pub struct TestNodeArgs {
    /// Be PID 1 of the node that has this directory.
    #[arg(long)]
    pub init: Option<PathBuf>,
    /// Image archive to import.
    #[arg(long)]
    pub image_archive: Vec<PathBuf>,
    /// Flags of the agent.
    #[arg(last = true)]
    pub agent_flags: Vec<OsString>,
}
