//! Computes a pod's QoS class, which the API shows and which determines its parent cgroup, and the OOM score adjustment of its containers.
//! It does no I/O.

use component_helpers::{QosClass, compute_pod_qos, pod_qos};
use corev1_helpers::TypedPod;
use corev1_helpers::quantity::value;
use features::Features;
use k8s_openapi::api::core::v1::{Container, Pod};

use super::request;
use super::sums::{requested_as_a_whole, requested_by_containers};
use crate::spec;

/// The OOM score adjustment of the containers that the kernel should kill last.
const LAST: i64 = -997;

/// Returns the pod's QoS class, which the API shows and which decides the pod's cgroup parent.
pub fn qos_class(pod: &Pod) -> QosClass {
    // The features matter only without a class in the status. The API server sets it for its pods, and the agent for static pods.
    pod_qos(&TypedPod::defaulted(pod), Features::NEWEST)
}

/// Computes the QoS class of a pod that the API server has not created.
pub fn compute_qos_class(pod: &Pod, features: Features) -> QosClass {
    compute_pod_qos(&TypedPod::defaulted(pod), features)
}

/// Returns the container's OOM score adjustment, which sets how readily the kernel kills it when memory runs out.
pub fn oom_score_adj(pod: &Pod, container: &Container, node_memory_bytes: i64) -> i64 {
    let class = pod.spec.as_ref().and_then(|s| s.priority_class_name.as_deref());
    if spec::is_critical(pod) && class == Some("system-node-critical") {
        return LAST;
    }
    match qos_class(pod) {
        QosClass::Guaranteed => LAST,
        QosClass::BestEffort => 1000,
        QosClass::Burstable => {
            let asked = |c: &Container| request(c, "memory").map_or(0, |q| value(&q));
            let mut own = asked(container);
            // A sidecar is killed no sooner than those that it serves.
            if spec::is_sidecar(container) {
                let least = spec::containers(pod).iter().map(asked).min();
                own = own.max(least.unwrap_or(0));
            }
            let own = own.saturating_add(unclaimed(pod));
            (1000 - own.saturating_mul(1000) / node_memory_bytes.max(1)).clamp(3, 999)
        }
    }
}

/// Returns the part of the pod-level memory request that exceeds the sum of the containers' own requests, divided by the number of
/// containers.
fn unclaimed(pod: &Pod) -> i64 {
    let count = i64::try_from(spec::all_containers(pod).count()).unwrap_or(i64::MAX);
    match requested_as_a_whole(pod, "memory") {
        None | Some(0) => 0,
        Some(whole) => (whole - requested_by_containers(pod, "memory")) / count.max(1),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value) -> Pod {
        serde_json::from_value(json!({ "spec": spec })).expect("a pod")
    }

    #[test]
    fn qos_class_follows_from_requests_and_limits() {
        let check = |resources: Value, expect| {
            let container = json!({"containers": [{"name": "a", "resources": resources}]});
            assert_eq!(qos_class(&pod(container)), expect, "{resources}");
            let whole = json!({"containers": [{"name": "a"}], "resources": resources});
            assert_eq!(qos_class(&pod(whole)), expect, "{resources} for the pod");
        };
        check(json!({}), QosClass::BestEffort);
        check(json!({"limits": {"cpu": "1", "memory": "1Gi"}}), QosClass::Guaranteed);
        check(json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1000m"}}), QosClass::Guaranteed);
        check(json!({"limits": {"cpu": "1"}}), QosClass::Burstable);
        check(json!({"requests": {"memory": "1"}}), QosClass::Burstable);
        let guaranteed = json!({"limits": {"cpu": "1", "memory": "1"}});
        let two = json!({"containers": [{"name": "a", "resources": guaranteed}, {"name": "b"}]});
        assert_eq!(qos_class(&pod(two)), QosClass::Burstable);
    }

    #[test]
    fn oom_score_adjustment_depends_on_memory_request_and_priority() {
        let check = |spec: Value, expect: &[i64]| {
            let pod = pod(spec);
            let scores = spec::all_containers(&pod).map(|c| oom_score_adj(&pod, c, 1000));
            assert_eq!(scores.collect::<Vec<_>>(), expect, "{pod:?}");
        };
        let asks = |name: &str, bytes: &str| json!({"name": name, "resources": {"requests": {"memory": bytes}}});
        let two = json!([asks("a", "100"), asks("b", "300")]);
        check(json!({"containers": two}), &[900, 700]);
        check(json!({"containers": two, "resources": {"requests": {"memory": "600"}}}), &[800, 600]);
        let mut sidecar = asks("s", "10");
        sidecar["restartPolicy"] = "Always".into();
        check(json!({"initContainers": [sidecar], "containers": two}), &[900, 900, 700]);
        let critical = |class: &str| json!({"priority": 2_000_000_000, "priorityClassName": class, "containers": two});
        check(critical("system-node-critical"), &[-997, -997]);
        check(critical("system-cluster-critical"), &[900, 700]);
    }
}
