//! Accessors and predicates for pods that several controllers share, and the order in which surplus pods are deleted.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use features::{Features, Gate};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::{Meta, PodSummary};
use crate::context::after;

pub(crate) fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or_default()
}

pub(crate) fn node_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|s| s.node_name.as_deref()).unwrap_or_default()
}

/// Returns whether the pod is scheduled to a node and has not finished.
pub(crate) fn is_placed(pod: &Pod) -> bool {
    !node_name(pod).is_empty() && !is_terminal(pod)
}

/// Returns whether the pod has succeeded or failed, so that its containers will not run again.
pub(crate) fn is_terminal(pod: &Pod) -> bool {
    corev1_helpers::is_pod_terminal(pod)
}

/// Returns whether the pod is neither finished nor being deleted.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && !pod.is_deleting()
}

/// Returns whether the pod is being deleted but has not finished.
pub(crate) fn is_terminating(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.is_deleting()
}

pub(crate) fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|c| c.type_ == kind)
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|c| c.status == "True")
}

/// The state of a pod's `Ready` condition: whether it is true, and when it last changed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Readiness {
    pub is_ready: bool,
    pub changed: Option<Timestamp>,
}

impl Readiness {
    pub(crate) fn of(pod: &Pod) -> Self {
        let changed = condition(pod, "Ready").and_then(|c| c.last_transition_time.as_ref());
        Self { is_ready: is_ready(pod), changed: changed.map(|time| time.0) }
    }

    pub(crate) fn ready_since(self) -> Option<Timestamp> {
        self.changed.filter(|_| self.is_ready)
    }

    /// Returns whether the pod has been ready for at least `min_ready_seconds`.
    pub(crate) fn is_available(self, min_ready_seconds: i32, now: Timestamp) -> bool {
        self.is_ready && (min_ready_seconds == 0 || self.available_in(min_ready_seconds, now) == Some(Duration::ZERO))
    }

    /// Returns how much longer a ready pod must stay ready before it counts as available.
    fn available_in(self, min_ready_seconds: i32, now: Timestamp) -> Option<Duration> {
        let at = after(self.ready_since()?, SignedDuration::from_secs(min_ready_seconds.into()));
        Some(crate::context::until(now, at))
    }
}

impl From<&Arc<Pod>> for Readiness {
    fn from(pod: &Arc<Pod>) -> Self {
        Self::of(pod)
    }
}

pub(crate) fn is_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> bool {
    Readiness::of(pod).is_available(min_ready_seconds, now)
}

/// Returns the time until the next of `pods` becomes available because it has been ready for `min_ready_seconds`. Returns `None` if no pod
/// is waiting for that.
pub(crate) fn next_availability(
    pods: impl IntoIterator<Item = impl Into<Readiness>>,
    min_ready_seconds: i32,
    now: Timestamp,
) -> Option<Duration> {
    if min_ready_seconds == 0 {
        return None;
    }
    pods.into_iter().filter_map(|pod| pod.into().available_in(min_ready_seconds, now)).filter(|d| !d.is_zero()).min()
}

