//! What the flags of a master say about joining and about the cluster's settings.

use std::net::IpAddr;
use std::path::PathBuf;

use cluster_settings::Values;

#[derive(Default)]
pub struct Options {
    pub data_dir: PathBuf,
    /// The URL of a master whose cluster to join.
    pub join: Option<String>,
    pub token: Option<String>,
    pub disable_agent: bool,
    pub disable_local_storage: bool,
    /// The cluster settings that the flags name.
    pub settings: Values,
    /// Whether a new cluster uses IPv6 if the flags name no address range.
    pub suggests_ipv6: bool,
    /// The addresses of the master's node, each with the flag that names it.
    pub node_addresses: Vec<(&'static str, IpAddr)>,
}
