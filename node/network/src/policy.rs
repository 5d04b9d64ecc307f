//! NetworkPolicies as nftables rules, in two tables that exist only while the cluster has a policy.
//!
//! | Module | Does |
//! |---|---|
//! | `watch` | the stream of policies, pods and namespaces from a master |
//! | `cluster` | the node's copy of them |
//! | `owners` | which pod has which address |
//! | `sandboxes` | the addresses and bridge ports that the container runtime has recorded |
//! | `rules` | the table `inet xebec-policy`: who may connect to whom |
//! | `sets` | the addresses that its selectors and named ports stand for |
//! | `binding` | the table `bridge xebec-policy`: a pod sends only as itself, and only through the routing layer |
//! | `plan` | both tables, changed in place |
//! | `closed` | Events for pods whose namespace exceeds the limits |
//! | `gate` | what the agent sees: pods wait here for their rules |
//! | `enforce` | the loop that keeps the kernel equal to all this |
//!
//! It must not know Services: its rules see packets after their destination was translated.

mod binding;
mod closed;
mod cluster;
mod enforce;
mod gate;
mod names;
mod owners;
mod plan;
mod preflight;
mod ranges;
mod rules;
mod sandboxes;
mod sets;
#[cfg(test)]
mod tests;
mod watch;

use std::net::IpAddr;
use std::path::PathBuf;

pub(crate) use enforce::{Enforcer, remove_rules};
pub use gate::{Denied, NotEnforced, PolicyGate};
pub(crate) use preflight::check_support;
pub(crate) use watch::{Event, watch};

use crate::config::Config;
use crate::family::IpFamily;
use crate::pod_network::CNI_RESULTS;

/// The name of the two nftables tables that enforce NetworkPolicies.
const NAME: &str = "xebec-policy";
const FILTER_TABLE: &str = "inet xebec-policy";
const BRIDGE_TABLE: &str = "bridge xebec-policy";

/// The node's settings that the NetworkPolicy rules depend on.
#[derive(Debug, Clone)]
pub(crate) struct PolicyConfig {
    node_name: String,
    families: Vec<IpFamily>,
    cluster_cidrs: Vec<ipnet::IpNet>,
    /// The addresses of the built-in cluster DNS.
    cluster_dns: Vec<IpAddr>,
    /// The directory in which the runtime records sandboxes, or `None` if pods are not on our bridge.
    cni_results: Option<PathBuf>,
}

impl From<&Config> for PolicyConfig {
    fn from(config: &Config) -> PolicyConfig {
        let dns = config.cluster_dns.iter().copied();
        PolicyConfig {
            node_name: config.node_name.clone(),
            families: config.families(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            cluster_dns: dns.filter(|_| config.dns).collect(),
            cni_results: config.pod_network.then(|| CNI_RESULTS.into()),
        }
    }
}
