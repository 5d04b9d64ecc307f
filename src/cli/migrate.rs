//! The flags of `xebec migrate`, and the translation of single settings for it.

use clap::{Args, Command, Subcommand, ValueEnum};

use super::ClusterArgs;
pub use super::k3s::long_name;
use super::k3s::{Environment, Translation};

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
    /// Join token of a worker or of a further master, from `xebec token create`.
    #[arg(long, env = "XEBEC_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Flags of `xebec install`, which take precedence over the translated ones.
    #[arg(last = true, value_name = "FLAGS")]
    pub flags: Vec<String>,
}

/// In the order in which they are retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OldAddon {
    MetricsServer,
    Servicelb,
    LocalPath,
    Coredns,
    KubeProxy,
}

/// What becomes of old settings.
#[derive(Default)]
pub struct Translated {
    /// Flags of Xebec, each as `--name` or `--name=value`.
    pub flags: Vec<String>,
    pub notes: Vec<String>,
    pub unsupported: Vec<String>,
}

impl Translated {
    /// Adds what one flag of k3s means to `command`. `source` is the place that messages name.
    pub fn add_k3s(&mut self, command: &Command, source: &str, name: &str, value: &str) {
        let mut translation = Translation::new(command, &Environment::new());
        translation.add(&[format!("--{name}={value}").into()], Some(source));
        let line = match translation.finish() {
            Ok(line) => line,
            Err(error) => return self.unsupported.push(error.to_string()),
        };
        self.notes.extend(line.notices);
        let flags = line.arguments.iter().map(|flag| flag.to_string_lossy());
        self.flags.extend(flags.map(String::from));
    }
}

/// The name without its dashes, and the value, which is `true` for a switch.
pub fn split_flag(flag: &str) -> (&str, &str) {
    let flag = flag.trim_start_matches('-');
    flag.split_once('=').unwrap_or((flag, "true"))
}
