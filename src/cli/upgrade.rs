//! Flags of `xebec upgrade`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::ClusterArgs;
use super::node_loss::time;

#[derive(Args, Debug, Clone)]
pub struct UpgradeArgs {
    /// The version to change to: a .deb, an .rpm, a .tar.gz or the binary. Of several, each machine takes the first that it can run.
    #[arg(value_name = "FILE", required_unless_present = "rollback")]
    pub files: Vec<PathBuf>,
    /// Go back to what each machine ran before the last upgrade.
    #[arg(long, conflicts_with = "files")]
    pub rollback: bool,
    /// Check everything and print the plan; restart nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// The command that reaches a machine, as root or as a user with sudo, e.g. `ssh -l admin -i KEY`.
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = "ssh -o BatchMode=yes -o ConnectTimeout=10"
    )]
    pub ssh: String,
    /// Leave this machine as it is; a node may then be down. May be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub skip: Vec<String>,
    /// How long a machine may take to be healthy again.
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = time)]
    pub timeout: Duration,
    /// How long it must stay healthy before the next one begins.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time)]
    pub settle: Duration,
    /// Save no snapshot first.
    #[arg(long)]
    pub no_snapshot: bool,
    /// Go to an older version although the cluster uses something that it lacks.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}
