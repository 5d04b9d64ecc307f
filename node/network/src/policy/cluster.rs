//! The node's copy of policies, pods and namespaces, and which pod has which address. Pure.
//!
//! The pods that a selector matches are remembered, so that a changed pod costs one match for each selector in use.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use network_policy::{Key, Peer, Pod, State, Update};
use serde::{Deserialize, Serialize};

use super::sandboxes::Sandbox;

/// The state as the checkpoint has it.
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

/// The uids of the pods that each selector matches.
pub(super) type Selections = HashMap<Peer, BTreeSet<String>>;

/// What masters have sent.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) state: Arc<State>,
    pub(super) selections: Selections,
    /// The pods whose labels have changed since the last plan, with the selectors concerned. None if anything else has changed.
    pub(super) relabelled: Option<Vec<(Key, Peer)>>,
}

impl Cluster {
    pub(super) fn new(state: Arc<State>) -> Cluster {
        let selections = Selections::new();
        Cluster {
            state,
            selections,
            relabelled: None,
        }
    }

    /// `node` is this node: its pods' labels also decide which policies apply.
    pub(super) fn apply(&mut self, update: Update, node: &str) {
        self.note_labels(&update, node);
        let touched: Vec<Key> = match &update {
            Update::Pod(Pod { key, .. }) | Update::PodDeleted(key) => vec![key.clone()],
            Update::Namespace(network_policy::Namespace { name, .. })
            | Update::NamespaceDeleted(name) => {
                let pods = self.state.pods_in(name);
                pods.map(|pod| pod.key.clone()).collect()
            }
            Update::Policy(_) | Update::PolicyDeleted(_) => Vec::new(),
        };
        for pod in touched.iter().filter_map(|key| self.state.pods.get(key)) {
            for uids in self.selections.values_mut() {
                uids.remove(&pod.uid);
            }
        }
        Arc::make_mut(&mut self.state).apply(update);
        for pod in touched.iter().filter_map(|key| self.state.pods.get(key)) {
            for (peer, uids) in &mut self.selections {
                if self.state.peer_selects(peer, pod) {
                    uids.insert(pod.uid.clone());
                }
            }
        }
    }

    fn note_labels(&mut self, update: &Update, node: &str) {
        let (Update::Pod(new), Some(relabelled)) = (update, &mut self.relabelled) else {
            self.relabelled = None;
            return;
        };
        let labels = new.labels.clone();
        let old = self.state.pods.get(&new.key).cloned();
        if new.node == node || old.is_none_or(|old| Pod { labels, ..old } != *new) {
            self.relabelled = None;
            return;
        }
        for (peer, uids) in &self.selections {
            if uids.contains(&new.uid) != self.state.peer_selects(peer, new) {
                relabelled.push((new.key.clone(), peer.clone()));
            }
        }
    }
}

/// The uids of the pods that a peer with selectors matches.
pub(super) fn select(state: &State, peer: &Peer) -> BTreeSet<String> {
    let namespaces: Vec<&String> = match peer {
        Peer::Pods { namespace, .. } => vec![namespace],
        Peer::Namespaces { namespaces, .. } => {
            let all = state.namespaces.values();
            let matching = all.filter(|one| namespaces.matches(&one.labels));
            matching.map(|one| &one.name).collect()
        }
        Peer::Any | Peer::Block { .. } => Vec::new(),
    };
    let pods = namespaces.into_iter().flat_map(|name| state.pods_in(name));
    let selected = pods.filter(|pod| state.peer_selects(peer, pod));
    selected.map(|pod| pod.uid.clone()).collect()
}

/// Which pod has which address.
pub(super) struct Owners<'a> {
    /// By uid. A pod is as the masters have it, and as the agent has it until they have sent it.
    pub(super) pods: HashMap<&'a str, &'a Pod>,
    /// The pods that only the agent knows.
    pub(super) unsent: Vec<&'a Pod>,
    /// The uid for each address on this node.
    pub(super) local: BTreeMap<IpAddr, &'a str>,
    /// The addresses for each uid, in the whole cluster.
    pub(super) addresses: HashMap<&'a str, Vec<IpAddr>>,
}

impl<'a> Owners<'a> {
    /// The runtime's records overrule the agent's pods (`own`, the newest last), and those the API. An address that two pods of other
    /// nodes claim is neither's.
    pub(super) fn new(
        state: &'a State,
        own: &'a [Arc<Pod>],
        sandboxes: &'a [Sandbox],
        node: &str,
    ) -> Owners<'a> {
        let by_uid = |pod: &'a Pod| (pod.uid.as_str(), pod);
        let mut pods: HashMap<_, _> = state.pods.values().map(by_uid).collect();
        let unsent = own.iter().filter(|pod| !pods.contains_key(&*pod.uid));
        let unsent: Vec<&Pod> = unsent.map(Arc::as_ref).collect();
        pods.extend(unsent.iter().copied().map(by_uid));

        let seen = own.iter().map(|pod| (pod.uid.as_str(), &pod.ips));
        let seen = seen.chain(sandboxes.iter().map(|one| (one.uid.as_str(), &one.ips)));
        let seen_uids: BTreeSet<&str> = seen.clone().map(|(uid, _)| uid).collect();
        let told = state.pods.values();
        let told = told.filter(|pod| pod.node == node && !seen_uids.contains(&*pod.uid));
        let claims = told.map(|pod| (pod.uid.as_str(), &pod.ips)).chain(seen);
        let mut local = BTreeMap::new();
        for (uid, ips) in claims {
            local.extend(ips.iter().map(|ip| (*ip, uid)));
        }

        let mut all: HashMap<IpAddr, Option<&str>> = HashMap::new();
        for pod in state.pods.values().filter(|pod| pod.node != node) {
            for ip in &pod.ips {
                let owner = all.entry(*ip).and_modify(|owner| *owner = None);
                owner.or_insert(Some(&pod.uid));
            }
        }
        all.extend(local.iter().map(|(ip, uid)| (*ip, Some(*uid))));
        let mut addresses: HashMap<&str, Vec<IpAddr>> = HashMap::new();
        for (ip, uid) in all.into_iter().filter_map(|(ip, uid)| Some((ip, uid?))) {
            addresses.entry(uid).or_default().push(ip);
        }
        Owners {
            pods,
            unsent,
            local,
            addresses,
        }
    }

    pub(super) fn addresses_of(&self, uid: &str) -> &[IpAddr] {
        self.addresses.get(uid).map_or(&[], Vec::as_slice)
    }

    /// The uid for each address.
    pub(super) fn by_address(&self) -> HashMap<IpAddr, String> {
        let pods = self.addresses.iter();
        let all = pods.flat_map(|(uid, ips)| ips.iter().map(|ip| (*ip, (*uid).to_owned())));
        all.collect()
    }
}
