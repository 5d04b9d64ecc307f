//! The flags of `xebec cluster`: settings, kubernetes-version, restore, reset, diff and rejoin.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use masters::Purpose;

use super::continuous_backup::MomentArgs;
use super::kubernetes::KubernetesVersionArgs;
use super::s3::S3Args;
use super::{ClusterArgs, Output};

/// Arguments of `xebec cluster`.
#[derive(Args, Debug, Clone)]
pub struct RecoveryArgs {
    #[command(subcommand)]
    pub command: RecoveryCommand,
    /// Data directory of the master [default: the installed service's, or /var/lib/xebec].
    #[arg(long, value_name = "DIR", global = true)]
    pub data_dir: Option<PathBuf>,
}

#[derive(Subcommand, Debug, Clone)]
pub enum RecoveryCommand {
    /// Show the settings of the whole cluster and where each came from, or change them. Only feature gates restart the masters.
    Settings(SettingsArgs),
    /// Show the cluster's version of Kubernetes, or raise or lower it by one minor.
    ///
    /// The masters restart one at a time, and containers keep running. A raise needs a version of Xebec that has it on every master and
    /// node. A lowering lists the objects that the lower version lacks, and changes nothing while there are any.
    KubernetesVersion(KubernetesVersionArgs),
    /// Make a test copy the cluster itself: it takes the original's API port, --api-vip and pool, and uploads snapshots.
    ///
    /// The copy may be running or stopped. Refuses while a member of the original responds.
    Promote,
    /// Restore the cluster from a snapshot or to a moment, with this master as its only member. Needs --replace or --test-copy.
    Restore {
        /// Snapshot file of a master, replaced/TIME to undo a restore, or DATA_DIR/witness of a stopped witness. With --etcd-s3, a name in
        /// the bucket, or `latest` [default: the datastore that `xebec snapshot restore` has put in place].
        file: Option<PathBuf>,
        #[command(flatten)]
        purpose: PurposeArgs,
        #[command(flatten)]
        moment: MomentArgs,
        /// Pre-shared token or server token of the snapshot's cluster, if this machine lacks it or has a later one. Prefer the
        /// environment variable to the flag.
        #[arg(long, env = "XEBEC_TOKEN", hide_env_values = true)]
        token: Option<String>,
        /// Restore from a directory although it is damaged or outdated, and may lack acknowledged writes.
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten, next_help_heading = "S3")]
        s3: Box<S3Args>,
    },
    /// Make this master the only member, keeping its data: after quorum is lost, or if all masters have new addresses.
    ///
    /// Nodes reconnect automatically. The other masters stop; run `xebec cluster rejoin` on each to bring it back.
    Reset {
        /// Reset although this master may lack acknowledged writes: its data is damaged or outdated, or it is not ready while the other
        /// masters have a quorum.
        #[arg(long)]
        accept_data_loss: bool,
    },
    /// List the objects in a master's old data that differ from the cluster's, the newest first. It changes neither.
    ///
    /// Events and Leases are left out.
    Diff {
        /// Directory that `xebec status` names, such as DATA_DIR/server/store/lost+found/repair-1.
        #[arg(value_name = "OLD_DATA")]
        old_data: PathBuf,
        /// Write the old versions to this file, as a List for kubectl. It holds Secrets in plain text.
        #[arg(long, value_name = "FILE")]
        export: Option<PathBuf>,
    },
    /// Rejoin the cluster with a master that was removed, or excluded by a restore or reset.
    Rejoin {
        /// URL of a master of the cluster [default: the one that notified this master of the restore or reset].
        #[arg(long, value_name = "https://HOST:6443")]
        join: Option<String>,
        /// Join token, from `xebec token create --role server` [default: one is created with this master's admin kubeconfig].
        #[arg(long)]
        token: Option<String>,
    },
}

#[derive(Args, Debug, Clone, Copy)]
pub struct PurposeArgs {
    /// Replace the cluster. Nodes reconnect automatically. The other masters stop; run `xebec cluster rejoin` on each to bring it back.
    /// Refused while the cluster has a quorum, unless this master is a ready member of it.
    #[arg(long, conflicts_with = "test_copy")]
    replace: bool,
    /// Test the backup on a machine that is no master. The copy leaves the cluster's masters, nodes and backups alone, and serves its API
    /// at --https-port plus 20000.
    #[arg(long)]
    test_copy: bool,
}

impl PurposeArgs {
    pub fn purpose(self) -> Option<Purpose> {
        match self {
            Self { replace: true, .. } => Some(Purpose::Replace),
            Self { test_copy: true, .. } => Some(Purpose::TestCopy),
            _ => None,
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct SettingsArgs {
    /// Change a setting. It has the name and the syntax of its flag of `xebec server`; `vxlan-filter` has no flag, and is true or false. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    pub set: Vec<(String, String)>,
    /// Return a setting to its default. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub unset: Vec<String>,
    /// Output format.
    #[arg(long, short, value_name = "FORMAT", value_enum, default_value_t = Output::Text)]
    pub output: Output,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as network-backend=vxlan")?;
    Ok((name.to_owned(), value.to_owned()))
}
