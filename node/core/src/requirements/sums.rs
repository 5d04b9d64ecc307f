//! Computes the requests and limits of a whole pod: its pod-level resources (KEP-2837), or else the total of its containers. It does no
//! I/O.

use component_helpers::resource::{
    Field, Options, PodView, ResourceList, aggregate_containers, is_pod_level, pod_total,
};
use corev1_helpers::TypedPod;
use corev1_helpers::quantity::{milli, value};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::limit;
use crate::spec;

/// Converts a quantity to millicores for CPU, and to whole units for other resources.
pub fn amount(name: &str, quantity: &Quantity) -> i64 {
    if name == "cpu" { milli(quantity) } else { value(quantity) }
}

/// Returns the [`amount`] of the resource `name` in a resource list.
fn amount_in(list: &ResourceList, name: &str) -> Option<i64> {
    let quantity = list.get(name)?;
    Some(if name == "cpu" { quantity.milli_value() } else { quantity.value() })
}

/// Returns the pod-level request or limit for the resource `name`. Returns `None` if it is not set, or if the resource is not supported at
/// pod level.
fn pod_level(pod: &Pod, field: Field, name: &str) -> Option<i64> {
    let list = TypedPod::defaulted(pod).pod_level(field)?;
    amount_in(&list, name).filter(|_| is_pod_level(name))
}

/// Returns the total of the containers' requests for the resource `name`.
pub(super) fn requested_by_containers(pod: &Pod, name: &str) -> i64 {
    let sum = aggregate_containers(&TypedPod::defaulted(pod), Field::Requests, Options::default());
    amount_in(&sum, name).unwrap_or(0)
}

/// Returns the pod-level request (`spec.resources.requests`) for the resource `name`, if there is one.
pub(super) fn requested_as_a_whole(pod: &Pod, name: &str) -> Option<i64> {
    pod_level(pod, Field::Requests, name)
}

/// Returns the pod-level limit (`spec.resources.limits`) for the resource `name`, or 0 if there is none.
pub fn limit_as_a_whole(pod: &Pod, name: &str) -> i64 {
    pod_level(pod, Field::Limits, name).unwrap_or(0)
}

/// Returns the pod's effective request for the resource `name`, which the node must have available.
pub fn requested(pod: &Pod, name: &str) -> i64 {
    let total = pod_total(&TypedPod::defaulted(pod), Field::Requests, Options::default());
    amount_in(&total, name).unwrap_or(0)
}

/// Returns whether every container has a limit for the resource `name`. As in the kubelet, an init container needs no limit if it follows a
/// sidecar that has one.
fn all_containers_limited(pod: &Pod, name: &str) -> bool {
    let has_limit = |c: &Container| limit(c, name).is_some_and(|q| amount(name, &q) > 0);
    let init = spec::init_containers(pod).iter();
    let init = init.take_while(|c| !(spec::is_sidecar(c) && has_limit(c)));
    spec::containers(pod).iter().chain(init).all(has_limit)
}

/// Returns the pod's effective limit for the resource `name`, or 0 if the pod as a whole is unlimited.
fn limited(pod: &Pod, name: &str) -> i64 {
    if limit_as_a_whole(pod, name) == 0 && !all_containers_limited(pod, name) {
        return 0;
    }
    let total = pod_total(&TypedPod::new(pod), Field::Limits, Options::default());
    amount_in(&total, name).unwrap_or(0)
}

/// The requests and limits of a pod's cgroup, in millicores and bytes. A limit of 0 means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PodResources {
    pub cpu_request: i64,
    pub cpu_limit: i64,
    pub memory_limit: i64,
}

impl PodResources {
    /// Returns, for each request and limit, the larger of its values in `self` and `other`. During a resize, a pod's limits are raised
    /// before those of its containers and lowered after them, so that no container has a higher limit than its pod.
    pub fn widest(self, other: PodResources) -> PodResources {
        let limit = |a: i64, b: i64| if a == 0 || b == 0 { 0 } else { a.max(b) };
        PodResources {
            cpu_request: self.cpu_request.max(other.cpu_request),
            cpu_limit: limit(self.cpu_limit, other.cpu_limit),
            memory_limit: limit(self.memory_limit, other.memory_limit),
        }
    }
}

/// Returns the requests and limits of the pod's cgroup.
pub fn pod_resources(pod: &Pod) -> PodResources {
    PodResources {
        cpu_request: requested(pod, "cpu"),
        cpu_limit: limited(pod, "cpu"),
        memory_limit: limited(pod, "memory"),
    }
}

/// An amount of CPU in millicores and of memory in bytes, as a request or a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Amount {
    pub cpu: i64,
    pub memory: i64,
}

impl Amount {
    /// Returns whether these requests or limits have more CPU or more memory than `other`.
    pub fn exceeds(self, other: Amount) -> bool {
        self.cpu > other.cpu || self.memory > other.memory
    }
}

/// Returns the CPU and memory requests of the whole pod.
pub fn pod_requests(pod: &Pod) -> Amount {
    Amount { cpu: requested(pod, "cpu"), memory: requested(pod, "memory") }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Asserts that the pod's CPU request, CPU limit and memory limit equal `expect`.
    fn check(spec: Value, expect: [i64; 3]) {
        let pod: Pod = serde_json::from_value(json!({ "spec": spec })).expect("a pod");
        let sum = pod_resources(&pod);
        let found = [sum.cpu_request, sum.cpu_limit, sum.memory_limit];
        assert_eq!(found, expect, "{spec}");
    }

    #[test]
    fn pod_level_resources_are_used_if_set_and_otherwise_the_total_of_the_containers() {
        let limits = |cpu: &str, memory: &str| json!({"limits": {"cpu": cpu, "memory": memory}});
        let a = json!({"name": "a", "resources": limits("1", "1Ki")});
        let b = json!({"name": "b", "resources": {"requests": {"cpu": "500m"}}});
        check(json!({"containers": [a, b]}), [1500, 0, 0]);
        check(json!({"containers": [a, a]}), [2000, 2000, 2048]);
        let whole = json!({"requests": {"cpu": "3"}, "limits": {"memory": "4Ki"}});
        check(json!({"containers": [a, b], "resources": whole}), [3000, 0, 4096]);
        check(json!({"containers": [a], "overhead": {"cpu": "100m", "memory": "1"}}), [1100, 1100, 1025]);
        check(json!({"containers": [b], "overhead": {"memory": "1"}}), [500, 0, 0]);
        // An init container runs beside the sidecars before it, and before the others.
        let sidecar = json!({"name": "s", "restartPolicy": "Always", "resources": limits("1", "1")});
        let init = json!({"name": "i", "resources": limits("3", "1")});
        check(json!({"initContainers": [sidecar, init], "containers": [a]}), [4000, 4000, 1025]);
        check(json!({"initContainers": [init, sidecar], "containers": [a]}), [3000, 3000, 1025]);
    }
}
