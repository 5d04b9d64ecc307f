//! Limits the total size of one namespace's NetworkPolicies, and so their share of the masters' stream and of every node's memory.

use std::collections::BTreeMap;

use crate::pod::Key;
use crate::policy::{Peer, Policy};
use crate::selector::Selector;
use crate::state::{State, Update};

/// The limit on the total size of one namespace's NetworkPolicies, as counted by [`Policy::entries`].
pub const MAX_NAMESPACE_ENTRIES: usize = 100_000;
/// The name of the deny-all policy that replaces a namespace's NetworkPolicies when their total size exceeds the limit. No real object can
/// have this name.
const CLOSED: &str = "(too large)";

impl Policy {
    /// Returns the size of the NetworkPolicy as a number of entries. The policy itself counts as one entry, and so does each of its rules,
    /// peers, `except` ranges and ports, and each value in its selectors.
    pub fn entries(&self) -> usize {
        let of_peer = |peer: &Peer| {
            1 + match peer {
                Peer::Any => 0,
                Peer::Block { except, .. } => except.len(),
                Peer::Pods { pods, .. } => pods.entries(),
                Peer::Namespaces { namespaces, pods } => namespaces.entries() + pods.entries(),
            }
        };
        let rules = self.ingress.iter().chain(&self.egress).flatten();
        let rules = rules.map(|rule| 1 + rule.ports.len() + rule.peers.iter().map(of_peer).sum::<usize>());
        1 + self.pods.entries() + rules.sum::<usize>()
    }
}

impl State {
    /// Returns whether the namespace's NetworkPolicies exceed their size limit, so that a [`Budget`] has replaced them by one policy that
    /// denies all traffic.
    pub fn is_over_budget(&self, namespace: &str) -> bool {
        self.policies.contains_key(&Key::new(namespace, CLOSED))
    }
}

/// Tracks the sizes of all stored NetworkPolicies, including those that a [`State`] does not keep, to enforce the limit per namespace.
#[derive(Debug, Default)]
pub struct Budget {
    policies: BTreeMap<Key, usize>,
    namespaces: BTreeMap<String, usize>,
}

impl Budget {
    /// Applies the update of a stored object to `state`, and returns the resulting changes. Returns `None` if the update brings the total
    /// size of a namespace's NetworkPolicies back within the limit. Those policies were discarded while the namespace was over the limit,
    /// so the caller must then rebuild the state from scratch.
    pub fn apply(&mut self, update: Update, state: &mut State) -> Option<Vec<Update>> {
        let (key, size) = match &update {
            Update::Policy(policy) => (&policy.key, policy.entries()),
            Update::PolicyDeleted(key) => (key, 0),
            _ => {
                return Some(Vec::from_iter(state.apply(update.clone()).then_some(update)));
            }
        };
        let namespace = &key.namespace;
        let mut updates = match (state.is_over_budget(namespace), self.count(key, size) > MAX_NAMESPACE_ENTRIES) {
            (false, false) => vec![update],
            (false, true) => close(namespace, state),
            (true, true) => Vec::new(),
            (true, false) => return None,
        };
        updates.retain(|update| state.apply(update.clone()));
        Some(updates)
    }

    /// Records the size of the NetworkPolicy `key`, and returns the new total size of all policies in its namespace.
    fn count(&mut self, key: &Key, size: usize) -> usize {
        let before = self.policies.remove(key).unwrap_or(0);
        let sum = self.namespaces.remove(&key.namespace).unwrap_or(0) + size - before;
        self.policies.extend((size > 0).then(|| (key.clone(), size)));
        self.namespaces.extend((sum > 0).then(|| (key.namespace.clone(), sum)));
        sum
    }
}

/// Returns the updates that replace a namespace's NetworkPolicies with one policy that denies all traffic. The update that adds this policy
/// comes before the deletions of the others, so that no pod is ever without a policy.
fn close(namespace: &str, state: &State) -> Vec<Update> {
    let denial = Policy {
        key: Key::new(namespace, CLOSED),
        pods: Selector::default(),
        ingress: Some(Vec::new()),
        egress: Some(Vec::new()),
    };
    let own = state.policies.keys().filter(|key| key.namespace == namespace);
    [Update::Policy(denial)].into_iter().chain(own.cloned().map(Update::PolicyDeleted)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::Rule;

    #[test]
    fn only_the_namespace_whose_network_policies_exceed_the_size_limit_is_denied_all_traffic() {
        let (mut budget, mut state) = (Budget::default(), State::default());
        let rule = Rule { peers: vec![Peer::Any; MAX_NAMESPACE_ENTRIES / 2], ports: Vec::new() };
        for (namespace, name) in [("a", "1"), ("b", "1"), ("a", "2"), ("b", "1"), ("a", "3")] {
            let policy = Policy {
                key: Key::new(namespace, name),
                pods: Selector::default(),
                ingress: Some(vec![rule.clone()]),
                egress: None,
            };
            budget.apply(Update::Policy(policy), &mut state).unwrap();
        }
        let kept: Vec<_> = state.policies.keys().map(Key::to_string).collect();
        assert_eq!(kept, ["a/(too large)", "b/1"]);
        let mut delete = |name| budget.apply(Update::PolicyDeleted(Key::new("a", name)), &mut state);
        assert_eq!((delete("1"), delete("2")), (Some(Vec::new()), None));
    }
}
