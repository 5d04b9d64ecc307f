//! Plans which daemon pods to create and to delete, and computes the DaemonSet's status. It does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;

use super::placement::Placement;
use crate::support::history::REVISION_HASH;
use crate::support::{BURST_REPLICAS, Meta, is_available, is_ready, is_terminal, node_name, nonzero};

/// The annotation on a DaemonSet that counts how often its pod template has changed.
pub(super) const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
/// The label on a daemon set's pods with the set's template generation at the time they were created.
pub(super) const POD_TEMPLATE_GENERATION: &str = "pod-template-generation";

/// The DaemonSet's pods on one node, and whether that node should run one.
#[derive(Clone, Debug, Default)]
pub(super) struct NodePods {
    /// Whether the node should run a pod of the DaemonSet, may only keep an existing one, or must not run one. It is `None` if the node
    /// does not exist.
    pub(super) placement: Option<Placement>,
    pub(super) pods: Vec<Arc<Pod>>,
}

/// The pods to create and to delete in one reconciliation.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The names of the nodes on which a pod is to be created.
    pub(super) create: Vec<String>,
    pub(super) delete: Vec<Arc<Pod>>,
    /// The finished pods to delete, each with the name of its node. Failed pods are deleted with a backoff.
    pub(super) failed: Vec<(String, Arc<Pod>)>,
}

impl Plan {
    /// Limits the plan to at most `BURST_REPLICAS` pod creations and as many deletions. Later reconciliations do the rest.
    pub(super) fn limited(mut self) -> Self {
        self.create.truncate(BURST_REPLICAS);
        self.delete.truncate(BURST_REPLICAS);
        self
    }
}

/// Returns whether a daemon pod counts as present on its node. A pod that has finished and is being deleted does not, although a finalizer
/// may keep it.
pub(super) fn counts(pod: &Pod) -> bool {
    !(is_terminal(pod) && pod.is_deleting())
}

fn has_hash(pod: &Pod, hash: &str) -> bool {
    pod.labels().get(REVISION_HASH).is_some_and(|label| label == hash)
}

/// Returns whether the pod has the current template's hash or generation. The generation of a pod that is older than the set belongs to
/// a predecessor.
///
/// Upstream: `IsPodUpdated`.
pub(super) fn is_updated(set: &DaemonSet, pod: &Pod, hash: &str) -> bool {
    let generation = pod.labels().get(POD_TEMPLATE_GENERATION).filter(|_| pod.created() >= set.created());
    has_hash(pod, hash) || generation.is_some_and(|label| set.annotation(TEMPLATE_GENERATION) == Some(label.as_str()))
}

pub(super) fn min_ready_seconds(set: &DaemonSet) -> i32 {
    set.spec.min_ready_seconds.unwrap_or(0)
}

/// Plans which pods to create and to delete on each node.
///
/// Upstream: `podsShouldBeOnNode`.
pub(super) fn plan(set: &DaemonSet, by_node: &BTreeMap<String, NodePods>, hash: &str, now: Timestamp) -> Plan {
    let surge = super::update::allows_surge(set);
    let available = |pod: &Pod| is_available(pod, min_ready_seconds(set), now);
    let mut plan = Plan::default();
    for (node, NodePods { placement, pods }) in by_node {
        // With a surge, a new pod may start beside one that is terminating.
        let is_free = pods.iter().all(|pod| surge && pod.is_deleting());
        match placement {
            Some(Placement::Run) if is_free => plan.create.push(node.clone()),
            Some(Placement::Run | Placement::Keep) => {
                let present = pods.iter().filter(|pod| !pod.is_deleting());
                let (ended, mut running): (Vec<_>, Vec<_>) = present.partition(|pod| is_terminal(pod));
                plan.failed.extend(ended.into_iter().map(|pod| (node.clone(), pod.clone())));
                running.sort_by(|a, b| preference(a, b));
                let surplus = if surge {
                    surplus_while_surging(running, hash, available)
                } else {
                    running.into_iter().skip(1).collect()
                };
                plan.delete.extend(surplus.into_iter().cloned());
            }
            // Those already placed on a node that is gone are the pod garbage collector's.
            None => plan.delete.extend(pods.iter().filter(|p| !p.is_deleting() && node_name(p).is_empty()).cloned()),
            Some(Placement::Avoid) => plan.delete.extend(pods.iter().filter(|p| !p.is_deleting()).cloned()),
        }
    }
    plan.limited()
}

