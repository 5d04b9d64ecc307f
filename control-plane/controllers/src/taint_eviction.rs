//! The taint eviction controller: deletes pods from nodes with NoExecute taints that they do not tolerate, or no longer tolerate.
//!
//! A pod's eviction timer starts when the controller first sees the pod on a node with such a taint. The deadline does not change when one
//! taint replaces another. A new leader counts from the taint's `timeAdded`, whereas upstream restarts the timer. If a deadline passed
//! while the whole cluster was off, the eviction is postponed until the nodes have had time to boot.
//!
//! Upstream: `pkg/controller/tainteviction`.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::{Change, Client, DeleteOptions, EventType, Informer, ObjectKey, Patch, is_not_found};
use corev1_helpers::toleration_seconds;
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Controller, Queue, after, until};
use crate::error::Outcome;
use crate::node_lifecycle::{BY_NODE, pods_by_node};
use crate::support::{Meta, condition, node_name, taints};

/// The time allowed for a change of leader. For this long after it starts, the controller counts `tolerationSeconds` from the taint's
/// `timeAdded`, so that the previous leader's eviction timers continue. A deadline that passed more than this long before the start is
/// treated as missed during an outage.
const HANDOVER: SignedDuration = SignedDuration::from_secs(30);

/// The UID and eviction deadline of each pod, by key.
type Deadlines = Arc<Mutex<HashMap<ObjectKey, (String, Timestamp)>>>;

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let pods = pods_by_node(context);
    let nodes = context.informer::<Node>();
    let keys = queue.clone();
    let placed = nodes.clone();
    let deadlines = Deadlines::default();
    let pending = deadlines.clone();
    pods.on_change(move |change| {
        let Change::Applied { new, .. } = change else {
            pending.lock().remove(&ObjectKey::of(change.object().as_ref()));
            return;
        };
        let node = placed.get(&ObjectKey::new("", node_name(new)));
        if node.is_some_and(|node| no_execute(&node).next().is_some()) {
            keys.add(ObjectKey::of(new.as_ref()));
        }
    });
    let (keys, on_node) = (queue.clone(), pods.clone());
    nodes.on_change(move |change| {
        let Change::Applied { old, new } = change else {
            return;
        };
        if !no_execute(new).eq(old.iter().flat_map(|old| no_execute(old))) {
            on_node.by_index(BY_NODE, new.name()).iter().for_each(|pod| keys.add(ObjectKey::of(pod.as_ref())));
        }
    });
    Arc::new(TaintEviction {
        started: context.now(),
        context: context.clone(),
        queue: queue.clone(),
        pods,
        nodes,
        deadlines,
    })
}

fn no_execute(node: &Node) -> impl Iterator<Item = &Taint> {
    taints(node).iter().filter(|taint| taint.effect == "NoExecute")
}

/// Returns whether the pod is being deleted and is marked with `DisruptionTarget`. A pod that was deleted for another reason must still get
/// that mark, because a Job's failure policy may depend on it.
fn is_evicted(pod: &Pod) -> bool {
    pod.is_deleting() && condition(pod, "DisruptionTarget").is_some_and(|c| c.status == "True")
}

/// Returns a pod's eviction deadline `at`, or a later one if `at` passed during an outage, which means well before this leader `started`.
/// The later deadline is five minutes after the leader's start, so that the nodes have time to come back. If the pod's `toleration` is
/// shorter than that, it is counted again from the leader's start instead, as upstream does.
fn after_outage(at: Timestamp, started: Timestamp, toleration: SignedDuration) -> Timestamp {
    if at < started - HANDOVER { started + toleration.min(SignedDuration::from_mins(5)) } else { at }
}

struct TaintEviction {
    started: Timestamp,
    context: Context,
    queue: Queue,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    deadlines: Deadlines,
}

