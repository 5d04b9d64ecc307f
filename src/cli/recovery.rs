//! The flags of `xebec cluster`: restore, reset and rejoin.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `xebec cluster`.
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
    /// Take the cluster back to a snapshot, with this master as its only one.
    ///
    /// Nodes follow by themselves. The other masters stop; `xebec cluster rejoin` brings each back.
    Restore {
        /// A snapshot of a master.
        file: PathBuf,
        /// The server token of the snapshot's cluster, if this machine does not have it in DATA_DIR/server/token. Better given
        /// in the environment than here.
        #[arg(long, env = "XEBEC_TOKEN", hide_env_values = true)]
        token: Option<String>,
    },
    /// Make this master the only one, with the data that it has: after the loss of a majority, or if all have new addresses.
    ///
    /// Nodes follow by themselves. The other masters stop; `xebec cluster rejoin` brings each back.
    Reset,
    /// Join the cluster again with a master that a restore or reset left out, or that was removed.
    Rejoin {
        /// A master of the cluster [default: the one that told this master to stop].
        #[arg(long, value_name = "https://HOST:6443")]
        join: Option<String>,
        /// From `xebec token create --role server` [default: one is made with this master's admin kubeconfig].
        #[arg(long)]
        token: Option<String>,
    },
}
