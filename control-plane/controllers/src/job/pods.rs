//! Determines which pods of a Job have finished, the backoff after pod failures, and which pods to delete first. It does no I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corev1_helpers::is_sidecar;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::Sync;
use super::decision::{completions, is_indexed};
use super::indexes::completion_index;
use super::policy::only_replace_failed;
use crate::context::{after, until};
use crate::support::{Meta, PodSummary, condition, phase};

/// The backoff after a job's first pod failure. It doubles with each further failure.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_FAILURE_PAUSE: Duration = Duration::from_secs(600);

/// Returns whether the pod counts as failed. A terminating pod does, unless the job replaces pods only once they have really failed.
pub(super) fn is_failed(pod: &Pod, job: &Job) -> bool {
    phase(pod) == "Failed" || (!only_replace_failed(job) && pod.is_deleting() && phase(pod) != "Succeeded")
}

/// A Job's finished pods that its status does not account for yet, either in `succeeded` and `failed` or in `uncountedTerminatedPods`.
#[derive(Debug, Default)]
pub(super) struct Finished {
    pub(super) succeeded: Vec<Arc<Pod>>,
    pub(super) failed: Vec<Arc<Pod>>,
}

pub(super) fn newly_finished(sync: &Sync) -> Finished {
    let uncounted = sync.job.status.as_ref().and_then(|s| s.uncounted_terminated_pods.clone()).unwrap_or_default();
    let known = |list: &Option<Vec<String>>, pod: &Pod| list.iter().flatten().any(|uid| uid == pod.uid());
    let in_range = |pod: &Pod| {
        !is_indexed(&sync.job) || completion_index(pod).is_some_and(|index| index < completions(&sync.job).unwrap_or(0))
    };
    let mut finished = Finished::default();
    for pod in sync.pods.iter().filter(|p| sync.is_tracked(p) && in_range(p)) {
        if phase(pod) == "Succeeded" && !known(&uncounted.succeeded, pod) {
            finished.succeeded.push(pod.clone());
        } else if is_failed(pod, &sync.job) && !known(&uncounted.failed, pod) {
            finished.failed.push(pod.clone());
        }
    }
    finished
}

/// The pod failures since the last success, from which the backoff before the next pod is computed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct FailureRecord {
    failures: u32,
    last: Option<Timestamp>,
}

impl FailureRecord {
    /// Returns this record of a Job's pod failures, updated with the `finished` pods. A succeeded pod resets the record, and each pod that
    /// failed after the last success counts as one more failure.
    pub(super) fn with(mut self, finished: &Finished) -> Self {
        let last_success = finished.succeeded.iter().map(|p| finished_at(p)).max();
        if last_success.is_some() {
            self = Self::default();
        }
        for pod in &finished.failed {
            let at = finished_at(pod);
            if last_success.is_none_or(|success| at > success) {
                self.failures += 1;
                self.last = self.last.max(Some(at));
            }
        }
        self
    }

    /// Returns the backoff that remains at `now` before the Job may start its next pod. It is zero if there are no failures.
    pub(super) fn remaining(&self, now: Timestamp) -> Duration {
        let Some(last) = self.last.filter(|_| self.failures > 0) else {
            return Duration::ZERO;
        };
        pause_left(self.failures, last, now)
    }
}

/// Returns the remaining backoff after `failures` failures, the last of which happened at `last`.
pub(super) fn pause_left(failures: u32, last: Timestamp, now: Timestamp) -> Duration {
    let pause = health::Backoff::new(FAILURE_PAUSE, LONGEST_FAILURE_PAUSE).after(failures);
    // The pause is at most ten minutes.
    until(now, after(last, SignedDuration::from_secs(i64::try_from(pause.as_secs()).unwrap_or(0))))
}

/// Returns the best known time at which the pod finished. The result does not change while the pod is unchanged.
///
/// Upstream: `getFinishedTime`.
pub(super) fn finished_at(pod: &Pod) -> Timestamp {
    let unready = condition(pod, "Ready").filter(|c| c.status == "False");
    let unready = unready.and_then(|c| Some(c.last_transition_time.as_ref()?.0));
    // A deletion's timestamp is the end of its grace period.
    let grace = SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds.unwrap_or(0));
    let deleted = pod.metadata.deletion_timestamp.as_ref();
    let deleted = deleted.and_then(|time| time.0.checked_sub(grace).ok());
    let known = containers_finished_at(pod).or(unready).or(deleted);
    known.unwrap_or_else(|| pod.created())
}

