//! The state that determines which connections are allowed, and the messages that keep a node's copy of it current.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::pod::{Key, Namespace, Pod};
use crate::policy::{Peer, Policy};

/// The URL path at which masters stream NetworkPolicy updates to nodes, as one [`Message`] per line.
pub const PATH: &str = "/xebec/network-policies";

/// How often a master that has a quorum sends [`Message::Heartbeat`].
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// One change of a [`State`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Update {
    Pod(Pod),
    PodDeleted(Key),
    Namespace(Namespace),
    NamespaceDeleted(String),
    Policy(Policy),
    PolicyDeleted(Key),
}

/// One line of the NetworkPolicy stream. The stream begins with `Snapshot`, the updates that make up that snapshot, and `Synced`. Later
/// updates and heartbeats follow, and another snapshot may begin at any time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Message {
    Snapshot,
    Update(Update),
    Synced,
    Heartbeat,
}

/// The NetworkPolicies, with the pods and namespaces that they may select. Masters send no pods or namespaces while there is no policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    pub policies: BTreeMap<Key, Policy>,
    pub pods: BTreeMap<Key, Pod>,
    pub namespaces: BTreeMap<String, Namespace>,
}

impl State {
    /// Applies an update, and returns whether anything changed.
    pub fn apply(&mut self, update: Update) -> bool {
        match update {
            Update::Pod(pod) => put(&mut self.pods, pod.key.clone(), pod),
            Update::PodDeleted(key) => self.pods.remove(&key).is_some(),
            Update::Namespace(one) => put(&mut self.namespaces, one.name.clone(), one),
            Update::NamespaceDeleted(name) => self.namespaces.remove(&name).is_some(),
            Update::Policy(policy) => put(&mut self.policies, policy.key.clone(), policy),
            Update::PolicyDeleted(key) => self.policies.remove(&key).is_some(),
        }
    }

    /// The pods of one namespace.
    pub fn pods_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Pod> {
        let from = self.pods.range(Key::new(namespace, "")..);
        from.map(|(_, pod)| pod).take_while(move |pod| pod.key.namespace == namespace)
    }

    /// The policies that apply to `pod`.
    pub fn policies_of<'a>(&'a self, pod: &'a Pod) -> impl Iterator<Item = &'a Policy> {
        let from = self.policies.range(Key::new(&pod.key.namespace, "")..);
        from.map(|(_, policy)| policy)
            .take_while(|policy| policy.key.namespace == pod.key.namespace)
            .filter(|policy| policy.selects(pod))
    }

    /// Returns whether the selectors of `peer` match `pod`. [`Peer::Any`] matches every pod, and an IP block matches the pods with an
    /// address in it.
    pub fn peer_selects(&self, peer: &Peer, pod: &Pod) -> bool {
        match peer {
            Peer::Any => true,
            Peer::Block { .. } => pod.ips.iter().any(|ip| peer.contains(*ip)),
            Peer::Pods { namespace, pods } => pod.key.namespace == *namespace && pods.matches(&pod.labels),
            Peer::Namespaces { namespaces, pods } => {
                let namespace = self.namespaces.get(&pod.key.namespace);
                namespace.is_some_and(|one| namespaces.matches(&one.labels)) && pods.matches(&pod.labels)
            }
        }
    }
}

impl Peer {
    /// Returns whether this NetworkPolicy peer matches `ip` by address alone. A peer that selects pods or namespaces never does.
    pub fn contains(&self, ip: std::net::IpAddr) -> bool {
        match self {
            Self::Any => true,
            Self::Block { cidr, except } => cidr.0.contains(&ip) && !except.iter().any(|one| one.0.contains(&ip)),
            Self::Pods { .. } | Self::Namespaces { .. } => false,
        }
    }
}

fn put<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, V>, key: K, value: V) -> bool {
    let changes = map.get(&key) != Some(&value);
    map.insert(key, value);
    changes
}