/// Returns which of a DaemonSet's `running` pods on one node to delete during a rolling update with `maxSurge`. Pods whose template hash is
/// `hash` are up to date, and the others are outdated.
///
/// Only the oldest pod of each group is kept. The outdated one is deleted too once the up-to-date one is available. It is also deleted if
/// it is not ready and an up-to-date pod exists, because it may hold a host port that this pod is waiting for.
fn surplus_while_surging<'a>(
    running: Vec<&'a Arc<Pod>>,
    hash: &str,
    available: impl Fn(&Pod) -> bool,
) -> Vec<&'a Arc<Pod>> {
    let (new, old): (Vec<_>, Vec<_>) = running.into_iter().partition(|pod| has_hash(pod, hash));
    let oldest = new.first().zip(old.first());
    let is_replaced = oldest.is_some_and(|(new, old)| !is_ready(old) || available(new));
    let old = old.into_iter().skip(usize::from(!is_replaced));
    new.into_iter().skip(1).chain(old).collect()
}

/// Orders pods by which to keep: scheduled pods before unscheduled ones, then older before newer.
fn preference(a: &Pod, b: &Pod) -> std::cmp::Ordering {
    let placed = |pod: &Pod| !node_name(pod).is_empty();
    placed(b).cmp(&placed(a)).then_with(|| a.created().cmp(&b.created())).then_with(|| a.name().cmp(b.name()))
}