/// Builds a pod from a template, with `owner` as its owner reference. The caller must set the pod's name.
pub(crate) fn pod_from_template(template: &PodTemplateSpec, namespace: &str, owner: OwnerReference) -> Pod {
    let metadata = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            labels: metadata.labels,
            annotations: metadata.annotations,
            finalizers: metadata.finalizers,
            namespace: Some(namespace.into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// Selects the `count` pods that are best deleted on a scale-down, such as unscheduled or unready pods before ready ones. `related` are all
/// pods that serve the same purpose as `pods`. Among otherwise equal pods, one that shares its node with more `related` pods is deleted
/// first.
pub(crate) fn pods_to_delete(
    pods: &[Arc<PodSummary>],
    related: &[Arc<PodSummary>],
    count: usize,
    now: Timestamp,
    features: Features,
) -> Vec<Arc<PodSummary>> {
    let mut chosen = pods.to_vec();
    if count < pods.len() {
        let mut on_node: HashMap<&str, usize> = HashMap::new();
        for pod in related.iter().filter(|p| p.is_active()) {
            *on_node.entry(&pod.node).or_default() += 1;
        }
        let rank = |pod: &PodSummary| on_node.get(&*pod.node).copied().unwrap_or(0);
        chosen.sort_by(|a, b| {
            let key = |pod: &PodSummary| deletion_key(pod, rank(pod), now, features);
            key(a).cmp(&key(b)).then_with(|| a.uid().cmp(b.uid()))
        });
    }
    chosen.truncate(count);
    chosen
}

/// Returns the sort key that orders pods for deletion. Pods with a lower key are deleted earlier.
///
/// Upstream (`ActivePodsWithRanks`) lets the uid decide between pods that became ready at similar times. That is not a total order, and
/// Rust's sort may panic without one. Here the caller compares the uids, which are random, only if two keys are equal.
fn deletion_key(pod: &PodSummary, rank: usize, now: Timestamp, features: Features) -> impl Ord + use<> {
    let ready_since = pod.readiness.ready_since();
    (
        !pod.node.is_empty(),
        pod.phase_rank,
        pod.readiness.is_ready,
        features.enabled(Gate::PodDeletionCost).then_some(pod.deletion_cost),
        Reverse(rank),
        ready_since.map(|since| logarithmic_age(since, now)),
        Reverse(pod.restarts),
        logarithmic_age(pod.created, now),
    )
}

/// Returns the base-2 logarithm of the time from `since` to `now`, rounded down. Pods of about the same age then rank equally, which
/// spreads out the choice among them.
fn logarithmic_age(since: Timestamp, now: Timestamp) -> i64 {
    match now.duration_since(since).as_nanos() {
        nanoseconds if nanoseconds > 0 => i64::from(nanoseconds.ilog2()),
        _ => -1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::pod_summary::DELETION_COST;
    use serde_json::json;

    fn pod(name: &str, node: &str, phase: &str, ready: bool, cost: i32) -> Arc<Pod> {
        let ready = if ready { "True" } else { "False" };
        let value = json!({
            "metadata": {"name": name, "uid": name, "annotations": {DELETION_COST: cost.to_string()}},
            "spec": {"nodeName": node, "containers": []},
            "status": {"phase": phase, "conditions": [
                {"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"}]},
        });
        Arc::new(serde_json::from_value(value).expect("a pod"))
    }

    #[test]
    fn scale_down_deletes_unscheduled_pending_and_unready_pods_before_ready_ones() {
        let now = "2026-01-01T01:00:00Z".parse().expect("a time");
        let pods = [
            pod("crowded", "n1", "Running", true, 0),
            pod("alone", "n2", "Running", true, 0),
            pod("cheap", "n2", "Running", true, -5),
            pod("unready", "n3", "Running", false, 9),
            pod("pending", "n3", "Pending", false, 9),
            pod("unassigned", "", "Pending", false, 9),
        ];
        let related = [pods[0].clone(), pod("other", "n1", "Running", true, 0), pods[1].clone()];
        let (pods, related) = (pods.map(|p| PodSummary::of(&p)), related.map(|p| PodSummary::of(&p)));
        let names = |features| -> Vec<String> {
            pods_to_delete(&pods, &related, 5, now, features).iter().map(|p| p.name().to_owned()).collect()
        };
        assert_eq!(names(Features::NEWEST), ["unassigned", "pending", "unready", "cheap", "crowded"]);
        let without_cost = Features::NEWEST.with(Gate::PodDeletionCost, false);
        assert_eq!(names(without_cost)[3], "crowded");
    }

    #[test]
    fn a_pod_is_available_once_it_has_been_ready_for_min_ready_seconds() {
        let pod = pod("a", "n", "Running", true, 0);
        let at = |text: &str| text.parse::<Timestamp>().expect("a time");
        assert!(is_available(&pod, 0, at("2026-01-01T00:00:00Z")));
        assert!(!is_available(&pod, 10, at("2026-01-01T00:00:09Z")));
        assert!(is_available(&pod, 10, at("2026-01-01T00:00:10Z")));
        let wait = next_availability([&pod], 10, at("2026-01-01T00:00:04Z"));
        assert_eq!(wait, Some(Duration::from_secs(6)));
    }

    #[test]
    fn the_deletion_order_of_pods_of_similar_age_is_a_total_order() {
        let now = "2026-01-01T01:00:00Z".parse().expect("a time");
        let similar = |at: usize| {
            let value = json!({"metadata": {"uid": (at * 37 % 101).to_string()}, "status": {
                "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": format!("2026-01-01T00:00:0{}Z", at % 3)}],
                "containerStatuses": [{"name": "c", "ready": true, "image": "", "imageID": "", "restartCount": at % 4}]}});
            PodSummary::of(&serde_json::from_value(value).expect("a pod"))
        };
        let mut pods: Vec<_> = (0..100).map(similar).collect();
        let chosen = pods_to_delete(&pods, &[], 25, now, Features::NEWEST);
        assert!(chosen.iter().all(|pod| pod.restarts.0 == 3));
        pods.reverse();
        assert_eq!(pods_to_delete(&pods, &[], 25, now, Features::NEWEST), chosen);
    }
}
