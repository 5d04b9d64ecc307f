//! A summary of the pod fields that the ReplicaSet and Service controllers and the pod garbage collector need. It takes a few hundred
//! bytes, where a parsed pod takes ten thousand.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api_client::{PartialMetadata, Summary};
use corev1_helpers::is_sidecar;
use k8s_openapi::api::core::v1::{ObjectReference, Pod, PodSpec, PodStatus};
use k8s_openapi::jiff::Timestamp;

use super::{Meta, Readiness, is_terminal, node_name, phase};

/// Annotation: pods with a lower number are deleted first.
pub(super) const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

#[derive(Debug, PartialEq)]
pub(crate) struct PodSummary {
    pub metadata: Arc<PartialMetadata>,
    pub created: Timestamp,
    /// The name of the pod's node, which is empty before the pod is scheduled.
    pub node: Box<str>,
    pub is_deleting: bool,
    pub is_terminal: bool,
    pub is_evicted: bool,
    /// The rank of the pod's phase for deletion, in ascending order: pending, unknown, running.
    pub phase_rank: u8,
    pub readiness: Readiness,
    pub deletion_cost: i32,
    /// The highest restart count among the containers, and the highest among the sidecars.
    pub restarts: (i32, i32),
    pub addresses: Box<[IpAddr]>,
    /// The pod's host name and subdomain, if it has both.
    pub dns_name: Option<Box<(String, String)>>,
    /// The pod's named ports, sorted by name and protocol.
    pub named_ports: Box<[NamedPort]>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct NamedPort {
    pub name: Box<str>,
    pub protocol: Box<str>,
    pub number: i32,
}

impl Summary for PodSummary {
    type Of = Pod;

    fn new(pod: &Pod, metadata: Arc<PartialMetadata>) -> Self {
        let (spec, status) = (pod.spec.as_ref(), pod.status.as_ref());
        let reason = status.and_then(|s| s.reason.as_deref());
        let cost = pod.annotation(DELETION_COST);
        Self {
            metadata,
            created: pod.created(),
            node: node_name(pod).into(),
            is_deleting: pod.is_deleting(),
            is_terminal: is_terminal(pod),
            is_evicted: phase(pod) == "Failed" && reason == Some("Evicted"),
            phase_rank: match phase(pod) {
                "Unknown" => 1,
                "Running" => 2,
                _ => 0,
            },
            readiness: Readiness::of(pod),
            deletion_cost: cost.and_then(|cost| cost.parse().ok()).unwrap_or(0),
            restarts: restarts(pod),
            addresses: status.map(addresses).unwrap_or_default(),
            dns_name: spec.and_then(|s| Some(Box::new((s.hostname.clone()?, s.subdomain.clone()?)))),
            named_ports: spec.map(named_ports).unwrap_or_default(),
        }
    }
}

impl PodSummary {
    /// Builds the summary of a fully parsed pod.
    pub(crate) fn of(pod: &Pod) -> Arc<Self> {
        Arc::new(Self::new(pod, PartialMetadata::of(&pod.metadata)))
    }

    pub(crate) fn name(&self) -> &str {
        &self.metadata.key.name
    }

    pub(crate) fn uid(&self) -> &str {
        &self.metadata.uid
    }

    pub(crate) fn labels(&self) -> &BTreeMap<String, String> {
        &self.metadata.labels
    }

    /// Returns whether the pod is neither finished nor being deleted.
    pub(crate) fn is_active(&self) -> bool {
        !self.is_terminal && !self.is_deleting
    }

    /// Returns the reference with which endpoints name this pod.
    pub(crate) fn reference(&self) -> ObjectReference {
        ObjectReference {
            kind: Some("Pod".into()),
            namespace: Some(self.metadata.key.namespace.clone()),
            name: Some(self.name().into()),
            uid: Some(self.uid().into()),
            ..ObjectReference::default()
        }
    }
}

fn addresses(status: &PodStatus) -> Box<[IpAddr]> {
    let all = status.pod_ips.iter().flatten();
    let all: Box<[IpAddr]> = all.filter_map(|ip| ip.ip.parse().ok()).collect();
    if all.is_empty() { status.pod_ip.iter().filter_map(|ip| ip.parse().ok()).collect() } else { all }
}

fn named_ports(spec: &PodSpec) -> Box<[NamedPort]> {
    let init = spec.init_containers.iter().flatten();
    let containers = spec.containers.iter().chain(init.filter(|c| is_sidecar(c)));
    let ports = containers.flat_map(|c| c.ports.iter().flatten());
    let named = ports.filter_map(|port| {
        Some(NamedPort {
            name: port.name.as_deref()?.into(),
            protocol: port.protocol.as_deref().unwrap_or("TCP").into(),
            number: port.container_port,
        })
    });
    let mut named: Box<[_]> = named.collect();
    named.sort_by(|a, b| (&a.name, &a.protocol).cmp(&(&b.name, &b.protocol)));
    named
}

fn restarts(pod: &Pod) -> (i32, i32) {
    let Some(status) = &pod.status else {
        return (0, 0);
    };
    let containers = status.container_statuses.iter().flatten().map(|c| c.restart_count).max().unwrap_or(0);
    let sidecar = |name: &str| {
        let init = pod.spec.iter().filter_map(|s| s.init_containers.as_ref()).flatten().find(|c| c.name == name);
        init.is_some_and(|c| c.restart_policy.as_deref() == Some("Always"))
    };
    let sidecars = status.init_container_statuses.iter().flatten().filter(|c| sidecar(&c.name));
    (containers, sidecars.map(|c| c.restart_count).max().unwrap_or(0))
}
