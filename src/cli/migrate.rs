//! The flags of `xebec migrate`.

use clap::{Args, Subcommand, ValueEnum};
use cluster_import::migrate::addons::Addon;

use super::ClusterArgs;

#[derive(Args, Debug, Clone)]
pub struct MigrateArgs {
    #[command(subcommand)]
    pub step: Step,
    /// Carry the plan out. Without this flag, the command prints it and changes nothing.
    #[arg(long, global = true)]
    pub apply: bool,
    /// Leave out the settings that Xebec does not support, instead of failing.
    #[arg(long, global = true)]
    pub skip_unsupported: bool,
}

#[derive(Subcommand, Debug, Clone)]
pub enum Step {
    /// Install and start a master in place of this machine's stopped control plane. Its containers keep running.
    ///
    /// The first master needs `xebec import` before this; further masters need --join and --token.
    ControlPlane {
        /// URL of a master that runs Xebec already.
        #[arg(long, value_name = "https://HOST:6443", requires = "token")]
        join: Option<String>,
        #[command(flatten)]
        machine: MachineArgs,
    },
    /// Replace this machine's kubelet or k3s with Xebec's node agent, from the next reboot on.
    Node(MachineArgs),
    /// Retire the old cluster's add-ons that Xebec has built in, once all nodes run Xebec.
    ///
    /// Saves what it changes in files of the current directory, and deletes no volume.
    Addons {
        /// The add-ons to retire [default: all].
        #[arg(value_enum, value_name = "NAME")]
        names: Vec<OldAddon>,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

#[derive(Args, Debug, Clone)]
pub struct MachineArgs {
    /// Join token of a node or of a further master, from `xebec token create`.
    #[arg(long, env = "XEBEC_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Flags of `xebec install`, which take precedence over the translated ones.
    #[arg(last = true, value_name = "FLAGS")]
    pub flags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OldAddon {
    MetricsServer,
    Servicelb,
    LocalPath,
    Coredns,
    KubeProxy,
}

impl From<OldAddon> for Addon {
    fn from(addon: OldAddon) -> Self {
        match addon {
            OldAddon::MetricsServer => Self::MetricsServer,
            OldAddon::Servicelb => Self::Servicelb,
            OldAddon::LocalPath => Self::LocalPath,
            OldAddon::Coredns => Self::Coredns,
            OldAddon::KubeProxy => Self::KubeProxy,
        }
    }
}
