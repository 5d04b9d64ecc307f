//! Plans a graceful node shutdown: the order in which pods stop, their grace periods, and which of them stay on the node. It does no I/O.
//!
//! Upstream: `pkg/kubelet/nodeshutdown/nodeshutdown_manager.go`, which, unlike this module, marks every pod as Failed (ADR 0075).

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use node_core::config::{KubeletConfig, PriorityGracePeriod};
use node_core::spec;

/// The priority from which a pod counts as critical. It is the value of `system-cluster-critical`, which is lower than that of
/// `system-node-critical`.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;
/// The extra time that each group of pods gets during a node shutdown after its grace period. It is for killing the containers that still
/// run and for unmounting volumes.
pub(super) const UNMOUNT_TIME: Duration = Duration::from_secs(10);
/// The time that a graceful node shutdown allows for its work before it stops the first group of pods and after it has stopped the last.
const OTHER_STEPS: Duration = Duration::from_secs(15);

/// The plan for a graceful node shutdown: groups of pods by priority, each with its grace period, the lowest priority first. There is at
/// least one group.
#[derive(Debug, Clone)]
pub(crate) struct Plan(Vec<PriorityGracePeriod>);

impl Plan {
    /// Returns the shutdown plan for this configuration, or `None` if graceful shutdown is turned off.
    pub(crate) fn of(config: &KubeletConfig) -> Option<Plan> {
        let mut groups = config.shutdown_grace_period_by_pod_priority.clone();
        let total = config.shutdown_grace_period;
        if groups.is_empty() && !total.is_zero() {
            let critical = config.shutdown_grace_period_critical_pods.min(total);
            let both = [(0, total - critical), (CRITICAL_PRIORITY, critical)];
            groups.extend(both.map(|(priority, period)| PriorityGracePeriod { priority, period }));
        }
        groups.sort_by_key(|group| group.priority);
        (!groups.is_empty()).then_some(Plan(groups))
    }

    /// Returns the grace period of each group of pods that the node shutdown stops together, lowest priority first.
    pub(super) fn periods(&self) -> impl Iterator<Item = Duration> {
        self.0.iter().map(|group| group.period)
    }

    /// Returns the maximum time that the node's graceful shutdown takes.
    pub(super) fn timeout(&self) -> Duration {
        let groups = self.periods().map(|p| p.saturating_add(UNMOUNT_TIME));
        groups.fold(OTHER_STEPS, Duration::saturating_add)
    }

    /// Returns the index of a pod's shutdown group. That is the last group whose priority is at most the pod's, or the first group if there
    /// is no such group.
    pub(super) fn group(&self, pod: &Pod) -> usize {
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority);
        let priority = priority.unwrap_or_default();
        let reached = self.0.iter().rposition(|group| group.priority <= priority);
        reached.unwrap_or_default()
    }
}

/// Returns whether the pod starts again on this node after a reboot, instead of being marked Failed at shutdown. A pod does not start again
/// if it is being deleted, if its `restartPolicy` is `Never`, or if a controller can replace it on another node. With `keeps_replicas`, the
/// last reason does not apply.
pub(super) fn stays(pod: &Pod, keeps_replicas: bool) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let controller = owners.find(|owner| owner.controller == Some(true));
    let is_movable = controller.is_some_and(|c| !matches!(c.kind.as_str(), "DaemonSet" | "Node"));
    pod.metadata.deletion_timestamp.is_none() && spec::restart_policy(pod) != "Never" && (keeps_replicas || !is_movable)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(metadata: &Value, mut spec: Value) -> Pod {
        spec["containers"] = json!([]);
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod")
    }

    fn plan(total: u64, critical: u64, by_priority: &[(i32, u64)]) -> Option<Plan> {
        let by_priority = by_priority.iter().map(|&(priority, seconds)| {
            let period = Duration::from_secs(seconds);
            PriorityGracePeriod { priority, period }
        });
        Plan::of(&KubeletConfig {
            shutdown_grace_period: Duration::from_secs(total),
            shutdown_grace_period_critical_pods: Duration::from_secs(critical),
            shutdown_grace_period_by_pod_priority: by_priority.collect(),
            ..KubeletConfig::default()
        })
    }

    fn seconds_for(plan: &Plan, priority: i32) -> u64 {
        let group = plan.group(&pod(&json!({}), json!({"priority": priority})));
        plan.periods().nth(group).expect("a group").as_secs()
    }

    #[test]
    fn critical_pods_get_the_last_part_of_the_shutdown_grace_period() {
        let plan = plan(90, 30, &[]).expect("a plan");
        let priorities = [-5, 0, CRITICAL_PRIORITY - 1, CRITICAL_PRIORITY, i32::MAX];
        let seconds = priorities.map(|priority| seconds_for(&plan, priority));
        assert_eq!(seconds, [60, 60, 60, 30, 30]);
        assert_eq!(plan.timeout().as_secs(), 125);
    }

    #[test]
    fn grace_periods_by_pod_priority_override_the_regular_and_critical_shutdown_periods() {
        let plan = plan(90, 30, &[(1000, 3), (10, 1), (100, 2)]).expect("a plan");
        let seconds = [0, 10, 99, 100, 1000, 5000].map(|priority| seconds_for(&plan, priority));
        assert_eq!(seconds, [1, 1, 1, 2, 3, 3]);
    }

    #[test]
    fn zero_grace_period_disables_graceful_shutdown() {
        assert!(plan(0, 30, &[]).is_none());
    }

    #[test]
    fn pod_restarts_after_a_reboot_unless_it_is_replaceable_deleted_or_has_restart_policy_never() {
        // The controller, the restart policy, and whether it stays on any node and on the last master.
        let cases = [
            (None, "Always", [true, true]),
            (None, "OnFailure", [true, true]),
            (None, "Never", [false, false]),
            (Some("DaemonSet"), "Always", [true, true]),
            (Some("Node"), "Always", [true, true]),
            (Some("ReplicaSet"), "Always", [false, true]),
            (Some("StatefulSet"), "Always", [false, true]),
            (Some("Job"), "Never", [false, false]),
        ];
        for (kind, policy, expected) in cases {
            let owners = kind
                .map(|kind| json!([{"apiVersion": "v1", "kind": kind, "name": "n", "uid": "u", "controller": true}]));
            let metadata = json!({"ownerReferences": owners});
            let pod = pod(&metadata, json!({"restartPolicy": policy}));
            let found = [false, true].map(|last| stays(&pod, last));
            assert_eq!(found, expected, "{kind:?} {policy}");
        }
        let deleted = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        assert!(!stays(&pod(&deleted, json!({})), true));
    }
}
