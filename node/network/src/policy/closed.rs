//! Records Events for pods that are cut off because the policies of their namespace are too large, and schedules those namespaces to be
//! evaluated again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use network_policy::{Key, MAX_NAMESPACE_ENTRIES, Pod};
use tokio::time::Instant;

use super::rules::MAX_COST;
use crate::agent::{NodeAgent, reference};

/// How often a namespace whose NetworkPolicy rules were too large is evaluated again. Its rules may shrink without any change to its
/// policies, when fewer pods match their selectors.
const RETRY_PERIOD: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct ClosedPods {
    /// The pods, keyed by uid, for which an Event has reported that their traffic is blocked because their namespace's policies are too
    /// large.
    reported: BTreeMap<String, Key>,
    pub(super) retry_at: Option<Instant>,
}

impl ClosedPods {
    /// Returns the namespaces whose policies must be evaluated again because their pods had all traffic denied, or none if the retry is not
    /// due yet. Pods whose traffic is still denied afterwards get another Event.
    pub(super) fn take_due(&mut self) -> BTreeSet<String> {
        if self.retry_at.is_none_or(|at| Instant::now() < at) {
            return BTreeSet::new();
        }
        std::mem::take(self).reported.into_values().map(|key| key.namespace).collect()
    }

    pub(super) fn report<'a>(&mut self, pods: impl Iterator<Item = &'a Pod>, agent: &dyn NodeAgent) {
        let now = pods.map(|pod| (pod.uid.clone(), pod.key.clone())).collect();
        let before = std::mem::replace(&mut self.reported, now);
        for (uid, Key { namespace, name }) in self.reported.iter().filter(|(uid, _)| !before.contains_key(*uid)) {
            let message = format!(
                "The pod's traffic is denied: the NetworkPolicies of namespace {namespace} have more than {MAX_NAMESPACE_ENTRIES} entries, or \
                 their rules and the pods that they select cost more than {MAX_COST} on this node. Delete or merge some of them"
            );
            agent.record_warning(reference("Pod", namespace, name, uid), "NetworkPoliciesTooLarge", message);
            self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_PERIOD);
        }
    }
}
