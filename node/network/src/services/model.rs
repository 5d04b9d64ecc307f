//! Services and EndpointSlices, reduced to what the service proxy and the cluster DNS need.
//!
//! These types are stored in a checkpoint, so a new field needs a default. This module does no I/O, and must not depend on where the
//! objects come from.

use std::collections::BTreeSet;
use std::net::IpAddr;

use corev1_helpers::Labels;
use features::{Features, Gate};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{LoadBalancerStatus, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice};
use kube::core::Object;
use serde::{Deserialize, Serialize};

use super::local::Selection;

/// A Service without the fields that the node does not need, so that a parse error in those fields cannot stop the node.
pub type Service = Object<ServiceSpec, ServiceStatus>;

/// Removes the fields of a Service that the node must ignore because their feature gate is off.
pub(super) fn drop_disabled_fields(service: &mut Service, features: Features) {
    if !features.enabled(Gate::AllowServiceExternalIPs) {
        service.spec.external_ips = None;
    }
}

/// The fields of a Service's status that say how it is reached: the load balancer status and the conditions.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceStatus {
    load_balancer: Option<LoadBalancerStatus>,
    conditions: Option<Vec<Condition>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Condition {
    r#type: String,
    status: String,
    reason: String,
    message: String,
}

impl ServiceStatus {
    /// Returns whether the Service's condition `xebec.io/LoadBalancer` is true and has this `reason`. The reason says at which kind of
    /// address the built-in load balancer serves the Service.
    fn is_served_at(&self, reason: &str) -> bool {
        self.conditions
            .iter()
            .flatten()
            .any(|c| c.r#type == "xebec.io/LoadBalancer" && c.status == "True" && c.reason == reason)
    }

    /// Returns the labels that the condition `xebec.io/NodeSelector` lists as `KEY=VALUE,…`.
    fn node_selector(&self) -> Labels {
        let conditions = self.conditions.iter().flatten().filter(|c| c.r#type == "xebec.io/NodeSelector");
        let labels = conditions.flat_map(|c| c.message.split(',')).filter_map(|label| label.split_once('='));
        labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn granted_ports(&self) -> Option<BTreeSet<(Protocol, u16)>> {
        let listed = self.load_balancer.as_ref()?.ingress.as_ref()?.first()?.ports.as_ref()?;
        let granted = listed.iter().filter(|port| port.error.is_none());
        let granted = granted.filter_map(|port| Some((Protocol::parse(Some(&port.protocol))?, port_number(port.port))));
        (self.is_served_at(POOL_ADDRESS) || self.is_served_at(NODE_ADDRESSES)).then(|| granted.collect())
    }
}

const POOL_ADDRESS: &str = "PoolAddress";
const NODE_ADDRESSES: &str = "NodeAddresses";
/// The annotation with a load balancer's source ranges, which is used if `spec.loadBalancerSourceRanges` is empty.
const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// The label that ties an EndpointSlice to its Service.
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
/// The proxy ignores an EndpointSlice with this label.
const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
/// The label that assigns a Service to another proxy (KEP-2447).
const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";
/// The default of `sessionAffinityConfig.clientIP.timeoutSeconds`.
const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;

/// A transport protocol of Services and pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    /// TCP
    Tcp,
    /// The UDP protocol.
    Udp,
    /// The SCTP protocol.
    Sctp,
}

impl Protocol {
    /// Parses a protocol as the API spells it; a missing value means TCP.
    pub fn parse(text: Option<&str>) -> Option<Protocol> {
        match text.unwrap_or("TCP") {
            "TCP" => Some(Protocol::Tcp),
            "UDP" => Some(Protocol::Udp),
            "SCTP" => Some(Protocol::Sctp),
            _ => None,
        }
    }

    /// Returns the protocol's name in lower case, as `nft` and DNS labels spell it.
    pub fn lowercase(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

/// The key of a Service or an EndpointSlice: its namespace and name.
pub type Key = (String, String);

/// One port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    /// The NodePort, or zero if there is none.
    pub node_port: u16,
}

/// Session affinity by the client's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    pub timeout_seconds: u32,
}

/// A Service, reduced to the fields that the service proxy and the cluster DNS need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceInfo {
    pub namespace: String,
    pub name: String,
    pub cluster_ips: Vec<IpAddr>,
    pub headless: bool,
    pub external_name: Option<String>,
    pub ports: Vec<ServicePort>,
    pub external_ips: Vec<IpAddr>,
    pub load_balancer_ips: Vec<IpAddr>,
    /// The ports that the built-in load balancer has granted the Service at its load balancer addresses, or `None` if the Service may use
    /// all its ports. They can differ from the spec's ports, because a port that was just added to the spec may be in use by another
    /// Service.
    #[serde(default)]
    pub granted_ports: Option<BTreeSet<(Protocol, u16)>>,
    /// Whether each node serves this Service's load balancer ports (`granted_ports`) at the node's own address, even if the Service's
    /// status does not list that address.
    #[serde(default)]
    pub at_node_addresses: bool,
    /// The labels that a node needs for `at_node_addresses` to apply to it. The controller decides them, because they depend on all nodes.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub node_selector: Labels,
    #[serde(default)]
    pub uid: String,
    #[serde(with = "crate::as_text")]
    pub source_ranges: Vec<IpNet>,
    pub affinity: Option<Affinity>,
    pub internal_local: bool,
    pub external_local: bool,
    pub publish_not_ready: bool,
    /// The port at which load balancers ask whether this node has endpoints, or zero if there is none.
    pub health_check_node_port: u16,
    /// Whether Xebec's service proxy handles this Service. It does not if the Service is meant for another proxy.
    pub proxied: bool,
    /// Whether the Service has a pod selector.
    #[serde(default)]
    pub has_selector: bool,
    /// How the Service selects its endpoints: its pod selector, target ports and IP families. Checkpoints that Xebec 0.3 wrote lack this
    /// field.
    #[serde(default)]
    pub selection: Option<Selection>,
    /// Whether the Service's `load_balancer_ips` come from the cluster's load balancer pool, so that a node announces them by ARP or NDP.
    #[serde(default)]
    pub pool_address: bool,
}

/// One endpoint of a slice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub address: IpAddr,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    pub hostname: Option<String>,
    pub node: Option<String>,
    /// The nodes whose clients should use this endpoint, from its topology hints (KEP-3015); empty if there is no hint.
    pub for_nodes: Vec<String>,
    pub for_zones: Vec<String>,
}

