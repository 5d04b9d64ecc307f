//! Watches Node objects, and keeps the network information of each node that routes depend on.
//!
//! This module must not know the kernel.

use std::collections::BTreeMap;
use std::iter::once;
use std::net::IpAddr;

use futures::StreamExt;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::runtime::watcher::{self, Event};
use node_io::{is_complete, retrying_watch};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::publish::{Annotations, Published};
use crate::config::dns_source;
use crate::watch_failures::warn_once;

/// A node's pod CIDRs and addresses. If the node has IPv4, the fields `pod_cidr` and `address` hold the IPv4 values, which is how all
/// releases have written them to their checkpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeNetwork {
    #[serde(with = "crate::as_text::one")]
    pod_cidr: IpNet,
    address: IpAddr,
    #[serde(default, with = "crate::as_text")]
    other_pod_cidrs: Vec<IpNet>,
    #[serde(default)]
    other_addresses: Vec<IpAddr>,
    #[serde(default)]
    pub(super) external_ips: Vec<IpAddr>,
    #[serde(default)]
    pub(super) annotations: Annotations,
    #[serde(skip)]
    pub(super) is_ready: bool,
}

/// The networks of nodes by name.
pub(crate) type Nodes = BTreeMap<String, NodeNetwork>;

impl NodeNetwork {
    /// Returns the node's pod CIDRs, IPv4 first.
    pub(super) fn pod_cidrs(&self) -> Vec<IpNet> {
        let all = once(&self.pod_cidr).chain(&self.other_pod_cidrs);
        all.map(IpNet::trunc).collect()
    }

    /// Returns the node's InternalIPs, IPv4 first.
    pub(crate) fn internal_ips(&self) -> Vec<IpAddr> {
        once(&self.address).chain(&self.other_addresses).copied().collect()
    }

    /// Returns the addresses of the node's `--network-interface`, or else its InternalIPs; IPv4 first.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        if self.annotations.addresses.is_empty() {
            return self.internal_ips();
        }
        self.annotations.addresses.clone()
    }

    /// Returns every address of the node from which the others take VXLAN packets.
    pub(super) fn published(&self) -> Vec<IpAddr> {
        [self.internal_ips(), self.external_ips.clone(), self.annotations.addresses.clone()].concat()
    }

    fn of(node: &Node) -> Option<NodeNetwork> {
        let (spec, status) = (node.spec.as_ref()?, node.status.as_ref()?);
        let cidrs = spec.pod_cidrs.iter().flatten().chain(spec.pod_cidr.iter());
        let cidrs = cidrs.filter_map(|cidr| cidr.parse().ok());
        let cidrs = one_per_family(cidrs, IpNet::addr);
        let addresses = |kind: &str| {
            let all = status.addresses.iter().flatten();
            let all = all.filter(|address| address.type_ == kind);
            one_per_family(all.filter_map(|a| a.address.parse().ok()), |ip| *ip)
        };
        let internal: Vec<IpAddr> = addresses("InternalIP");
        Some(NodeNetwork {
            pod_cidr: *cidrs.first()?,
            address: *internal.first()?,
            other_pod_cidrs: cidrs[1..].to_vec(),
            other_addresses: internal[1..].to_vec(),
            external_ips: addresses("ExternalIP"),
            annotations: Annotations::of(node),
            is_ready: corev1_helpers::is_node_ready(node),
        })
    }
}

/// The source addresses that nodes use in addition to their InternalIPs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeAliases {
    /// Pairs of a node's InternalIP and another address that the node sends from.
    pub(crate) of_nodes: Vec<(IpAddr, IpAddr)>,
    /// The source addresses that the nodes' DNS processes use for the packets that they send.
    pub(crate) of_dns: Vec<IpAddr>,
}

/// Returns the additional source addresses that each node's traffic may have. A node connects to Services from the address of its bridge,
/// and sends into a tunnel from the address of the tunnel device. A node that does not answer probes is skipped, since it may have given
/// these addresses to pods.
pub(crate) fn aliases(nodes: &Nodes) -> NodeAliases {
    let mut aliases = NodeAliases::default();
    for node in nodes.values().filter(|node| node.annotations.answers_probes) {
        let of_dns = Vec::from_iter(node.pod_cidrs().into_iter().filter_map(dns_source));
        aliases.of_dns.extend(&of_dns);
        for own in once(&node.address).chain(&node.other_addresses) {
            let family = crate::IpFamily::of(*own);
            let of_pods = family.cidr(&node.pod_cidrs()).map(|cidr| [cidr.network(), super::probe::address(cidr)]);
            let others = of_pods
                .into_iter()
                .flatten()
                .chain(family.address(&of_dns))
                .chain(family.address(&node.annotations.addresses));
            aliases.of_nodes.extend(others.map(|alias| (*own, alias)));
        }
    }
    aliases
}

/// Returns the first item of each IP family, IPv4 first.
pub(super) fn one_per_family<T>(all: impl Iterator<Item = T>, ip: fn(&T) -> IpAddr) -> Vec<T> {
    let mut all: Vec<T> = all.collect();
    all.sort_by_key(|item| ip(item).is_ipv6());
    all.dedup_by_key(|item| ip(item).is_ipv6());
    all
}

/// Lists and watches the nodes forever. `stored` receives the network information that is in this node's own Node object.
pub(crate) async fn watch_nodes(
    client: kube::Client,
    own_name: &str,
    listed: &watch::Sender<Option<Nodes>>,
    stored: &watch::Sender<Option<Published>>,
) {
    let api = kube::Api::<Node>::all(client);
    let mut events = retrying_watch(api, watcher::Config::default(), warn_once!("Nodes"));
    let mut nodes = Nodes::new();
    while let Some(event) = events.next().await {
        let is_whole = is_complete(&event);
        match event {
            Event::Init => nodes.clear(),
            Event::InitApply(node) | Event::Apply(node) => {
                if node.metadata.name.as_deref() == Some(own_name) {
                    super::set(stored, Some(Published::of(&node)));
                }
                upsert(&mut nodes, &node);
            }
            Event::InitDone => {}
            Event::Delete(node) => {
                let name = node.metadata.name.unwrap_or_default();
                if name == own_name {
                    super::set(stored, None);
                }
                nodes.remove(&name);
            }
        }
        if is_whole && listed.borrow().as_ref() != Some(&nodes) {
            listed.send_replace(Some(nodes.clone()));
        }
    }
}

/// Inserts or updates a node's network information, or removes the node if it has none.
pub(super) fn upsert(nodes: &mut Nodes, node: &Node) {
    let Some(name) = node.metadata.name.clone() else {
        return;
    };
    match NodeNetwork::of(node) {
        Some(network) => nodes.insert(name, network),
        None => nodes.remove(&name),
    };
}
