//! Sets up the pod network of this node: bridge, addresses, CNI configuration, masquerade and sysctls.
//!
//! Apart from its probes, this module must not depend on containers, Services or other nodes.
//! `docs/adr/0020-pod-network.md` says why traffic on the bridge is
//! routed.
//!
//! Upstream: `pkg/kubelet/kubelet_network_linux.go`; the rest is the work of a CNI provider such as flannel.

mod api_probe;
mod bridge;
mod cleanup;
mod cni;
mod dns_addresses;
mod dns_probe;
mod firewall;
mod firewalld;
#[cfg(test)]
mod kernel_tests;
mod plan;
mod probe_leases;
mod probe_pod;
mod probes;
mod reconcile;
mod rules;
mod sysctls;
mod traffic_probe;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

pub(crate) use crate::config::BRIDGE;
pub(crate) use cleanup::remove;
pub(crate) use firewall::add_iptables_hint;
pub use firewall::{final_drops, firewalld_command, passed_drops};
use ipnet::IpNet;
pub use probe_leases::HOLDER as PROBE_LEASE_HOLDER;
pub(crate) use probes::{FORWARDING, Probes};
#[cfg(any(test, feature = "testbed"))]
pub use reconcile::configure;
pub(crate) use reconcile::{run, run_without_bridge};

/// Where the runtime's CNI library records the devices of each sandbox.
pub const CNI_RESULTS: &str = "/var/lib/cni/results";

/// The configuration of this node's pod network, taken from the node's and the cluster's settings.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// `DATA_DIR/agent`: containerd reads its CNI configuration from `etc/cni/net.d` below it.
    pub agent_dir: PathBuf,
    /// `Node.spec.podCIDRs`: the addresses of this node's pods.
    pub pod_cidrs: Vec<IpNet>,
    /// The CIDRs that contain the addresses of all pods. Traffic within them is never masqueraded.
    pub cluster_cidrs: Vec<IpNet>,
    /// The addresses of Services: the ranges of `--service-cidr`, and then those of further ServiceCIDRs.
    pub service_cidrs: Vec<IpNet>,
    /// The addresses of the cluster DNS.
    pub cluster_dns: Vec<IpAddr>,
    /// Whether the node serves the cluster DNS, and so has the cluster DNS addresses assigned to it.
    pub dns: bool,
    /// The directory of the runtime's CNI results: [`CNI_RESULTS`], except in tests.
    pub cni_results: PathBuf,
    /// Whether the CNI plugin `bandwidth` is installed.
    pub has_bandwidth_plugin: bool,
    /// Whether to add rules for pods to the host's firewall.
    pub firewall_rules: bool,
}

impl NetworkConfig {
    pub(crate) fn new(config: &crate::Config, pod_cidrs: Vec<IpNet>) -> NetworkConfig {
        NetworkConfig {
            agent_dir: config.agent_dir.clone(),
            pod_cidrs,
            cluster_cidrs: config.cluster_cidrs.clone(),
            service_cidrs: config.service_cidrs.clone(),
            cluster_dns: config.cluster_dns.clone(),
            dns: config.dns,
            cni_results: CNI_RESULTS.into(),
            has_bandwidth_plugin: config.has_bandwidth_plugin,
            firewall_rules: config.firewall_rules,
        }
    }
}

/// The directory of CNI configuration files, below `DATA_DIR/agent`.
pub fn cni_conf_dir(agent_dir: &Path) -> PathBuf {
    agent_dir.join("etc/cni/net.d")
}

/// Loads the pod network's rules in the caller's network namespace, to check that the machine supports them.
pub(crate) async fn check_support(config: &NetworkConfig) -> Result<(), crate::NetworkError> {
    rules::apply(&plan::Plan::new(config)?).await
}
