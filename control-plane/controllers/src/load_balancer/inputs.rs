//! Services, Nodes and EndpointSlices as the assignment needs them. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::assign::{Port, Request};
use super::status;
use crate::support::{Meta, is_ready_node};

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
pub(super) const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// SSH, the store, metrics, and the tunnels between nodes.
const RESERVED_PORTS: [(&str, i32); 7] = [
    ("TCP", 22),
    ("TCP", 2379),
    ("TCP", 2380),
    ("TCP", 10257),
    ("TCP", 10259),
    ("UDP", 8472),
    ("UDP", 51820),
];

pub(super) fn is_local(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .and_then(|spec| spec.external_traffic_policy.as_deref())
        == Some("Local")
}

/// `slices` are the Service's, and are asked for only if they matter.
pub(super) fn request(
    service: &Service,
    slices: impl FnOnce() -> Vec<Arc<EndpointSlice>>,
) -> Request {
    let spec = service.spec.clone().unwrap_or_default();
    let ports = spec.ports.into_iter().flatten();
    Request {
        namespace: service.namespace().to_owned(),
        name: service.name().to_owned(),
        families: spec
            .ip_families
            .iter()
            .flatten()
            .map(|family| family == "IPv6")
            .collect(),
        ports: ports
            .map(|port| (port.protocol.unwrap_or_else(|| "TCP".into()), port.port))
            .collect(),
        requested: spec.load_balancer_ip.filter(|address| !address.is_empty()),
        local_nodes: is_local(service).then(|| nodes_with_endpoints(&slices())),
        current: status::addresses(service),
    }
}

fn nodes_with_endpoints(slices: &[Arc<EndpointSlice>]) -> BTreeSet<String> {
    let endpoints = slices
        .iter()
        .flat_map(|slice| slice.endpoints.iter().flatten());
    let ready = endpoints
        .filter(|endpoint| endpoint.conditions.as_ref().and_then(|c| c.ready) != Some(false));
    ready
        .filter_map(|endpoint| endpoint.node_name.clone())
        .collect()
}

pub(super) fn node_addresses(node: &Node, kind: &str) -> Vec<IpAddr> {
    let addresses = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());
    addresses
        .filter(|address| address.type_ == kind)
        .filter_map(|address| address.address.parse().ok())
        .collect()
}

/// Where a node serves, its ExternalIPs first; none if it cannot. Behind NAT, packets arrive for its InternalIP.
pub(super) fn serving_addresses(node: &Node) -> Option<Vec<IpAddr>> {
    let serves =
        is_ready_node(node) && !node.is_deleting() && !node.labels().contains_key(EXCLUDED);
    serves.then(|| {
        [
            node_addresses(node, "ExternalIP"),
            node_addresses(node, "InternalIP"),
        ]
        .concat()
    })
}

/// `api_slices` are those of the Service `kubernetes`.
pub(super) fn reserved_ports(
    nodes: &[Arc<Node>],
    api_slices: &[Arc<EndpointSlice>],
) -> BTreeSet<Port> {
    let of_agents = nodes.iter().filter_map(|node| {
        let endpoints = node.status.as_ref()?.daemon_endpoints.as_ref()?;
        Some(endpoints.kubelet_endpoint.as_ref()?.port)
    });
    let of_api = api_slices
        .iter()
        .flat_map(|slice| slice.ports.iter().flatten())
        .filter_map(|port| port.port);
    let all = of_agents
        .chain(of_api)
        .map(|port| ("TCP", port))
        .chain(RESERVED_PORTS);
    all.map(|(protocol, port)| (protocol.to_owned(), port))
        .collect()
}
