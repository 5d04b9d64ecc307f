//! Detects conflicts of this node's addresses with the machine's networks or with other nodes. No choice of route can work around such a
//! conflict. It does no I/O.

use ipnet::IpNet;

use super::plan::{PROTOCOL, others};
use super::{Nodes, RoutesConfig};
use crate::config::{BRIDGE, Backend};
use crate::error::NetworkError;
use crate::kernel::netlink::Observed;

/// Routes with a shorter prefix stand for a default route, as the two halves that VPNs add do.
const MIN_PREFIX_LENGTH: u8 = 8;

/// Returns the first network conflict that affects this node, either with another network on the host or with another node.
pub(super) fn find(config: &RoutesConfig, nodes: &Nodes, observed: &Observed) -> Option<NetworkError> {
    if config.backend == Backend::None {
        return None;
    }
    // Without our bridge, the container runtime has one of its own with the pods' addresses.
    let on_host = observed.named(BRIDGE).and_then(|_| overlapping_network(config, observed));
    on_host.or_else(|| with_another_node(config, nodes))
}

/// Returns an error if a network or route of this machine is inside one of the cluster's pod or Service ranges. Single addresses without a subnet
/// are ignored, because proxies and DNS caches assign Service addresses to devices in that form.
pub(crate) fn overlapping_network(config: &RoutesConfig, observed: &Observed) -> Option<NetworkError> {
    let of_address = observed.addresses.iter().find_map(|found| {
        let (link, network) = (observed.link(found.device)?, found.address);
        let mut ranges = config.cluster_cidrs.iter().chain(&config.service_cidrs);
        let range = *ranges.find(|range| range.contains(&network.addr()))?;
        let counts = link.up && !link.name.starts_with("xebec") && network.prefix_len() < network.max_prefix_len();
        counts.then(|| NetworkError::OverlappingNetwork { device: link.name.clone(), network, range })
    });
    of_address.or_else(|| find_route(config, observed, |network, range| range.contains(&network)))
}

/// Returns an error if a network or route of this machine is wider than one of the cluster's ranges, and includes it. That is common, as
/// with a route to 10.0.0.0/8, and does harm only if a host there has an address of the range.
pub(crate) fn enclosing_network(config: &RoutesConfig, observed: &Observed) -> Option<NetworkError> {
    find_route(config, observed, |network, range| network.contains(&range))
}

fn find_route(config: &RoutesConfig, observed: &Observed, overlaps: fn(IpNet, IpNet) -> bool) -> Option<NetworkError> {
    observed.routes.iter().filter(|route| route.protocol != PROTOCOL).find_map(|route| {
        let network = route.to;
        let link = observed.link(route.device?).filter(|link| link.name != "lo" && !link.name.starts_with("xebec"))?;
        let range =
            *config.cluster_cidrs.iter().chain(&config.service_cidrs).find(|range| overlaps(network, **range))?;
        let counts = (MIN_PREFIX_LENGTH..network.max_prefix_len()).contains(&network.prefix_len());
        counts.then(|| NetworkError::OverlappingRoute { device: link.name.clone(), network, range })
    })
}

/// Returns the first address or pod CIDR conflict with another Ready node. A node that is not Ready is ignored, since it may be a former
/// name of this machine.
fn with_another_node(config: &RoutesConfig, nodes: &Nodes) -> Option<NetworkError> {
    let own = nodes.get(&config.node_name)?;
    let reached: Vec<&String> = others(nodes, config).map(|(name, ..)| name).collect();
    let own_cidrs = own.pod_cidrs();
    let overlaps = |a: &IpNet| own_cidrs.iter().any(|b| a.contains(b) || b.contains(a));
    let mut ready = nodes.iter().filter(|(name, node)| node.is_ready && **name != config.node_name);
    ready.find_map(|(name, other)| {
        let node = name.clone();
        if reached.binary_search(&name).is_err() {
            let address = *other.addresses().first()?;
            return Some(NetworkError::DuplicateAddress { node, address });
        }
        let pod_cidr = other.pod_cidrs().into_iter().find(overlaps)?;
        Some(NetworkError::OverlappingPodCidr { node, pod_cidr })
    })
}
