//! Remembers the Deployment statuses that have not been written yet because writes are batched. A Deployment's progress is measured against
//! its previous status, so the next status is computed as if the postponed one had been written.

use std::collections::HashMap;

use api_client::{ObjectKey, shrink};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus};
use parking_lot::Mutex;

use super::status::is_complete_as;

/// The Deployment statuses whose writes have been postponed, keyed by Deployment. Each value holds the status that is stored in the API,
/// and the newer status that has not been written yet.
#[derive(Default)]
pub(super) struct Postponed(Mutex<HashMap<ObjectKey, (Option<DeploymentStatus>, DeploymentStatus)>>);

impl Postponed {
    pub(super) fn remember(&self, stored: &Deployment, status: DeploymentStatus) {
        self.0.lock().insert(ObjectKey::of(stored), (stored.status.clone(), status));
    }

    /// Returns the Deployment with the status whose write was postponed. Returns `None` if no status is postponed, or if another status has
    /// been written since.
    pub(super) fn as_if_written(&self, stored: &Deployment) -> Option<Deployment> {
        let all = self.0.lock();
        let (before, status) = all.get(&ObjectKey::of(stored))?;
        (*before == stored.status).then(|| Deployment { status: Some(status.clone()), ..stored.clone() })
    }

    pub(super) fn forget(&self, key: &ObjectKey) {
        let mut all = self.0.lock();
        all.remove(key);
        shrink(&mut all);
    }
}

/// Returns whether writing `status` may be postponed. That is the case if it changes only the counts and times of an unfinished rollout.
/// Any other change must be written at once, because clients wait for it and the next leader needs it.
pub(super) fn may_wait(stored: &Deployment, status: &DeploymentStatus) -> bool {
    stored.status.as_ref().is_some_and(|written| {
        written != status
            && written.observed_generation == status.observed_generation
            && reasons(written) == reasons(status)
            && !is_complete_as(stored, status)
    })
}

fn reasons(status: &DeploymentStatus) -> Vec<&Option<String>> {
    let mut all = Vec::from_iter(status.conditions.iter().flatten().map(|c| &c.reason));
    all.sort();
    all
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::ReplicaSet;
    use k8s_openapi::jiff::Timestamp;
    use proptest::prelude::*;
    use serde_json::{from_value, json};

    use super::super::status::{Progress, Reporter};
    use super::*;

    /// One step of a test with a Deployment that has two ReplicaSets. The elements are: the seconds that pass; whether the Deployment's
    /// template switches to the other ReplicaSet; the numbers of pods and of ready pods, first of one ReplicaSet and then of the other; and
    /// whether the cluster is busy, which allows status writes to be postponed.
    type Step = (i64, bool, [i32; 4], bool);

    fn set(replicas: i32, ready: i32) -> ReplicaSet {
        let ready = ready.min(replicas);
        let status = json!({"replicas": replicas, "readyReplicas": ready, "availableReplicas": ready});
        from_value(json!({"metadata": {}, "status": status})).expect("a ReplicaSet")
    }

    /// Runs the test's `steps` on a Deployment. For each step, returns the status that the controller computed, and a text with the
    /// generation and the condition reasons that clients see in the stored status.
    fn history(steps: &[Step], batches: bool) -> Vec<(DeploymentStatus, String)> {
        let spec = json!({"replicas": 2, "selector": {}, "template": {}, "progressDeadlineSeconds": 10});
        let mut stored: Deployment = from_value(json!({"metadata": {}, "spec": spec})).expect("a Deployment");
        let (postponed, mut second, mut generation) = (Postponed::default(), 0, 1);
        let step = |&(seconds, rolls_back, [a, b, c, d], is_busy): &Step| {
            second += seconds;
            generation += usize::from(rolls_back);
            stored.metadata.generation = Some(generation as i64);
            let sets = [&set(a, b), &set(c, d)];
            let known = postponed.as_if_written(&stored).unwrap_or(stored.clone());
            let reporter = Reporter::new(Timestamp::from_second(second).expect("a time"));
            let status = reporter.status(&known, Some(sets[generation % 2]), &sets, Progress::Estimate);
            if batches && is_busy && may_wait(&stored, &status) {
                postponed.remember(&stored, status.clone());
            } else {
                stored.status = Some(status.clone());
                postponed.forget(&ObjectKey::of(&stored));
            }
            let seen = stored.status.as_ref().map(|seen| (seen.observed_generation, reasons(seen)));
            (status, format!("{seen:?}"))
        };
        steps.iter().map(step).collect()
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let counts = prop::array::uniform4(0..3);
        prop::collection::vec((0..8i64, prop::bool::weighted(0.2), counts, prop::bool::weighted(0.8)), 1..30)
    }

    proptest! {
        #[test]
        fn batching_status_updates_never_changes_the_computed_deployment_status(steps in steps()) {
            prop_assert_eq!(history(&steps, true), history(&steps, false));
        }
    }
}