/// A port of an EndpointSlice. Its name is the name of the corresponding Service port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlicePort {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
}

/// An EndpointSlice, reduced to the fields that the service proxy and the cluster DNS need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceInfo {
    pub key: Key,
    pub service: Key,
    pub ports: Vec<SlicePort>,
    pub endpoints: Vec<Endpoint>,
    /// Whether the slice belongs to a headless Service, and so is used only for DNS.
    #[serde(default)]
    pub headless: bool,
}

fn addresses<'a>(texts: impl IntoIterator<Item = &'a String>) -> Vec<IpAddr> {
    compact(texts.into_iter().filter_map(|text| text.parse().ok()))
}

/// Collects items into a vector without spare capacity, for long-lived lists. Most have one or two items, and `collect` allocates space for
/// four.
pub(crate) fn compact<T>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut all: Vec<T> = items.collect();
    // Shrinking would keep the allocator's block.
    let mut exact = Vec::with_capacity(all.len());
    exact.append(&mut all);
    exact
}

fn port_number(port: i32) -> u16 {
    u16::try_from(port).unwrap_or(0)
}

impl ServiceInfo {
    /// Extracts the needed fields from a Service. Returns `None` for an object without a name.
    pub fn from_api(service: &Service) -> Option<ServiceInfo> {
        let metadata = &service.metadata;
        let spec = &service.spec;
        let mut cluster_ips = addresses(spec.cluster_ips.iter().flatten());
        if cluster_ips.is_empty() {
            cluster_ips = addresses(spec.cluster_ip.iter());
        }
        let local = |policy: &Option<String>| policy.as_deref() == Some("Local");
        let kind = spec.type_.as_deref().unwrap_or("ClusterIP");
        let external = kind == "ExternalName";
        let ingress = service.status.iter().filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        // An address of mode Proxy is the load balancer's own: traffic comes back from it, not past it (KEP-1860).
        let load_balancer_ips = ingress
            .flatten()
            .filter(|ingress| kind == "LoadBalancer" && ingress.ip_mode.as_deref() != Some("Proxy"))
            .filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
            .collect();
        let affinity = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
            let seconds = spec.session_affinity_config.as_ref().and_then(|c| c.client_ip.as_ref()?.timeout_seconds);
            let seconds = seconds.and_then(|seconds| u32::try_from(seconds).ok());
            Affinity { timeout_seconds: seconds.unwrap_or(DEFAULT_AFFINITY_SECONDS) }
        });
        let labels = metadata.labels.as_ref();
        let external_local = local(&spec.external_traffic_policy);
        let health_check = spec.health_check_node_port.filter(|_| kind == "LoadBalancer" && external_local);
        Some(ServiceInfo {
            namespace: metadata.namespace.clone()?,
            name: metadata.name.clone()?,
            headless: !external && spec.cluster_ip.as_deref() == Some("None"),
            cluster_ips: if external { Vec::new() } else { cluster_ips },
            external_name: if external { spec.external_name.clone() } else { None },
            ports: compact(spec.ports.iter().flatten().filter_map(service_port)),
            external_ips: addresses(spec.external_ips.iter().flatten()),
            load_balancer_ips,
            granted_ports: service.status.as_ref().and_then(ServiceStatus::granted_ports),
            at_node_addresses: is_at_node_addresses(service),
            node_selector: service.status.as_ref().map(ServiceStatus::node_selector).unwrap_or_default(),
            uid: metadata.uid.clone().unwrap_or_default(),
            source_ranges: source_ranges(service),
            affinity,
            internal_local: local(&spec.internal_traffic_policy),
            external_local,
            publish_not_ready: spec.publish_not_ready_addresses.unwrap_or(false),
            health_check_node_port: health_check.map_or(0, port_number),
            pool_address: service.status.iter().any(|s| s.is_served_at(POOL_ADDRESS)),
            has_selector: spec.selector.as_ref().is_some_and(|s| !s.is_empty()),
            selection: Selection::of(spec),
            proxied: !labels.is_some_and(|labels| labels.contains_key(PROXY_NAME_LABEL)),
        })
    }

    pub fn key(&self) -> Key {
        (self.namespace.clone(), self.name.clone())
    }
}

