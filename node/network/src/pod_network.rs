//! The pod network of this node: bridge, addresses, CNI configuration, masquerade and sysctls.
//!
//! It must not know containers, Services or other nodes. `docs/adr/0020-pod-network.md` says why traffic on the bridge is routed.
//!
//! Upstream: `pkg/kubelet/kubelet_network_linux.go`; the rest is a CNI provider's work, such as flannel's.

mod bridge;
mod cleanup;
mod cni;
mod dns_addresses;
mod firewall;
mod firewalld;
#[cfg(test)]
mod kernel_tests;
mod plan;
mod reconcile;
mod rules;
mod sysctls;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

pub(crate) use cleanup::remove;
use ipnet::IpNet;
#[cfg(any(test, feature = "testbed"))]
pub use reconcile::configure;
pub(crate) use reconcile::{run, run_without_bridge};

/// Where the runtime's CNI library records the devices of each sandbox.
pub const CNI_RESULTS: &str = "/var/lib/cni/results";

/// The name of the bridge that pods hang on.
pub(crate) const BRIDGE: &str = "xebec0";

/// The network as the node and the cluster define it.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// `DATA_DIR/agent`: containerd reads its CNI configuration from `etc/cni/net.d` below it.
    pub agent_dir: PathBuf,
    /// `Node.spec.podCIDRs`: the addresses of this node's pods.
    pub pod_cidrs: Vec<IpNet>,
    /// The addresses of all pods: traffic inside is never masqueraded.
    pub cluster_cidrs: Vec<IpNet>,
    /// The addresses of Services.
    pub service_cidrs: Vec<IpNet>,
    /// The addresses of the cluster DNS.
    pub cluster_dns: Vec<IpAddr>,
    /// Whether the node serves the cluster DNS, and so carries its addresses.
    pub dns: bool,
    /// [`CNI_RESULTS`], but in tests.
    pub cni_results: PathBuf,
}

/// The directory of CNI configuration files, below `DATA_DIR/agent`.
pub fn cni_conf_dir(agent_dir: &Path) -> PathBuf {
    agent_dir.join("etc/cni/net.d")
}
