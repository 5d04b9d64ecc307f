//! Self-fencing: when no master is reachable, the node terminates its pods before the cluster starts replacements for them.
//!
//! The cluster measures time from the last renewal of the node's Lease. It waits for the node grace period, then for as long as the pod
//! tolerates an unreachable node, and then deletes the pod and creates another. The node measures time from when it sent the last
//! successful renewal, which is earlier, and does not wait for the grace period. So its pods have terminated before they are replaced.
//!
//! Pods that tolerate an unreachable node indefinitely, such as those of DaemonSets, keep running. This module must not depend on how pods
//! are terminated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corev1_helpers::toleration_seconds;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use k8s_openapi::jiff;
use parking_lot::Mutex;

use crate::spec;

/// The annotation that marks a Node as self-fencing: its agent terminates the node's pods when it cannot reach any master. The pods of such
/// a node may therefore be replaced when the node is unreachable.
pub const ANNOTATION: &str = "xebec.io/self-fence";
/// The status reason of a pod that was terminated by self-fencing.
pub const REASON: &str = "NodeUnreachable";
/// The minimum time without contact with a master before a self-fencing node terminates any pod. It equals the duration of the node's
/// Lease, and ensures that a short outage of the masters terminates no pods.
pub const MIN_FENCE_DELAY: Duration = Duration::from_secs(40);
/// How long a pod may outlast its grace period before it is overdue. This must be well below the node grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The safety margin that is subtracted from the time of the last contact with a master, if that contact was only a read of the Node and
/// not a Lease renewal. A read does not restart the node's grace period, so the Node may be marked unreachable a moment later.
const MARGIN: Duration = Duration::from_secs(20);

const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// The last time at which the masters are known to have seen this node alive.
#[derive(Clone)]
pub struct Contact(Arc<Mutex<Instant>>);

impl Contact {
    /// Creates a `Contact` that records the current time as the last time at which the masters saw this node alive.
    pub fn now() -> Contact {
        Contact(Arc::new(Mutex::new(Instant::now())))
    }

    /// Returns the time since the last contact.
    pub fn silence(&self) -> Duration {
        self.0.lock().elapsed()
    }

    /// Records that a Lease renewal that was sent at `requested_at` has succeeded.
    pub fn made(&self, requested_at: Instant) {
        *self.0.lock() = requested_at;
    }

    /// Records that a read of the Node, sent at `requested_at`, has succeeded although the Lease renewal was rejected. This counts as
    /// contact with the cluster until the cluster marks the Node unreachable, because the node's pods are not replaced before that.
    pub fn read_node(&self, node: &Node, requested_at: Instant) {
        if let Some(at) = requested_at.checked_sub(MARGIN).filter(|_| !is_lost(node)) {
            let mut last = self.0.lock();
            *last = at.max(*last);
        }
    }

    /// Returns the time at which this node must terminate the pod if it cannot reach a master before then, or `None` if the pod may keep
    /// running indefinitely. The remaining time is measured with a monotonic clock, and is added to the wall-clock time `now`.
    pub fn end_of(&self, pod: &Pod, now: Timestamp) -> Option<Timestamp> {
        let left = fence_delay(pod)?.saturating_sub(self.silence());
        now.checked_add(left).ok()
    }
}

/// Returns whether the cluster has marked the Node unreachable.
fn is_lost(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| &spec.taints).flatten();
    let mut conditions = node.status.iter().flat_map(|s| &s.conditions).flatten();
    taints.any(|taint| taint.key == UNREACHABLE) || conditions.any(|c| c.type_ == "Ready" && c.status == "Unknown")
}

/// Returns whether the Node of a self-fencing agent may have the [`ANNOTATION`]. It must not gain it while it is marked unreachable,
/// because the cluster would conclude that its pods have been fenced during that time.
pub fn may_annotate(node: &Node) -> bool {
    !is_lost(node) || node.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(ANNOTATION))
}

/// Returns whether the pod should have stopped, with its grace period, on a node that has reached no master for `silence`.
pub fn is_overdue(pod: &Pod, silence: Duration) -> bool {
    let grace = Duration::from_secs(spec::grace_period_seconds(pod).unsigned_abs());
    fence_delay(pod).is_some_and(|delay| silence.saturating_sub(delay) >= grace + STOP_TIMEOUT)
}

/// Returns the time without a master after which the pod is terminated, or `None` if it keeps running.
fn fence_delay(pod: &Pod) -> Option<Duration> {
    tolerates_for(pod).filter(|_| !spec::is_static(pod)).map(|tolerated| tolerated.max(MIN_FENCE_DELAY))
}