fn is_at_node_addresses(service: &Service) -> bool {
    let is_granted = |status: &ServiceStatus| status.is_served_at(NODE_ADDRESSES) && status.granted_ports().is_some();
    service.spec.load_balancer_ip.as_deref().is_none_or(str::is_empty)
        && service.status.as_ref().is_some_and(is_granted)
}

/// Returns the load balancer source ranges of a Service, from its spec or else its annotation.
///
/// Upstream: `GetLoadBalancerSourceRanges` in `staging/src/k8s.io/cloud-provider/service/helpers`.
fn source_ranges(service: &Service) -> Vec<IpNet> {
    let field = service.spec.load_balancer_source_ranges.as_deref().unwrap_or_default();
    let annotations = service.metadata.annotations.as_ref().filter(|_| field.is_empty());
    let annotation = annotations.and_then(|all| all.get(SOURCE_RANGES_ANNOTATION));
    let ranges = field.iter().chain(annotation).flat_map(|text| text.split(','));
    ranges.filter_map(|range| range.trim().parse().ok()).collect()
}

fn service_port(port: &k8s_openapi::api::core::v1::ServicePort) -> Option<ServicePort> {
    Some(ServicePort {
        name: port.name.clone().unwrap_or_default(),
        protocol: Protocol::parse(port.protocol.as_deref())?,
        port: port_number(port.port),
        node_port: port.node_port.map_or(0, port_number),
    })
}

impl SliceInfo {
    /// Extracts the needed fields from an EndpointSlice. Returns `None` if it belongs to no Service or holds names instead of addresses.
    pub fn from_api(slice: &EndpointSlice) -> Option<SliceInfo> {
        if slice.address_type == "FQDN" {
            return None;
        }
        let namespace = slice.metadata.namespace.clone()?;
        let labels = slice.metadata.labels.as_ref()?;
        let service = labels.get(SERVICE_NAME_LABEL)?.clone();
        let ports = slice.ports.iter().flatten().filter_map(|port| {
            Some(SlicePort {
                name: port.name.clone().unwrap_or_default(),
                protocol: Protocol::parse(port.protocol.as_deref())?,
                port: port_number(port.port?),
            })
        });
        Some(SliceInfo {
            key: (namespace.clone(), slice.metadata.name.clone()?),
            service: (namespace, service),
            ports: compact(ports),
            headless: labels.contains_key(HEADLESS_LABEL),
            endpoints: compact(slice.endpoints.iter().flatten().filter_map(endpoint)),
        })
    }
}

/// Converts an API endpoint, using only its first address. Unset conditions count as ready and serving, as the API specifies.
fn endpoint(endpoint: &ApiEndpoint) -> Option<Endpoint> {
    let conditions = endpoint.conditions.as_ref();
    let ready = conditions.and_then(|c| c.ready).unwrap_or(true);
    let hints = endpoint.hints.as_ref();
    let nodes = hints.and_then(|h| h.for_nodes.as_ref());
    let zones = hints.and_then(|h| h.for_zones.as_ref());
    Some(Endpoint {
        address: endpoint.addresses.first()?.parse().ok()?,
        ready,
        serving: conditions.and_then(|c| c.serving).unwrap_or(true),
        terminating: conditions.and_then(|c| c.terminating).unwrap_or(false),
        hostname: endpoint.hostname.clone().filter(|hostname| !hostname.is_empty()),
        node: endpoint.node_name.clone(),
        for_nodes: nodes.into_iter().flatten().map(|n| n.name.clone()).collect(),
        for_zones: zones.into_iter().flatten().map(|z| z.name.clone()).collect(),
    })
}

#[cfg(test)]
mod tests;
