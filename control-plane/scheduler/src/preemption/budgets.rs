//! PodDisruptionBudgets, reduced to what preemption needs to avoid violating them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api_client::{Change, ObjectKey};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};

use crate::cluster_events::ClusterEvents;
use crate::event_handlers::EventHandlers;
use crate::pod_info::PodInfo;
use crate::selector::Selector;

/// The cluster's PodDisruptionBudgets.
#[derive(Debug, Default)]
pub struct Budgets(BTreeMap<ObjectKey, Budget>);

#[derive(Debug)]
struct Budget {
    selector: Selector,
    status: PodDisruptionBudgetStatus,
}

/// Registers the watch that keeps the scheduler's PodDisruptionBudgets in sync with the API.
pub fn watch(handlers: &mut EventHandlers) {
    handlers.watch::<PodDisruptionBudget>(|cluster, change| {
        cluster.budgets.apply(change);
        // They never keep a pod from being evicted for a more important one.
        ClusterEvents::NONE
    });
}

impl Budgets {
    pub fn apply(&mut self, change: &Change<PodDisruptionBudget>) {
        match change {
            Change::Applied { new, .. } => {
                let spec = new.spec.as_ref();
                let budget = Budget {
                    selector: Selector::of(spec.and_then(|s| s.selector.as_ref())),
                    status: new.status.clone().unwrap_or_default(),
                };
                self.0.insert(ObjectKey::of(new.as_ref()), budget);
            }
            Change::Deleted(old) => {
                self.0.remove(&ObjectKey::of(old.as_ref()));
            }
        }
    }

    /// Splits `pods`, which are given in eviction order, into two lists: the pods whose eviction would violate a PodDisruptionBudget, and
    /// the remaining pods. Both lists keep the given order.
    pub fn part(&self, pods: Vec<Arc<PodInfo>>) -> (Vec<Arc<PodInfo>>, Vec<Arc<PodInfo>>) {
        let mut left = HashMap::new();
        pods.into_iter().partition(|pod| self.breaks(pod, &mut left))
    }

    fn breaks<'a>(&'a self, pod: &PodInfo, left: &mut HashMap<&'a ObjectKey, i32>) -> bool {
        let mut broken = false;
        for (key, budget) in self.protecting(pod) {
            let allowed = budget.status.disruptions_allowed;
            let left = left.entry(key).or_insert(allowed.unwrap_or(0));
            *left -= 1;
            broken |= *left < 0;
        }
        broken
    }

    fn protecting<'a>(&'a self, pod: &PodInfo) -> impl Iterator<Item = (&'a ObjectKey, &'a Budget)> {
        let first = ObjectKey::new(pod.key.namespace.clone(), "");
        let there = self.0.range(first..);
        let there = there.take_while(|(key, _)| key.namespace == pod.key.namespace);
        there.filter(|(_, budget)| budget.protects(pod))
    }
}

impl Budget {
    /// Returns whether the budget selects the pod.
    fn protects(&self, pod: &PodInfo) -> bool {
        // Whom the eviction API has let go already is counted already.
        let mut disrupted = self.status.disrupted_pods.iter().flatten();
        self.selector.matches(pod.labels()) && !disrupted.any(|(name, _)| *name == pod.key.name)
    }
}