/// Returns how long the pod tolerates an unreachable node, or `None` if it does so indefinitely.
fn tolerates_for(pod: &Pod) -> Option<Duration> {
    let unreachable = Taint { key: UNREACHABLE.into(), effect: "NoExecute".into(), ..Default::default() };
    let seconds = toleration_seconds(pod, &unreachable)?;
    Some(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(tolerations: &Value) -> Pod {
        let pod = json!({"spec": {"containers": [], "tolerations": tolerations}});
        serde_json::from_value(pod).expect("a pod")
    }

    fn check(tolerations: &Value, seconds: Option<u64>) {
        let found = tolerates_for(&pod(tolerations));
        assert_eq!(found, seconds.map(Duration::from_secs), "{tolerations}");
    }

    #[test]
    fn node_and_control_plane_agree_on_how_long_a_pod_tolerates_the_unreachable_taint() {
        let usual = json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
        let forever = json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute"});
        check(&json!([]), Some(0));
        check(&json!([usual]), Some(300));
        check(&json!([forever]), None);
        check(&json!([forever, usual]), None);
        check(&json!([{"operator": "Exists"}]), None);
        check(&json!([{"key": UNREACHABLE}]), None);
        check(&json!([{"key": UNREACHABLE, "value": "x"}]), Some(0));
        check(&json!([{"operator": "Exists", "effect": "NoSchedule"}]), Some(0));
        check(&json!([{"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": -1}]), Some(0));
    }

    #[test]
    fn unreachable_node_keeps_the_annotation_but_does_not_gain_it() {
        let check = |annotations: Value, taint: &str| {
            let spec = json!({"taints": [{"key": taint, "effect": "NoExecute"}]});
            let node = json!({"metadata": {"annotations": annotations}, "spec": spec});
            may_annotate(&serde_json::from_value(node).expect("a node"))
        };
        assert!(check(json!({}), "other"));
        assert!(check(json!({ANNOTATION: "true"}), UNREACHABLE));
        assert!(!check(json!({}), UNREACHABLE));
    }

    #[test]
    fn only_a_replaceable_pod_is_overdue_and_only_after_its_grace_period() {
        let overdue_at = |pod: &Pod| (0..1000).find(|seconds| is_overdue(pod, Duration::from_secs(*seconds)));
        assert_eq!(overdue_at(&pod(&json!([]))), Some(75));
        assert_eq!(overdue_at(&pod(&json!([{"operator": "Exists", "tolerationSeconds": 300}]))), Some(335));
        assert_eq!(overdue_at(&pod(&json!([{"operator": "Exists"}]))), None);
        let from_file = json!({"metadata": {"annotations": {"kubernetes.io/config.source": "file"}}});
        assert_eq!(overdue_at(&serde_json::from_value(from_file).expect("a pod")), None);
    }

    #[test]
    fn rejected_lease_renewal_triggers_self_fencing_only_once_the_node_is_marked_unreachable() {
        let check = |node: Value, expected: i64| {
            let (contact, now) = (Contact::now(), Timestamp::UNIX_EPOCH);
            contact.made(Instant::now().checked_sub(MIN_FENCE_DELAY).expect("uptime"));
            contact.read_node(&serde_json::from_value(node).expect("a node"), Instant::now());
            let end = contact.end_of(&pod(&json!([])), now).expect("an end");
            assert_eq!((end.as_second() + 9) / 10 * 10, expected);
        };
        let ready = |status| json!({"conditions": [{"type": "Ready", "status": status}]});
        check(json!({"metadata": {}, "status": ready("True")}), 20);
        check(json!({"metadata": {}, "status": ready("Unknown")}), 0);
        let taints = json!([{"key": UNREACHABLE, "effect": "NoExecute"}]);
        check(json!({"metadata": {}, "spec": {"taints": taints}}), 0);
    }

    #[test]
    fn contact_with_a_master_postpones_the_time_at_which_a_self_fencing_node_stops_its_pods() {
        let contact = Contact::now();
        let silent = |seconds| {
            let requested_at = Instant::now().checked_sub(Duration::from_secs(seconds));
            contact.made(requested_at.expect("the machine has run for longer"));
        };
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
        let left = |pod: &Pod| {
            let end = contact.end_of(pod, now).expect("an end");
            end.duration_since(now).as_secs()
        };
        let five = json!([{"operator": "Exists", "tolerationSeconds": 300}]);
        silent(100);
        // Counting goes on while the test runs: a little less than the whole second.
        assert_eq!(left(&pod(&five)), 199);
        assert_eq!(left(&pod(&json!([]))), 0);
        silent(0);
        assert_eq!(left(&pod(&five)), 299);
        assert_eq!(left(&pod(&json!([]))), 39, "never at once");
        let forever = pod(&json!([{"operator": "Exists"}]));
        assert_eq!(contact.end_of(&forever, now), None);
    }
}
