//! The parts of pods and namespaces that policies can refer to.

use std::fmt;
use std::net::IpAddr;

use component_helpers::is_pod_phase_terminal;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::policy::Protocol;
use crate::selector::Labels;

/// The namespace and name of a pod or a policy. It is displayed as `NAMESPACE/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    pub namespace: String,
    pub name: String,
}

impl Key {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }
}

impl From<&ObjectMeta> for Key {
    fn from(metadata: &ObjectMeta) -> Self {
        Self {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// A container's port that has a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPort {
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
}

/// The facts about a pod that NetworkPolicies need: its identity, node, labels, addresses and named ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub key: Key,
    pub uid: String,
    /// The name of the pod's node, or empty until it is scheduled.
    pub node: String,
    pub labels: Labels,
    /// The pod's addresses. Empty for a pod in the host's network, and for a finished pod, whose address may belong to another pod by now.
    pub ips: Vec<IpAddr>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<NamedPort>,
}

impl Pod {
    /// Returns a pod that represents the built-in cluster DNS as a NetworkPolicy peer. It has the namespace, label and ports that policies
    /// written for CoreDNS expect, and is on no particular node.
    pub fn cluster_dns(ips: Vec<IpAddr>) -> Self {
        let port = |name: &str, protocol| NamedPort { name: name.to_owned(), protocol, port: 53 };
        Self {
            key: Key::new("kube-system", "kube-dns"),
            labels: Labels::from([("k8s-app".to_owned(), "kube-dns".to_owned())]),
            ips,
            ports: vec![port("dns", Protocol::Udp), port("dns-tcp", Protocol::Tcp)],
            ..Self::default()
        }
    }

    /// Returns a pod with the address `ip` that represents the built-in cluster DNS as a NetworkPolicy peer. The pod also gets the first
    /// address of the cluster CIDR, so that an `ipBlock` that covers all pods matches it.
    pub fn cluster_dns_at(ip: IpAddr, cluster_cidrs: &[ipnet::IpNet]) -> Self {
        let firsts = cluster_cidrs.iter().map(ipnet::IpNet::network);
        let first = firsts.filter(|first| first.is_ipv4() == ip.is_ipv4());
        Self::cluster_dns([ip].into_iter().chain(first).collect())
    }

    pub(crate) fn is_cluster_dns(&self) -> bool {
        *self == Self::cluster_dns(self.ips.clone())
    }

    /// Returns the numbers of this pod's ports that have this name and protocol. A policy's named port resolves to them when this pod is
    /// the destination.
    pub fn ports_named(&self, name: &str, protocol: Protocol) -> impl Iterator<Item = u16> {
        let ports = self.ports.iter();
        let named = ports.filter(move |port| port.name == name && port.protocol == protocol);
        named.map(|named| named.port)
    }
}

impl From<&core::Pod> for Pod {
    fn from(pod: &core::Pod) -> Self {
        let spec = pod.spec.as_ref();
        Self {
            key: Key::from(&pod.metadata),
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            node: (spec.and_then(|spec| spec.node_name.clone())).unwrap_or_default(),
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            ips: addresses(pod),
            ports: spec.map(named_ports).unwrap_or_default(),
        }
    }
}

fn addresses(pod: &core::Pod) -> Vec<IpAddr> {
    let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else {
        return Vec::new();
    };
    let has_finished = is_pod_phase_terminal(status.phase.as_deref());
    if has_finished || spec.host_network == Some(true) {
        return Vec::new();
    }
    let listed = status.pod_ips.iter().flatten().map(|one| &one.ip);
    let all = status.pod_ip.iter().chain(listed);
    let mut ips: Vec<_> = all.filter_map(|ip| ip.parse().ok()).collect();
    ips.dedup();
    ips
}

/// Returns the named ports of a pod's containers and sidecars.
fn named_ports(spec: &core::PodSpec) -> Vec<NamedPort> {
    let init = spec.init_containers.iter().flatten();
    let sidecars = init.filter(|one| one.restart_policy.as_deref() == Some("Always"));
    let containers = spec.containers.iter().chain(sidecars);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    let named = ports.filter_map(|port| {
        Some(NamedPort {
            name: port.name.clone().filter(|name| !name.is_empty())?,
            protocol: Protocol::named(port.protocol.as_deref())?,
            port: port.container_port.try_into().ok()?,
        })
    });
    named.collect()
}

/// A namespace's labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Namespace {
    pub name: String,
    pub labels: Labels,
}

impl From<&core::Namespace> for Namespace {
    fn from(namespace: &core::Namespace) -> Self {
        Self {
            name: namespace.metadata.name.clone().unwrap_or_default(),
            labels: namespace.metadata.labels.clone().unwrap_or_default(),
        }
    }
}
