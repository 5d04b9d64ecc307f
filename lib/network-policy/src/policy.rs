//! A NetworkPolicy with its defaults made explicit. A part that cannot be parsed allows nothing.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::networking::v1 as api;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::pod::{Key, Pod};
use crate::selector::Selector;

/// The direction of traffic: into the selected pods (ingress) or out of them (egress).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Direction {
    Ingress,
    Egress,
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        })
    }
}

/// The protocols that a policy can name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Parses a protocol by its name in the API. `None` as the name means TCP.
    pub fn named(name: Option<&str>) -> Option<Self> {
        match name {
            None | Some("TCP") => Some(Self::Tcp),
            Some("UDP") => Some(Self::Udp),
            Some("SCTP") => Some(Self::Sctp),
            Some(_) => None,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        })
    }
}

/// A block of addresses, without host bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cidr(pub IpNet);

impl Cidr {
    /// Parses a CIDR. Leading zeros, which older objects may have, are read as decimal.
    fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/')?;
        let decimal = || {
            let octets: Option<Vec<u8>> = address.split('.').map(|one| one.parse().ok()).collect();
            <[u8; 4]>::try_from(octets?).ok().map(IpAddr::from)
        };
        let address = address.parse().ok().or_else(decimal)?;
        let block = IpNet::new(address, prefix.parse().ok()?).ok()?;
        Some(Self(block.trunc()))
    }
}

impl Serialize for Cidr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Cidr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(Self).map_err(serde::de::Error::custom)
    }
}

/// A peer in a NetworkPolicy rule: the sources or destinations that the rule allows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Peer {
    /// Matches every address. It stands for a NetworkPolicy rule that names no peers.
    Any,
    /// An `ipBlock`: the addresses in `cidr` that are not in `except`.
    Block { cidr: Cidr, except: Vec<Cidr> },
    /// `podSelector` alone: pods of the policy's namespace.
    Pods { namespace: String, pods: Selector },
    /// The pods in the namespaces that a `namespaceSelector` selects, optionally restricted by a `podSelector`.
    Namespaces { namespaces: Selector, pods: Selector },
}

/// Port numbers of one protocol.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Ports {
    All,
    /// An inclusive range of ports. Both ends are equal for a single port.
    Range(u16, u16),
    /// A port that a NetworkPolicy gives by name. Its number is looked up in the destination pod.
    Named(String),
}

/// One entry in the `ports` of a NetworkPolicy rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Port {
    pub protocol: Protocol,
    pub ports: Ports,
}

/// An ingress or egress rule of a NetworkPolicy, which allows connections with any of `peers` to any of `ports`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rule {
    /// The peers that this NetworkPolicy rule allows. An empty list allows none, and [`Peer::Any`] allows all.
    pub peers: Vec<Peer>,
    /// The ports that this NetworkPolicy rule allows. An empty list allows every port and protocol.
    pub ports: Vec<Port>,
}

/// A NetworkPolicy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub key: Key,
    /// The selector of the pods in the policy's namespace that it applies to.
    pub pods: Selector,
    /// The ingress rules, or `None` if the policy does not restrict ingress.
    pub ingress: Option<Vec<Rule>>,
    pub egress: Option<Vec<Rule>>,
}

impl Policy {
    /// Returns whether the policy applies to `pod`.
    pub fn selects(&self, pod: &Pod) -> bool {
        pod.key.namespace == self.key.namespace && self.pods.matches(&pod.labels)
    }

    /// Returns the policy's rules for a direction in the API's order, or `None` if it does not restrict that direction.
    pub fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

impl From<&api::NetworkPolicy> for Policy {
    fn from(policy: &api::NetworkPolicy) -> Self {
        let key = Key::from(&policy.metadata);
        let spec = policy.spec.clone().unwrap_or_default();
        let ingress = spec.ingress.into_iter().flatten();
        let ingress = ingress.map(|one| rule(&key.namespace, one.from, one.ports));
        let egress = spec.egress.into_iter().flatten();
        let egress = egress.map(|one| rule(&key.namespace, one.to, one.ports));
        let (ingress, egress): (Vec<_>, Vec<_>) = (ingress.collect(), egress.collect());
        let types = spec.policy_types.unwrap_or_default();
        let has = |name: &str| types.iter().any(|one| one == name);
        let isolates_egress = has("Egress") || (types.is_empty() && !egress.is_empty());
        Self {
            pods: selector(spec.pod_selector.as_ref()),
            ingress: (has("Ingress") || types.is_empty()).then_some(ingress),
            egress: isolates_egress.then_some(egress),
            key,
        }
    }
}

fn selector(given: Option<&k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector>) -> Selector {
    given.map(Selector::from).unwrap_or_default()
}

fn rule(
    namespace: &str,
    peers: Option<Vec<api::NetworkPolicyPeer>>,
    ports: Option<Vec<api::NetworkPolicyPort>>,
) -> Rule {
    let (given_peers, given_ports) = (peers.unwrap_or_default(), ports.unwrap_or_default());
    let ports: Vec<_> = given_ports.iter().filter_map(port).collect();
    let peers = if ports.is_empty() && !given_ports.is_empty() {
        Vec::new()
    } else if given_peers.is_empty() {
        vec![Peer::Any]
    } else {
        let parsed = given_peers.iter().filter_map(|one| peer(namespace, one));
        parsed.collect()
    };
    Rule { peers, ports }
}

fn peer(namespace: &str, peer: &api::NetworkPolicyPeer) -> Option<Peer> {
    if let Some(block) = &peer.ip_block {
        let except = block.except.iter().flatten();
        return Some(Peer::Block {
            cidr: Cidr::parse(&block.cidr)?,
            except: except.map(|one| Cidr::parse(one)).collect::<Option<_>>()?,
        });
    }
    Some(match &peer.namespace_selector {
        Some(namespaces) => {
            Peer::Namespaces { namespaces: namespaces.into(), pods: selector(peer.pod_selector.as_ref()) }
        }
        None => Peer::Pods { namespace: namespace.to_owned(), pods: peer.pod_selector.as_ref()?.into() },
    })
}

fn port(port: &api::NetworkPolicyPort) -> Option<Port> {
    let ports = match &port.port {
        None => Ports::All,
        Some(IntOrString::String(name)) => Ports::Named(name.clone()),
        Some(IntOrString::Int(first)) => {
            let last = port.end_port.unwrap_or(*first).max(*first);
            Ports::Range((*first).try_into().ok()?, last.try_into().ok()?)
        }
    };
    let protocol = Protocol::named(port.protocol.as_deref())?;
    Some(Port { protocol, ports })
}
