//! Flags of `xebec witness`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use machine::Search;

use super::{DATA_DIR, LogArgs, host_name};

#[derive(Args, Debug, Clone)]
#[command(args_override_self = true)]
pub struct WitnessArgs {
    /// URL of any master of the cluster; requires --token. Ignored once this witness has joined.
    #[arg(long, visible_alias = "server", value_name = "https://HOST:6443")]
    pub join: Option<String>,
    /// Pre-shared token, or a join token from `xebec token create --role witness`. Prefer the environment variable to the flag.
    #[arg(long, env = "XEBEC_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Directory for all state.
    #[arg(long, value_name = "DIR", default_value = DATA_DIR)]
    pub data_dir: PathBuf,
    /// YAML file with the same names as these flags, e.g. `node-name: router`. May be repeated. Later files and
    /// command-line flags take precedence.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Name in `xebec member list`; fixed once it has joined [default: the hostname].
    #[arg(long, value_name = "NAME", value_parser = host_name)]
    pub node_name: Option<String>,
    /// Address that the masters connect to; fixed once it has joined [default: the address of the default route].
    #[arg(long, value_name = "IP")]
    pub advertise_address: Option<IpAddr>,
    /// Raft peer port; fixed once it has joined.
    #[arg(long, value_name = "PORT", default_value_t = 2380, value_parser = clap::value_parser!(u16).range(1..))]
    pub store_peer_port: u16,
    #[command(flatten)]
    pub timers: super::timers::TimerArgs,
    #[command(flatten, next_help_heading = "Logging")]
    pub log: LogArgs,
}

impl WitnessArgs {
    pub fn options(&self) -> masters::witness::Options {
        masters::witness::Options {
            join: self.join.clone(),
            token: self.token.clone(),
            node_name: self.node_name.clone(),
            advertise_address: self.advertise_address,
            store_peer_port: self.store_peer_port,
        }
    }

    /// Returns where to look for the witness's advertise address: in the master's IP family.
    pub fn address_search(&self) -> Search {
        Search {
            is_ipv6: self.join.as_deref().is_some_and(machine::has_only_ipv6),
            interface: None,
            folder: Some(self.data_dir.join("witness")),
        }
    }
}
