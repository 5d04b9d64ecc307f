//! Enforces NetworkPolicies with nftables rules, in two tables that exist only while the cluster has a policy.
//!
//! | Module | Does |
//! |---|---|
//! | `watch` | receives the stream of policies, pods and namespaces from a master |
//! | `cluster` | holds the node's copy of those objects |
//! | `owners` | maps IP addresses to pods |
//! | `sandboxes` | reads the pods' addresses and bridge ports that the container runtime has recorded |
//! | `rules` | builds the table `inet xebec-policy`, which allows or denies connections |
//! | `sets` | computes the sets of addresses that the policies' selectors and named ports match |
//! | `binding` | builds the table `bridge xebec-policy`, which keeps pods from spoofing addresses and from bypassing IP routing |
//! | `plan` | computes the desired content of both tables, and updates it incrementally |
//! | `closed` | records Events for pods that are cut off because their namespace's policies exceed the size limits |
//! | `gate` | lets the agent wait until a pod's rules are in the kernel |
//! | `enforce` | runs the loop that keeps the kernel's tables in sync with the desired content |
//!
//! This module must not depend on Services, because its rules see packets after DNAT.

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
    /// The directory in which the container runtime caches the CNI result of each sandbox, or `None` if pods are not attached to Xebec's
    /// bridge.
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