#[dyn_async]
impl Controller for TaintEviction {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let known = self.deadlines.lock().remove(key);
        let Some(pod) = self.pods.get(key).filter(|pod| !is_evicted(pod)) else {
            return Ok(());
        };
        let Some(node) = self.nodes.get(&ObjectKey::new("", node_name(&pod))) else {
            return Ok(());
        };
        let known = known.filter(|(uid, _)| uid == pod.uid()).map(|(_, at)| at);
        let now = self.context.now();
        let Some(at) = deadline(&pod, &node, known, self.started, now) else {
            if known.is_some() {
                let message = format!("Cancelling deletion of Pod {key}");
                let recorder = &self.context.recorder;
                recorder.record(&pod, EventType::Normal, "TaintManagerEviction", message);
            }
            return Ok(());
        };
        self.deadlines.lock().insert(key.clone(), (pod.uid().to_owned(), at));
        if at > now {
            self.queue.add_after(key.clone(), until(now, at));
            return Ok(());
        }
        self.evict(key, &pod, now).await
    }
}

impl TaintEviction {
    async fn evict(&self, key: &ObjectKey, pod: &Arc<Pod>, now: Timestamp) -> Outcome {
        let message = format!("Marking for deletion Pod {key}");
        self.context.recorder.record(pod, EventType::Normal, "TaintManagerEviction", message);
        let reason = ("DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint");
        delete_disrupted(&self.context.client, pod, reason, now).await
    }
}

/// Records the reason for the disruption in the pod's status, and deletes the pod.
pub(crate) async fn delete_disrupted(client: &Client, pod: &Pod, reason: (&str, &str), now: Timestamp) -> Outcome {
    let (namespace, name) = (Some(pod.namespace()), pod.name());
    let patch = Patch::Strategic(disruption_target(pod, reason, now));
    match client.send_patch::<Pod>(namespace, name, "status", &patch).await {
        Err(status) if is_not_found(&status) => return Ok(()),
        result => result?,
    };
    let options = DeleteOptions { uid: pod.metadata.uid.clone(), ..DeleteOptions::default() };
    match client.delete::<Pod>(namespace, name, &options).await {
        Err(status) if !is_not_found(&status) => Err(status.into()),
        _ => Ok(()),
    }
}

/// Returns a status patch that sets the pod's `DisruptionTarget` condition, which says why the pod is about to be deleted.
pub(crate) fn disruption_target(pod: &Pod, (reason, message): (&str, &str), now: Timestamp) -> serde_json::Value {
    json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [{"type": "DisruptionTarget", "status": "True",
        "observedGeneration": pod.metadata.generation, "reason": reason, "message": message, "lastTransitionTime": Time(now)}]}})
}

