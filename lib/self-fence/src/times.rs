//! When a node stops and kills a pod, and when the masters replace it.
//!
//! The node counts from its last contact with a master. The masters count from the taint, but from no earlier than [`READ_MARGIN`] after the
//! last renewal of the node's Lease. Within that margin the pod is killed, or else the machine resets.

use std::time::Duration;

use corev1_helpers::toleration_seconds;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use k8s_openapi::jiff::Timestamp;

use crate::promise::{UNREACHABLE, evicting_taint, has_promise};

/// The least time without a master after which a node stops a pod. It is the duration of the node's Lease, so that a short outage of the
/// masters stops nothing.
const MIN_DELAY: Duration = Duration::from_secs(40);
/// How long a pod may outlast its grace period. A kubelet adds two seconds to that after a hook.
const KILL_DELAY: Duration = Duration::from_secs(3);
/// How long after its last feeding the kernel's watchdog resets the machine.
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(7);
/// How much older than a renewal a contact counts if it only read the Node. A read does not restart the node's grace period, so the Node may
/// be marked unreachable a moment later.
pub const READ_MARGIN: Duration = Duration::from_secs(20);

// A node whose contact was only a read has killed its overdue pods, or has reset, before the masters replace them.
const _: () = assert!(KILL_DELAY.as_secs() + WATCHDOG_TIMEOUT.as_secs() < READ_MARGIN.as_secs());
// Such a contact alone never makes a pod due.
const _: () = assert!(READ_MARGIN.as_secs() < MIN_DELAY.as_secs());

fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

fn grace_period(pod: &Pod) -> Duration {
    seconds(pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds).unwrap_or(30))
}

/// Returns how long the pod tolerates an unreachable node, or `None` if it does so for ever.
fn tolerates_for(pod: &Pod) -> Option<Duration> {
    let unreachable = Taint { key: UNREACHABLE.into(), effect: "NoExecute".into(), ..Taint::default() };
    toleration_seconds(pod, &unreachable).map(seconds)
}

/// Returns the time without a contact after which the agent stops the pod, or `None` if the pod keeps running.
pub fn stop_after(pod: &Pod) -> Option<Duration> {
    tolerates_for(pod).map(|tolerated| tolerated.max(MIN_DELAY))
}

/// Returns the time without a contact after which the pod is overdue, and is killed.
pub fn kill_after(pod: &Pod) -> Option<Duration> {
    stop_after(pod).map(|stop| stop.saturating_add(grace_period(pod)).saturating_add(KILL_DELAY))
}

/// Returns whether the node has reported that it knows the spec of this terminating pod. If not, it may act on longer tolerations.
fn is_spec_observed(pod: &Pod) -> bool {
    let observed = pod.status.as_ref().and_then(|status| status.observed_generation);
    // A node that runs the pod knows its first generation, and the deletion has added one.
    pod.metadata.generation.unwrap_or(1) - 1 <= observed.unwrap_or(0).max(1)
}

/// Returns the time from which the masters may replace a terminating pod of an unreachable node, or `None` if they must wait for the node.
///
/// The node may have `renewed` its Lease after the taint, which only a new status removes.
pub fn replace_at(pod: &Pod, node: &Node, renewed: Option<Timestamp>) -> Option<Timestamp> {
    let after = |time: Timestamp, duration: Duration| time.checked_add(duration).unwrap_or(Timestamp::MAX);
    let taint = evicting_taint(node).filter(|_| has_promise(node) && is_spec_observed(pod))?;
    let tainted = taint.time_added.as_ref()?.0;
    let since = renewed.map_or(tainted, |at| after(at, READ_MARGIN).max(tainted));
    let created = pod.metadata.creation_timestamp.as_ref().map_or(since, |time| time.0);
    let begun = after(since.max(created), tolerates_for(pod)?).max(after(since, MIN_DELAY));
    // The node may or may not have heard of the deletion's own grace period.
    let of_deletion = seconds(pod.metadata.deletion_grace_period_seconds.unwrap_or(0));
    Some(after(begun, grace_period(pod).max(of_deletion)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::ANNOTATION;

    fn pod(tolerations: &Value) -> Pod {
        serde_json::from_value(json!({"spec": {"containers": [], "tolerations": tolerations}})).expect("a pod")
    }

    fn lost_node(promise: &str) -> Node {
        let node = json!({"metadata": {"annotations": {ANNOTATION: promise}}, "spec": {"taints": [
            {"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": "2026-01-01T00:59:00Z"}]}});
        serde_json::from_value(node).expect("a node")
    }

    #[test]
    fn pod_is_stopped_after_its_toleration_and_killed_after_its_grace_period() {
        let usual = json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
        let forever = json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute"});
        for (tolerations, expected) in [
            (json!([]), Some((40, 73))),
            (json!([usual]), Some((300, 333))),
            (json!([forever]), None),
            (json!([forever, usual]), None),
            (json!([{"operator": "Exists"}]), None),
            (json!([{"key": UNREACHABLE}]), None),
            (json!([{"key": UNREACHABLE, "value": "x"}]), Some((40, 73))),
            (json!([{"operator": "Exists", "effect": "NoSchedule"}]), Some((40, 73))),
            (json!([{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": -1}]), Some((40, 73))),
        ] {
            let pod = pod(&tolerations);
            let found = stop_after(&pod).zip(kill_after(&pod));
            assert_eq!(found.map(|(stop, kill)| (stop.as_secs(), kill.as_secs())), expected, "{tolerations}");
        }
    }

    #[test]
    fn pod_is_replaced_after_its_toleration_and_grace_period() {
        let check = |promise: &str, seconds: i64, grace: i64, expected: Option<&str>| {
            let toleration = json!({"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": seconds});
            let pod = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 5},
                "spec": {"containers": [], "terminationGracePeriodSeconds": grace, "tolerations": [toleration]}});
            let found = replace_at(&serde_json::from_value(pod).expect("a pod"), &lost_node(promise), None);
            assert_eq!(found.map(|at| at.to_string()).as_deref(), expected);
        };
        check("true", 300, 10, Some("2026-01-01T01:04:10Z"));
        check("true", 0, 10, Some("2026-01-01T00:59:50Z"));
        check("true", 0, 1, Some("2026-01-01T00:59:45Z"));
        check("true", i64::MAX, i64::MAX, Some(&Timestamp::MAX.to_string()));
        check("false", 0, 10, None);
    }

    #[test]
    fn pod_is_not_replaced_if_its_node_has_missed_an_edit() {
        for (generation, observed, expected) in [(2, 0, true), (2, 1, true), (3, 2, true), (3, 1, false), (3, 0, false)]
        {
            let pod = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z", "generation": generation},
                "spec": {"containers": []}, "status": {"observedGeneration": observed}});
            let found = replace_at(&serde_json::from_value(pod).expect("a pod"), &lost_node("true"), None);
            assert_eq!(found.is_some(), expected, "{generation} {observed}");
        }
    }
}
