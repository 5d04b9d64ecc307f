//! Converts Services, Nodes and EndpointSlices to the inputs of the load balancer's address assignment. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use corev1_helpers::k3s_load_balancer;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::assign::{NodeAddresses, Port, Request, Supply};
use super::{migration, status};
use crate::support::{Meta, is_ready_node};

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
pub(super) const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The Node annotation in which the node's agent lists the load balancer pool addresses that it announces on the network. The agent also
/// sets the annotations `UNUSABLE` and `SERVED`.
const ANNOUNCED: &str = "xebec.io/announced-addresses";
const UNUSABLE: &str = "xebec.io/unusable-addresses";
const SERVED: &str = "xebec.io/load-balancer-addresses";
/// The TCP ports that no LoadBalancer Service may use at the nodes' addresses: SSH, and the default ports of the store, of the service
/// proxy's health checks and of the metrics endpoints. The defaults are always reserved, because other machines may still use them.
const RESERVED_TCP_PORTS: [i32; 6] = [22, 2379, 2380, 10256, 10257, 10259];

pub(super) fn port(protocol: Option<&str>, number: i32) -> Port {
    (protocol.unwrap_or("TCP").to_owned(), number)
}

pub(super) fn is_local(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local")
}

/// Builds the description of the addresses and ports that a LoadBalancer Service requests. `slices` returns the Service's EndpointSlices,
/// and is called only if they are needed.
pub(super) fn request(service: &Service, supply: &Supply, slices: impl FnOnce() -> Vec<Arc<EndpointSlice>>) -> Request {
    let spec = service.spec.clone().unwrap_or_default();
    let ports = spec.ports.iter().flatten();
    let ports: BTreeSet<Port> = ports.map(|one| port(one.protocol.as_deref(), one.port)).collect();
    let requested = spec.load_balancer_ip.filter(|address| !address.is_empty());
    Request {
        namespace: service.namespace().to_owned(),
        name: service.name().to_owned(),
        families: spec.ip_families.iter().flatten().map(|family| family == "IPv6").collect(),
        granted: status::granted_ports(service, &ports),
        ports,
        occupied: BTreeMap::new(),
        requested: requested.map_or_else(|| migration::requested_addresses(service, &supply.pool), |one| vec![one]),
        selector: spec.selector.unwrap_or_default(),
        node_selector: k3s_load_balancer::selector(supply.selects_nodes, service.labels()),
        local_nodes: is_local(service).then(|| nodes_with_endpoints(&slices())),
        current: status::addresses(service),
        is_tentative: status::is_tentative(service),
    }
}

fn nodes_with_endpoints(slices: &[Arc<EndpointSlice>]) -> BTreeSet<String> {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let ready = endpoints.filter(|endpoint| endpoint.conditions.as_ref().and_then(|c| c.ready) != Some(false));
    ready.filter_map(|endpoint| endpoint.node_name.clone()).collect()
}

pub(super) fn node_addresses(node: &Node, kind: &str) -> Vec<IpAddr> {
    let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    addresses.filter(|address| address.type_ == kind).filter_map(|address| address.address.parse().ok()).collect()
}

/// Returns a node's addresses, or `None` if the node is being deleted or is excluded from load balancers.
pub(super) fn serving_addresses(node: &Node) -> Option<NodeAddresses> {
    (!node.is_deleting() && !node.labels().contains_key(EXCLUDED)).then(|| NodeAddresses {
        is_ready: is_ready_node(node),
        external: node_addresses(node, "ExternalIP"),
        internal: node_addresses(node, "InternalIP"),
        labels: k3s_load_balancer::node_labels(node.labels()),
        serves_unlisted: node.annotation(SERVED).is_some(),
    })
}

pub(super) fn turns_selection_on(node: &Node) -> bool {
    k3s_load_balancer::turns_selection_on(node.labels())
}

/// Returns the pool addresses that a node announces. A node that is not Ready counts as announcing none, because it may be unable to report
/// that it has lost them.
pub(super) fn announced(node: &Node) -> Vec<IpAddr> {
    listed_addresses(node, ANNOUNCED)
}

/// Returns the pool addresses that a Ready node has lately found in use by a host, or reserved in their subnet.
pub(super) fn unusable(node: &Node) -> Vec<IpAddr> {
    listed_addresses(node, UNUSABLE)
}

fn listed_addresses(node: &Node, annotation: &str) -> Vec<IpAddr> {
    let listed = node.annotation(annotation).filter(|_| is_ready_node(node));
    listed.into_iter().flat_map(|all| all.split(',')).filter_map(|one| one.parse().ok()).collect()
}

/// Returns the ports on which nodes and masters must stay reachable. `api_slices` are the EndpointSlices of the Service `kubernetes`.
pub(super) fn reserved_ports(
    nodes: &[Arc<Node>],
    api_slices: &[Arc<EndpointSlice>],
    configured: &[(&str, u16)],
) -> BTreeSet<Port> {
    let of_agents = nodes.iter().filter_map(|node| {
        let endpoints = node.status.as_ref()?.daemon_endpoints.as_ref()?;
        Some(endpoints.kubelet_endpoint.as_ref()?.port)
    });
    let of_api = api_slices.iter().flat_map(|slice| slice.ports.iter().flatten()).filter_map(|port| port.port);
    let all = of_agents
        .chain(of_api)
        .chain(RESERVED_TCP_PORTS)
        .map(|port| ("TCP", port))
        .chain(configured.iter().map(|(protocol, port)| (*protocol, i32::from(*port))));
    all.map(|(protocol, port)| (protocol.to_owned(), port)).collect()
}
