//! The pod network of this node: bridge, addresses, CNI configuration, masquerade and routes.
//!
//! Also here is [`ServiceCache`], the one compact copy of Services and EndpointSlices that the service proxy and the
//! cluster DNS share. It must not know containers or how pods are run. Why pods hang on a bridge whose traffic is
//! routed all the same is told in `docs/adr/0020-pod-network.md`.

mod as_text;
mod bridge;
mod checkpoint;
mod cni;
mod conntrack;
mod firewall;
mod host;
pub(crate) mod iptables;
mod keeper;
mod netlink;
mod netns;
mod nft;
mod node_routes;
mod notifications;
mod program;
mod removal;
mod report;
mod rules;
mod service_cache;
mod service_model;
mod service_state;
mod table_watch;
#[cfg(test)]
pub(crate) mod testbed;
mod trial;

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

pub(crate) use checkpoint::Checkpoint;
pub(crate) use conntrack::forget_udp_flows;
use ipnet::IpNet;
#[cfg(test)]
pub(crate) use keeper::configure;
pub(crate) use keeper::{keep, keep_cluster_dns};
pub(crate) use netns::{DIRECTORY as NAMESPACES, prepare as prepare_namespaces};
pub(crate) use nft::{apply as apply_nft, has_rules as has_nft_rules};
pub(crate) use node_routes::{Nodes, keep_routes, watch_nodes};
pub(crate) use program::truncate;
pub(crate) use removal::remove;
pub(crate) use report::{POLL_PERIOD, report};
pub use service_cache::ServiceCache;
pub use service_model::Protocol;
#[cfg(test)]
pub(crate) use service_model::SliceInfo;
pub(crate) use service_model::{Endpoint, Key, ServiceInfo, ServicePort};
pub(crate) use service_state::{Change, ServiceState, Snapshot};
pub(crate) use table_watch::TableWatch;
pub(crate) use trial::missing_modules;

/// Where the runtime's CNI library records the devices of each sandbox.
pub(crate) const CNI_RESULTS: &str = "/var/lib/cni/results";

/// The name of the bridge that pods hang on.
pub const BRIDGE: &str = "xebec0";

/// The network as the node and the cluster define it.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// `DATA_DIR/agent`: containerd reads its CNI configuration from `etc/cni/net.d` below it.
    pub agent_dir: PathBuf,
    /// `Node.spec.podCIDR`: the addresses of this node's pods.
    pub pod_cidr: IpNet,
    /// The addresses of all pods: traffic inside is never masqueraded.
    pub cluster_cidr: IpNet,
    /// The addresses of Services.
    pub service_cidr: IpNet,
    /// The address of the cluster DNS, which every node carries itself.
    pub cluster_dns: IpAddr,
    /// [`CNI_RESULTS`], but in tests.
    pub cni_results: PathBuf,
}

/// The directory of CNI configuration files, below `DATA_DIR/agent`.
pub(crate) fn cni_conf_dir(agent_dir: &Path) -> PathBuf {
    agent_dir.join("etc/cni/net.d")
}

/// Why the node's network could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// A program is not installed; the text names the package and the command that installs it.
    #[error("{program} is not installed: install it with `apt-get install {package}`")]
    NotInstalled {
        /// The program looked for.
        program: &'static str,
        /// The Debian and Ubuntu package that has it.
        package: &'static str,
    },
    /// Only IPv4 pod networks are supported so far.
    #[error("pod network {0} is not IPv4: only IPv4 pod networks are supported so far")]
    NotIpv4(IpNet),
    /// A pod network must hold a gateway and at least one pod.
    #[error("pod network {0} is too small: a /30 or larger is needed")]
    TooSmall(IpNet),
    /// The kernel refused a change over netlink.
    #[error("cannot {action}: {source}")]
    Netlink {
        /// What was tried.
        action: String,
        /// The kernel's answer.
        #[source]
        source: rtnetlink::Error,
    },
    /// The device that leads to other nodes is down.
    #[error("the device {0} is down")]
    LinkDown(String),
    /// The device that leads to other nodes is up, and connected to nothing.
    #[error("the device {0} has no carrier")]
    NoCarrier(String),
    /// The machine's own routes do not lead to another node.
    #[error("no route to the node {node} at {address}")]
    NoRoute {
        /// Its name.
        node: String,
        /// Its InternalIP.
        address: Ipv4Addr,
    },
    /// `nft` refused a ruleset.
    #[error("nft refused the {table} ruleset: {reason}")]
    Nft {
        /// The table that was to be changed.
        table: &'static str,
        /// What `nft` said, shortened.
        reason: String,
    },
    /// `iptables` or `iptables-restore` refused rules.
    #[error("iptables refused: {reason}")]
    Iptables {
        /// What it said, shortened.
        reason: String,
    },
    /// A file, socket or kernel setting could not be read or written.
    #[error("{action} {path}: {source}")]
    File {
        /// What was tried, as a verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's answer.
        #[source]
        source: std::io::Error,
    },
}