/// Returns the pod's eviction deadline, or `None` if it may stay. `known` is the previously computed deadline, and `started` is this
/// leader's start time.
///
/// Upstream: `processPodOnNode`.
fn deadline(pod: &Pod, node: &Node, known: Option<Timestamp>, started: Timestamp, now: Timestamp) -> Option<Timestamp> {
    let limits = || no_execute(node).filter_map(|taint| Some((taint, toleration_seconds(pod, taint)?)));
    let shortest = limits().map(|(_, seconds)| seconds).min()?;
    if shortest == 0 {
        return Some(now);
    }
    if known.is_some() {
        return known;
    }
    let scheduled = condition(pod, "PodScheduled").and_then(|c| c.last_transition_time.as_ref());
    let scheduled = scheduled.map_or(pod.created(), |time| time.0);
    let deadlines = limits().map(|(taint, seconds)| {
        let added = taint.time_added.as_ref().filter(|_| now < started + HANDOVER);
        let since = added.map(|added| added.0.max(scheduled)).filter(|since| *since < started);
        let toleration = SignedDuration::from_secs(seconds);
        after_outage(after(since.unwrap_or(now), toleration), started, toleration)
    });
    deadlines.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_deadlines_missed_during_an_outage_are_postponed_so_nodes_can_boot() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let found = [(0, 600), (0, 20), (990, 600), (1100, 600)]
            .map(|(due, seconds)| (at(due), SignedDuration::from_secs(seconds)))
            .map(|(due, toleration)| after_outage(due, at(1000), toleration));
        assert_eq!(found, [1300, 1020, 990, 1100].map(at));
    }

    const NOW: i64 = 10_000;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    /// Returns a test pod's eviction deadline, in seconds from now. `taints` has the key and age in seconds of each `NoExecute` taint, and
    /// `tolerations` has the key and `tolerationSeconds` of each toleration. `known` is a deadline computed earlier and `started` is the
    /// start time of the leader, both in seconds from now.
    fn check(
        taints: &[(&str, Option<i64>)],
        tolerations: &[(&str, Option<i64>)],
        known: Option<i64>,
        started: i64,
    ) -> Option<i64> {
        let taints = taints.iter().map(
            |(key, age)| json!({"key": key, "effect": "NoExecute", "timeAdded": age.map(|age| Time(at(NOW - age)))}),
        );
        let taints: Vec<_> = taints.chain([json!({"key": "x", "effect": "NoSchedule"})]).collect();
        let tolerations = tolerations.iter();
        let tolerations: Vec<_> = tolerations
            .map(|(key, seconds)| json!({"key": key, "operator": "Exists", "tolerationSeconds": seconds}))
            .collect();
        let node = serde_json::from_value(json!({"spec": {"taints": taints}})).expect("a node");
        let pod = json!({"spec": {"containers": [], "tolerations": tolerations},
            "status": {"conditions": [{"type": "PodScheduled", "status": "True", "lastTransitionTime": Time(at(NOW - 100))}]}});
        let pod = serde_json::from_value(pod).expect("a pod");
        let found = deadline(&pod, &node, known.map(|known| at(NOW + known)), at(NOW + started), at(NOW));
        found.map(|at| at.as_second() - NOW)
    }

    #[test]
    fn pod_is_evicted_after_the_seconds_of_the_first_toleration_that_matches_a_taint() {
        let check = |taints: &[&str], tolerations: &[_]| {
            check(&Vec::from_iter(taints.iter().map(|key| (*key, None))), tolerations, None, -1000)
        };
        assert_eq!(check(&[], &[]), None);
        assert_eq!(check(&["a"], &[]), Some(0));
        assert_eq!(check(&["a"], &[("a", None)]), None);
        assert_eq!(check(&["a"], &[("a", Some(8))]), Some(8));
        assert_eq!(check(&["a"], &[("a", Some(-1))]), Some(0));
        assert_eq!(check(&["a", "b"], &[("a", None)]), Some(0));
        assert_eq!(check(&["a", "b"], &[("a", None), ("b", Some(8))]), Some(8));
        assert_eq!(check(&["a", "b"], &[("a", Some(9)), ("b", Some(8))]), Some(8));
        assert_eq!(check(&["a"], &[("", None), ("a", Some(8))]), None);
        assert_eq!(check(&["a"], &[("a", Some(60)), ("a", Some(8))]), Some(60));
    }

    #[test]
    fn pod_keeps_its_taint_eviction_deadline_when_one_tolerated_taint_replaces_another() {
        let both = [("a", Some(40)), ("b", Some(40))];
        assert_eq!(check(&[("a", None)], &both, Some(5), -1000), Some(5));
        assert_eq!(check(&[("b", Some(0))], &both, Some(5), -1000), Some(5));
        assert_eq!(check(&[("c", None)], &both, Some(5), -1000), Some(0));
        assert_eq!(check(&[("a", None)], &[("a", None)], Some(5), -1000), None);
        assert_eq!(check(&[], &both, Some(5), -1000), None);
    }

    #[test]
    fn taint_eviction_timer_starts_at_the_taints_time_added_only_shortly_after_a_leader_change() {
        let check = |age, started| check(&[("a", Some(age))], &[("a", Some(300))], None, started);
        assert_eq!(check(60, -1), Some(240));
        assert_eq!(check(5000, -1), Some(200), "from when the pod came");
        assert_eq!(check(5000, -1000), Some(300));
        assert_eq!(check(-5000, -1), Some(300));
    }

    #[test]
    fn a_terminating_pod_counts_as_evicted_only_if_it_has_the_disruption_target_condition() {
        for (deleted, target, expected) in
            [(None, "True", false), (Some(Time(at(0))), "False", false), (Some(Time(at(0))), "True", true)]
        {
            let pod = json!({"metadata": {"deletionTimestamp": deleted},
                "status": {"conditions": [{"type": "DisruptionTarget", "status": target}]}});
            let pod = serde_json::from_value(pod).expect("a pod");
            assert_eq!(is_evicted(&pod), expected, "{deleted:?} {target}");
        }
    }
}
