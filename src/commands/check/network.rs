//! Whether the kernel takes the rules and devices of this node's network, and whether the cluster's addresses are free here.

use cluster_settings::{ClusterSettings, Values};
use node::PreflightFailure;
use node_network::Preflight;

use super::firewall::known_settings;
use crate::cli::install::Role;
use crate::cli::node_agent::ProxyMode;

pub async fn check(role: &Role) -> Vec<PreflightFailure> {
    let defaults = || ClusterSettings::new(&Values::new(), role.address_search().is_ipv6).ok();
    let Some((node, settings)) = role.node().zip(known_settings(role).or_else(defaults)) else {
        return Vec::new();
    };
    let preflight = Preflight {
        settings,
        proxy_mode: match node.proxy_mode {
            ProxyMode::Nftables => node_network::ProxyMode::Nftables,
            ProxyMode::Iptables => node_network::ProxyMode::Iptables,
        },
        interface: node.network_interface.clone(),
        has_own_runtime: node.kubelet.container_runtime_endpoint.is_none(),
    };
    let problems = preflight.run().await.into_iter();
    problems
        .map(|problem| PreflightFailure {
            is_fatal: problem.is_fatal,
            what: problem.cause,
            fix: problem.fix,
        })
        .collect()
}
