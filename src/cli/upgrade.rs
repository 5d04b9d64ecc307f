//! Flags of `xebec upgrade`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use installer::upgrade::Options;

use super::ClusterArgs;
use super::node_loss::time;

#[derive(Args, Debug, Clone)]
pub struct UpgradeArgs {
    /// The version to install: a .deb, an .rpm, a .tar.gz or the binary. If several are given, they must have one version, and
    /// each machine uses the first that it can run.
    #[arg(value_name = "FILE", required_unless_present = "rollback")]
    pub files: Vec<PathBuf>,
    /// Roll back to the version that each machine ran before the last upgrade. If no master serves, roll back only this machine.
    #[arg(long, conflicts_with = "files")]
    pub rollback: bool,
    /// Check everything and print the plan; restart nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Command to connect to a machine, as root or as a user with sudo, e.g. `ssh -l admin -i KEY`.
    #[arg(long, value_name = "COMMAND", default_value = "ssh -o BatchMode=yes -o ConnectTimeout=10")]
    pub ssh: String,
    /// Skip this machine; a skipped node may be down. May be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub skip: Vec<String>,
    /// How long to wait for a machine to become healthy.
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = time)]
    pub timeout: Duration,
    /// How long a machine must stay healthy before the next one is upgraded.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time)]
    pub settle: Duration,
    /// Do not save a snapshot first.
    #[arg(long)]
    pub no_snapshot: bool,
    /// Continue even if an upgrade note affects the cluster, if the cluster uses features that an older version does not support, or
    /// if a rotation of keys is unfinished.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl UpgradeArgs {
    pub fn options(self) -> Options {
        Options {
            cluster: self.cluster.access(),
            files: self.files,
            rollback: self.rollback,
            dry_run: self.dry_run,
            ssh: self.ssh,
            skip: self.skip,
            timeout: self.timeout,
            settle: self.settle,
            no_snapshot: self.no_snapshot,
            force: self.force,
        }
    }
}
