//! The node's copy of the cluster's NetworkPolicies, pods and namespaces, with a record of which of them have changed. It does no I/O.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use network_policy::{Key, Namespace, Pod, Policy, State, Update};
use serde::{Deserialize, Serialize};

/// The state of policies, pods and namespaces in the format of the checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Update>", into = "Vec<Update>")]
pub(super) struct Saved(pub(super) Arc<State>);

impl From<Vec<Update>> for Saved {
    fn from(updates: Vec<Update>) -> Saved {
        let mut state = State::default();
        for update in updates {
            state.apply(update);
        }
        Saved(Arc::new(state))
    }
}

impl From<Saved> for Vec<Update> {
    fn from(Saved(state): Saved) -> Vec<Update> {
        let namespaces = state.namespaces.values().cloned().map(Update::Namespace);
        let pods = state.pods.values().cloned().map(Update::Pod);
        let policies = state.policies.values().cloned().map(Update::Policy);
        namespaces.chain(pods).chain(policies).collect()
    }
}

/// The pod IP addresses and the namespaces for which the NetworkPolicy rules may be outdated, and must be computed again.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The IP addresses for which something has changed: the pod that has the address, that pod's labels, or the labels of its namespace.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// The namespaces whose policies have changed.
    pub(super) namespaces: BTreeSet<String>,
}

/// The policies, pods and namespaces that the masters have sent.
pub(super) struct Cluster {
    pub(super) state: Arc<State>,
    /// The changes to policies, pods and namespaces since the NetworkPolicy rules were last updated, or `None` if anything may have
    /// changed.
    pub(super) changes: Option<Changes>,
    pub(super) aliases: Arc<crate::routes::NodeAliases>,
    node: String,
    /// The pods of this node.
    here: BTreeSet<Key>,
    /// For each IP address, the pods on other nodes that have this address according to the API. There can be more than one.
    claims: HashMap<IpAddr, Vec<Key>>,
}

impl Cluster {
    /// Creates the node's view of the cluster from `state`. `node` is the name of this node.
    pub(super) fn new(state: Arc<State>, node: &str) -> Cluster {
        let mut cluster = Cluster {
            state: state.clone(),
            changes: None,
            aliases: Arc::default(),
            node: node.to_owned(),
            here: BTreeSet::new(),
            claims: HashMap::new(),
        };
        state.pods.values().for_each(|pod| cluster.index(pod));
        cluster
    }

    pub(super) fn apply(&mut self, update: Update) {
        match &update {
            Update::Pod(pod) => {
                self.unindex(&pod.key);
                self.index(pod);
            }
            Update::PodDeleted(key) => self.unindex(key),
            Update::Namespace(Namespace { name, .. }) | Update::NamespaceDeleted(name) => {
                // Its labels decide which rules select the cluster DNS.
                let has_dns = *name == Pod::cluster_dns(Vec::new()).key.namespace;
                self.changes.take_if(|_| has_dns);
                if let Some(changes) = &mut self.changes {
                    let pods = self.state.pods_in(name);
                    changes.addresses.extend(pods.flat_map(|pod| &pod.ips));
                    changes.namespaces.insert(name.clone());
                }
            }
            Update::Policy(Policy { key, .. }) | Update::PolicyDeleted(key) => {
                if let Some(changes) = &mut self.changes {
                    changes.namespaces.insert(key.namespace.clone());
                }
            }
        }
        Arc::make_mut(&mut self.state).apply(update);
    }

    pub(super) fn local_pods(&self) -> impl Iterator<Item = &Pod> {
        self.here.iter().filter_map(|key| self.state.pods.get(key))
    }

    /// Returns the pod of another node that has the address `ip`. An address that two pods claim belongs to neither.
    pub(super) fn remote_pod(&self, ip: IpAddr) -> Option<&Pod> {
        match self.claims.get(&ip)?.as_slice() {
            [key] => self.state.pods.get(key),
            _ => None,
        }
    }

    pub(super) fn remote_addresses(&self) -> impl ExactSizeIterator<Item = IpAddr> {
        self.claims.keys().copied()
    }

    fn index(&mut self, pod: &Pod) {
        if pod.node == self.node {
            self.here.insert(pod.key.clone());
            return;
        }
        for ip in &pod.ips {
            let claims = self.claims.entry(*ip).or_default();
            claims.reserve_exact(1);
            claims.push(pod.key.clone());
        }
        if let Some(changes) = &mut self.changes {
            changes.addresses.extend(&pod.ips);
        }
    }

    fn unindex(&mut self, key: &Key) {
        let pod = self.state.pods.get(key);
        let Some(pod) = pod.filter(|_| !self.here.remove(key)) else {
            return;
        };
        for ip in &pod.ips {
            let mut claims = self.claims.remove(ip).unwrap_or_default();
            claims.retain(|other| other != key);
            if !claims.is_empty() {
                self.claims.insert(*ip, claims);
            }
        }
        if let Some(changes) = &mut self.changes {
            changes.addresses.extend(&pod.ips);
        }
    }
}