/// Returns the time at which the last of the pod's containers and sidecars terminated, or `None` if any of them has not terminated.
fn containers_finished_at(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let is_of_sidecar = |status: &&ContainerStatus| {
        let mut init = pod.spec.iter().flat_map(|s| &s.init_containers).flatten();
        init.any(|c| c.name == status.name && is_sidecar(c))
    };
    let init = status.init_container_statuses.iter().flatten();
    let containers = status.container_statuses.iter().flatten();
    let mut all = containers.chain(init.filter(is_of_sidecar));
    let end = |c: &ContainerStatus| Some(c.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref()?.0);
    let first = end(all.next()?)?;
    all.try_fold(first, |last, c| Some(last.max(end(c)?)))
}

/// Selects which of a Job's active pods to delete. For an indexed Job, it first selects the pods whose completion index is out of range,
/// and all but one pod of each index. It then adds other pods until it has selected `at_least` pods.
pub(super) fn to_remove(sync: &Sync, at_least: usize) -> Vec<Arc<Pod>> {
    let (mut chosen, mut left) = (Vec::new(), Vec::new());
    if is_indexed(&sync.job) {
        let completions = completions(&sync.job).unwrap_or(0);
        let mut by_index: BTreeMap<i32, Vec<Arc<Pod>>> = BTreeMap::new();
        for pod in &sync.active {
            match completion_index(pod).filter(|index| *index < completions) {
                Some(index) => by_index.entry(index).or_default().push(pod.clone()),
                None => chosen.push(pod.clone()),
            }
        }
        for pods in by_index.into_values() {
            let surplus = least_useful(&pods, pods.len() - 1);
            left.extend(pods.into_iter().filter(|p| surplus.iter().all(|s| s.uid() != p.uid())));
            chosen.extend(surplus);
        }
    } else {
        left.clone_from(&sync.active);
    }
    if let Some(missing) = at_least.checked_sub(chosen.len()) {
        chosen.extend(least_useful(&left, missing));
    }
    chosen
}

/// Returns the `count` pods that have done the least work, which are the best candidates for deletion. Unlike a ReplicaSet, a Job compares
/// exact timestamps and ignores pod deletion costs.
///
/// Upstream: `ActivePods`.
fn least_useful(pods: &[Arc<Pod>], count: usize) -> Vec<Arc<Pod>> {
    if count == 0 {
        return Vec::new();
    }
    let mut chosen = pods.to_vec();
    chosen.sort_by_cached_key(|pod| {
        let pod = PodSummary::of(pod);
        (
            !pod.node.is_empty(),
            pod.phase_rank,
            pod.readiness.is_ready,
            pod.readiness.ready_since().map(Reverse),
            Reverse(pod.restarts),
            Reverse(pod.created),
        )
    });
    chosen.truncate(count);
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(phase: &str, second: i64) -> Arc<Pod> {
        let at = Timestamp::from_second(second).expect("in range").to_string();
        let value = json!({"status": {"phase": phase, "containerStatuses": [{"name": "c", "ready": false,
            "restartCount": 0, "image": "", "imageID": "", "state": {"terminated": {"exitCode": 1, "finishedAt": at}}}]}});
        Arc::new(serde_json::from_value(value).expect("a pod"))
    }

    #[test]
    fn the_pod_failure_backoff_doubles_until_a_success() {
        let at = |second| Timestamp::from_second(second).expect("in range");
        let failed = |all: &[i64]| Finished {
            failed: all.iter().map(|second| pod("Failed", *second)).collect(),
            succeeded: vec![],
        };
        let record = FailureRecord::default().with(&failed(&[100]));
        assert_eq!(record.remaining(at(104)), Duration::from_secs(6));
        let record = record.with(&failed(&[110, 120]));
        assert_eq!(record.remaining(at(120)), Duration::from_secs(40));
        let success = Finished { succeeded: vec![pod("Succeeded", 130)], failed: vec![pod("Failed", 125)] };
        assert_eq!(record.with(&success).remaining(at(130)), Duration::ZERO);
    }
}