pub(super) fn status(
    set: &DaemonSet,
    by_node: &BTreeMap<String, NodePods>,
    hash: &str,
    now: Timestamp,
) -> DaemonSetStatus {
    let current = set.status.clone().unwrap_or_default();
    let mut status = DaemonSetStatus {
        observed_generation: Some(set.generation()),
        collision_count: current.collision_count,
        conditions: current.conditions,
        ..DaemonSetStatus::default()
    };
    let (mut available, mut updated) = (0, 0);
    for NodePods { placement, pods } in by_node.values() {
        match placement {
            Some(Placement::Run) => {
                status.desired_number_scheduled += 1;
                // All numbers are about one pod, so a surge pod counts as updated only after the old pod is gone.
                let Some(pod) = pods.iter().min_by(|a, b| preference(a, b)) else {
                    continue;
                };
                status.current_number_scheduled += 1;
                status.number_ready += i32::from(is_ready(pod));
                available += i32::from(is_available(pod, min_ready_seconds(set), now));
                updated += i32::from(is_updated(set, pod, hash));
            }
            Some(_) if !pods.is_empty() => status.number_misscheduled += 1,
            _ => {}
        }
    }
    status.number_available = nonzero(available);
    status.number_unavailable = nonzero(status.desired_number_scheduled - available);
    status.updated_number_scheduled = nonzero(updated);
    status
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use serde_json::json;

    /// Builds a test pod from a text of the form `NAME:HASH:STATE`, where the state is `ready`, `unready`, `failed` or `deleting`.
    pub(in super::super) fn pod(text: &str) -> Arc<Pod> {
        let parts: Vec<&str> = text.split(':').collect();
        let mut value = json!({
            "metadata": {"name": parts[0], "uid": parts[0], "labels": {REVISION_HASH: parts[1]},
                "creationTimestamp": format!("2026-01-0{}T00:00:00Z", parts[0].len())},
            "spec": {"nodeName": "n", "containers": []},
            "status": {"phase": if parts[2] == "failed" { "Failed" } else { "Running" }, "conditions": [
                {"type": "Ready", "status": if parts[2] == "ready" { "True" } else { "False" }}]},
        });
        if parts[2] == "deleting" {
            value["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        Arc::new(serde_json::from_value(value).expect("a pod"))
    }

    pub(in super::super) fn nodes(all: &[(&str, Placement, &[&str])]) -> BTreeMap<String, NodePods> {
        let entry = |(name, placement, pods): &(&str, Placement, &[&str])| {
            let pods = pods.iter().map(|text| pod(text)).collect();
            ((*name).to_owned(), NodePods { placement: Some(*placement), pods })
        };
        all.iter().map(entry).collect()
    }

    pub(in super::super) fn text(plan: &Plan) -> String {
        let names = |pods: &[Arc<Pod>]| pods.iter().map(|p| p.name().to_owned()).collect::<Vec<_>>().join(",");
        let failed: Vec<Arc<Pod>> = plan.failed.iter().map(|(_, pod)| pod.clone()).collect();
        format!("create {} delete {} failed {}", plan.create.join(","), names(&plan.delete), names(&failed))
    }

    #[test]
    fn every_eligible_node_gets_one_daemon_pod() {
        let by_node = nodes(&[
            ("avoided", Placement::Avoid, &["x:1:ready"]),
            ("crowded", Placement::Run, &["a:1:ready", "bb:1:ready"]),
            ("empty", Placement::Run, &[]),
            ("going", Placement::Run, &["g:1:deleting"]),
            ("kept", Placement::Keep, &["k:1:ready"]),
            ("unfit", Placement::Keep, &[]),
            ("broken", Placement::Run, &["f:1:failed"]),
        ]);
        assert_eq!(text(&plan(&set(0), &by_node, "1", Timestamp::UNIX_EPOCH)), "create empty delete x,bb failed f");
    }

    fn set(surge: i32) -> DaemonSet {
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge}});
        let set = json!({"metadata": {"annotations": {TEMPLATE_GENERATION: "7"}},
            "spec": {"selector": {}, "template": {}, "updateStrategy": strategy}});
        serde_json::from_value(set).expect("a daemon set")
    }

    #[test]
    fn max_surge_update_keeps_the_old_pod_only_while_it_is_ready_and_the_new_pod_is_not() {
        // The pods of one node, oldest first; the node if it gets a pod, and the pods that are deleted.
        let table: [(&[&str], &str, &str); 8] = [
            (&["a:1:ready"], "", ""),
            (&["a:1:unready"], "", ""),
            (&["a:1:deleting"], "n", ""),
            (&["a:1:ready", "bb:2:unready"], "", ""),
            (&["a:1:ready", "bb:2:ready"], "", "a"),
            (&["a:1:unready", "bb:2:unready"], "", "a"),
            (&["a:1:ready", "bb:1:ready"], "", "bb"),
            (&["a:1:ready", "bb:2:unready", "ccc:2:ready"], "", "ccc"),
        ];
        for (pods, create, delete) in table {
            let plan = plan(&set(1), &nodes(&[("n", Placement::Run, pods)]), "2", Timestamp::UNIX_EPOCH);
            assert_eq!(text(&plan), format!("create {create} delete {delete} failed "), "{pods:?}");
        }
    }

    #[test]
    fn daemon_set_status_counts_only_the_oldest_pod_of_each_node() {
        // The pods of one node, oldest first; whether it counts as scheduled, ready and updated.
        let table: [(&[&str], _); 5] = [
            (&["a:1:ready", "bb:2:unready"], (1, 1, None)),
            (&["a:1:ready", "bb:2:ready"], (1, 1, None)),
            (&["a:1:unready", "bb:2:ready"], (1, 0, None)),
            (&["a:2:ready"], (1, 1, Some(1))),
            (&["a:2:failed"], (1, 0, Some(1))),
        ];
        for (pods, expected) in table {
            let s = status(&set(1), &nodes(&[("n", Placement::Run, pods)]), "2", Timestamp::UNIX_EPOCH);
            let found = (s.current_number_scheduled, s.number_ready, s.updated_number_scheduled);
            assert_eq!(found, expected, "{pods:?}");
        }
    }

    #[test]
    fn adopted_pod_is_outdated_although_its_former_set_had_the_same_generation() {
        let metadata = json!({"annotations": {TEMPLATE_GENERATION: "1"}, "creationTimestamp": "2026-02-01T00:00:00Z"});
        let set: DaemonSet = serde_json::from_value(json!({"metadata": metadata})).expect("a daemon set");
        let mut adopted = Arc::unwrap_or_clone(pod("a:old:ready"));
        adopted.metadata.labels.get_or_insert_default().insert(POD_TEMPLATE_GENERATION.into(), "1".into());
        assert!(!is_updated(&set, &adopted, "new") && is_updated(&set, &adopted, "old"));
    }

    #[test]
    fn daemon_pod_with_the_current_template_generation_counts_as_updated() {
        for (generation, expected) in [("7", true), ("6", false)] {
            let mut pod = Arc::unwrap_or_clone(pod("a:1:ready"));
            let labels = pod.metadata.labels.get_or_insert_default();
            labels.insert(POD_TEMPLATE_GENERATION.into(), generation.into());
            assert_eq!(is_updated(&set(0), &pod, "2"), expected);
        }
    }

    #[test]
    fn a_daemon_pod_that_is_being_deleted_counts_as_present_until_it_has_terminated() {
        let mut pod = Arc::unwrap_or_clone(pod("a:1:deleting"));
        assert!(counts(&pod));
        pod.status.get_or_insert_default().phase = Some("Failed".into());
        assert!(!counts(&pod));
    }

    #[test]
    fn daemon_set_status_counts_the_desired_scheduled_ready_updated_and_misscheduled_nodes() {
        let set: DaemonSet = serde_json::from_value(json!({"metadata": {"generation": 2}})).expect("a daemon set");
        let by_node = nodes(&[
            ("a", Placement::Run, &["a:2:ready"]),
            ("b", Placement::Run, &["b:1:unready"]),
            ("c", Placement::Run, &[]),
            ("d", Placement::Avoid, &["d:1:ready"]),
        ]);
        let status = status(&set, &by_node, "2", Timestamp::UNIX_EPOCH);
        let numbers = (status.desired_number_scheduled, status.current_number_scheduled, status.number_ready);
        assert_eq!(numbers, (3, 2, 1));
        assert_eq!((status.number_misscheduled, status.updated_number_scheduled), (1, Some(1)));
        assert_eq!((status.number_available, status.number_unavailable), (Some(1), Some(2)));
    }
}
