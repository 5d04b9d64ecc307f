//! A pod's quality of service class, by which a node decides which pods to reclaim memory from first.
//!
//! Upstream: `pkg/apis/core/v1/helper/qos`.

use features::{Features, Gate};

use crate::Quantity;
use crate::resource::{Field, PodView, ResourceList, is_pod_level};

/// The resources whose requests and limits determine a pod's QoS class.
const QOS_RESOURCES: [&str; 2] = ["cpu", "memory"];

/// A pod's quality of service class (`status.qosClass`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QosClass {
    Guaranteed,
    Burstable,
    BestEffort,
}

impl QosClass {
    /// Returns the class's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }
}

/// Returns the QoS class in the pod's status, or computes it if the status has none.
pub fn pod_qos(pod: &impl PodView, features: Features) -> QosClass {
    match pod.qos_class() {
        None | Some("") => compute_pod_qos(pod, features),
        Some("Guaranteed") => QosClass::Guaranteed,
        Some("Burstable") => QosClass::Burstable,
        Some(_) => QosClass::BestEffort,
    }
}

/// Computes a pod's QoS class from its pod-level resources, or else from those of its containers. A pod is Guaranteed if its requests equal
/// its limits.
pub fn compute_pod_qos(pod: &impl PodView, features: Features) -> QosClass {
    let (requests, _) = sums(pod, Field::Requests, features);
    let (limits, all_limited) = sums(pod, Field::Limits, features);
    if requests.iter().chain(&limits).all(|sum| sum.is_zero()) {
        QosClass::BestEffort
    } else if all_limited && requests == limits {
        QosClass::Guaranteed
    } else {
        QosClass::Burstable
    }
}

/// Returns the sums of a pod's CPU and of its memory amounts, in that order. `field` selects requests or limits, and only positive amounts
/// count. The boolean says whether both amounts were set in every resource list that was summed.
fn sums(pod: &impl PodView, field: Field, features: Features) -> ([Quantity; 2], bool) {
    let (mut sums, mut complete) = ([Quantity::ZERO; 2], true);
    let mut count = |list: ResourceList| {
        for (sum, name) in sums.iter_mut().zip(QOS_RESOURCES) {
            match list.get(name).filter(|amount| amount.sign() > 0) {
                Some(amount) => *sum = *sum + *amount,
                None => complete = false,
            }
        }
    };
    match pod.pod_level(field).filter(|_| pod_level_decides(pod, features)) {
        Some(list) => count(list),
        None => pod.containers(field).for_each(|container| count(container.list)),
    }
    (sums, complete)
}

/// Returns whether a pod's `spec.resources` determines its QoS class. If the gate `PodLevelResourcesFixKubeletQOSClass` is off, it does so
/// even if it is empty.
fn pod_level_decides(pod: &impl PodView, features: Features) -> bool {
    let lists = [Field::Requests, Field::Limits].map(|field| pod.pod_level(field));
    let mut names = lists.iter().flatten().flat_map(|list| list.keys());
    names.any(|name| is_pod_level(name)) || !features.enabled(Gate::PodLevelResourcesFixKubeletQOSClass)
}

#[cfg(test)]
mod tests {
    use features::KubernetesVersion;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn requests_and_limits_determine_the_qos_class() {
        let of = |resources: Value| {
            compute_pod_qos(&json!({"spec": {"containers": [{"resources": resources}]}}), Features::NEWEST).as_str()
        };
        let both = json!({"cpu": "1", "memory": "1Gi"});
        assert_eq!(of(json!({})), "BestEffort");
        assert_eq!(of(json!({"requests": {"cpu": "1"}})), "Burstable");
        assert_eq!(of(json!({"requests": both, "limits": both})), "Guaranteed");
        let whole = json!({"spec": {"resources": {"requests": both, "limits": both}, "containers": [{"name": "c"}]}});
        assert_eq!(compute_pod_qos(&whole, Features::NEWEST).as_str(), "Guaranteed");
    }

    #[test]
    fn qos_class_is_taken_from_the_status_or_else_from_even_empty_pod_level_resources() {
        let features = Features::of(KubernetesVersion::V1_36);
        let containers = json!([{"resources": {"requests": {"cpu": "1"}}}]);
        let mut pod = json!({"spec": {"resources": {}, "containers": containers}});
        assert_eq!(pod_qos(&pod, features), QosClass::BestEffort);
        pod["status"] = json!({"qosClass": "Burstable"});
        assert_eq!(pod_qos(&pod, features), QosClass::Burstable);
    }

    #[test]
    fn empty_pod_level_resources_make_a_pod_best_effort_only_while_the_qos_fix_gate_is_off() {
        let pod = json!({"spec": {"resources": {}, "containers": [{"resources": {"requests": {"cpu": "1"}}}]}});
        for (is_fixed, expected) in [(false, "BestEffort"), (true, "Burstable")] {
            let features = Features::NEWEST.with(Gate::PodLevelResourcesFixKubeletQOSClass, is_fixed);
            assert_eq!(compute_pod_qos(&pod, features).as_str(), expected);
        }
    }
}
