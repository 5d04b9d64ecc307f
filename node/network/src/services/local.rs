//! Computes the endpoints of this node's pods on the node itself, for use while no master updates the EndpointSlices. It does no I/O.
//!
//! Upstream: `staging/src/k8s.io/endpointslice/utils.go`, which the EndpointSlice controller uses.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::{Deserialize, Serialize};

use super::model::{Endpoint, Protocol, ServiceInfo, SliceInfo, SlicePort, compact};
use super::state::{ServiceState, Snapshot};

/// The parts of a Service with a selector that determine its endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    labels: Vec<(String, String)>,
    /// The target port of each of the Service's ports.
    target_ports: Vec<TargetPort>,
    ipv4: bool,
    ipv6: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum TargetPort {
    Number(i32),
    Name(String),
}

impl Selection {
    pub(super) fn of(spec: &ServiceSpec) -> Option<Selection> {
        let labels = spec.selector.clone().filter(|labels| !labels.is_empty())?;
        let ports = spec.ports.iter().flatten();
        let target_ports = ports.map(|port| match port.target_port.clone() {
            Some(IntOrString::String(name)) => TargetPort::Name(name),
            Some(IntOrString::Int(number)) => TargetPort::Number(number),
            None => TargetPort::Number(port.port),
        });
        let has = |family| spec.ip_families.iter().flatten().any(|own| own == family);
        Some(Selection {
            labels: compact(labels.into_iter()),
            target_ports: compact(target_ports),
            ipv4: has("IPv4"),
            ipv6: has("IPv6"),
        })
    }

    /// Returns whether the selector is that of CoreDNS's pods.
    pub(crate) fn is_kube_dns(&self) -> bool {
        matches!(&self.labels[..], [(key, value)] if key == "k8s-app" && value == "kube-dns")
    }

    fn matches(&self, pod: &Pod) -> bool {
        let label = |key| pod.metadata.labels.as_ref()?.get(key);
        self.labels.iter().all(|(key, value)| label(key) == Some(value))
    }
}

impl TargetPort {
    fn number(&self, pod: &Pod, protocol: Protocol) -> Option<u16> {
        let name = match self {
            TargetPort::Number(number) => return (*number).try_into().ok(),
            TargetPort::Name(name) => Some(name),
        };
        let spec = pod.spec.as_ref()?;
        let init = spec.init_containers.iter().flatten();
        let sidecars = init.filter(|c| c.restart_policy.as_deref() == Some("Always"));
        let containers = spec.containers.iter().chain(sidecars);
        let mut ports = containers.flat_map(|c| c.ports.iter().flatten());
        let port = ports
            .find(|port| port.name.as_ref() == name && Protocol::parse(port.protocol.as_deref()) == Some(protocol));
        port?.container_port.try_into().ok()
    }
}

/// This node's pods as the agent sees them, for use as the local endpoints of Services.
pub struct LocalEndpoints<'a> {
    pub node_name: &'a str,
    /// This node's pods, with their current addresses and readiness.
    pub pods: &'a [Arc<Pod>],
    /// Whether every Service prefers this node's endpoints, as with `trafficDistribution: PreferSameNode`. This is useful while the masters
    /// are unreachable, because other nodes may then be unreachable too.
    pub are_preferred: bool,
}

impl LocalEndpoints<'_> {
    /// Returns a snapshot of `masters`, the Services as last received from the API, in which outdated endpoints on this node are replaced
    /// with those that the node computes from its own pods.
    pub(super) fn applied_to(&self, masters: &ServiceState) -> Snapshot {
        let (mut corrected, mut slices) = (BTreeSet::new(), Vec::new());
        for service in masters.services() {
            if let Some(own) = self.corrected_slices(service, masters) {
                corrected.insert(service.key());
                slices.extend(own.into_iter().map(Arc::new));
            }
        }
        masters.snapshot().with_slices(&corrected, slices)
    }

    fn is_local(&self, endpoint: &Endpoint) -> bool {
        endpoint.node.as_deref() == Some(self.node_name)
    }

    fn corrected_slices(&self, service: &ServiceInfo, masters: &ServiceState) -> Option<Vec<SliceInfo>> {
        let (selection, key) = (service.selection.as_ref()?, service.key());
        let pods = self
            .pods
            .iter()
            .filter(|pod| pod.metadata.namespace.as_ref() == Some(&service.namespace) && selection.matches(pod));
        let mut slices: Vec<SliceInfo> = pods.filter_map(|pod| self.slice(service, selection, pod)).collect();
        let theirs = || masters.slices(&key).flat_map(|slice| &slice.endpoints);
        let state = |e: &Endpoint| (e.address, e.ready, e.serving, e.hostname.clone());
        let told: BTreeSet<_> = theirs().filter(|e| self.is_local(e)).map(state).collect();
        let real: BTreeSet<_> = slices.iter().flat_map(|slice| &slice.endpoints).map(state).collect();
        let prefers = self.are_preferred && !real.is_empty() && theirs().any(|e| !self.is_local(e));
        if told == real && !prefers {
            return None;
        }
        for slice in masters.slices(&key) {
            let mut slice = slice.as_ref().clone();
            slice.endpoints.retain(|endpoint| !self.is_local(endpoint));
            slices.push(slice);
        }
        if prefers {
            for endpoint in slices.iter_mut().flat_map(|slice| &mut slice.endpoints) {
                endpoint.for_nodes = vec![endpoint.node.clone().unwrap_or_default()];
            }
        }
        Some(slices)
    }

    /// Builds the EndpointSlice for one pod. Each pod has its own slice, since a named port may have a different number in each pod.
    fn slice(&self, service: &ServiceInfo, selection: &Selection, pod: &Pod) -> Option<SliceInfo> {
        let (spec, status) = (pod.spec.as_ref()?, pod.status.as_ref()?);
        let mut conditions = status.conditions.iter().flatten();
        let serving = conditions.any(|c| c.type_ == "Ready" && c.status == "True");
        let terminating = pod.metadata.deletion_timestamp.is_some();
        let has_hostname = spec.subdomain.as_ref() == Some(&service.name);
        let addresses = status.pod_ips.iter().flatten().filter_map(|ip| ip.ip.parse().ok());
        let addresses = addresses.filter(|address| match address {
            IpAddr::V4(_) => selection.ipv4,
            IpAddr::V6(_) => selection.ipv6,
        });
        let endpoints = addresses.map(|address| Endpoint {
            address,
            ready: service.publish_not_ready || serving && !terminating,
            serving,
            terminating,
            hostname: spec.hostname.clone().filter(|_| has_hostname),
            node: Some(self.node_name.to_owned()),
            for_nodes: vec![self.node_name.to_owned()],
            for_zones: Vec::new(),
        });
        let ports = service.ports.iter().zip(&selection.target_ports);
        let ports = ports.filter_map(|(port, target)| {
            Some(SlicePort {
                name: port.name.clone(),
                protocol: port.protocol,
                port: target.number(pod, port.protocol)?,
            })
        });
        // No object of the API has a slash in its name.
        let name = format!("{}/{}", service.name, pod.metadata.uid.as_ref()?);
        Some(SliceInfo {
            key: (service.namespace.clone(), name),
            service: service.key(),
            ports: compact(ports),
            endpoints: compact(endpoints),
            headless: service.headless,
        })
    }
}
