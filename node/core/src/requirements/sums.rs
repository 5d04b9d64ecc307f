//! What a pod as a whole asks for and may use: amounts of its own (KEP-2837), else those of its containers together. Pure.

use component_helpers::resource::{
    Field, Options, PodView, ResourceList, aggregate_containers, is_pod_level, pod_total,
};
use corev1_helpers::TypedPod;
use corev1_helpers::quantity::{milli, value};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::limit;
use crate::spec;

/// Thousandths of CPU, else whole units.
pub fn amount(name: &str, quantity: &Quantity) -> i64 {
    if name == "cpu" {
        milli(quantity)
    } else {
        value(quantity)
    }
}

/// [`amount`] of a resource in a list.
fn amount_in(list: &ResourceList, name: &str) -> Option<i64> {
    let quantity = list.get(name)?;
    Some(if name == "cpu" {
        quantity.milli_value()
    } else {
        quantity.value()
    })
}

/// A pod-level request or limit, if the resource can have one.
fn pod_level(pod: &Pod, field: Field, name: &str) -> Option<i64> {
    let list = TypedPod::defaulted(pod).pod_level(field)?;
    amount_in(&list, name).filter(|_| is_pod_level(name))
}

/// What the containers request together.
pub(super) fn requested_by_containers(pod: &Pod, name: &str) -> i64 {
    let sum = aggregate_containers(
        &TypedPod::defaulted(pod),
        Field::Requests,
        Options::default(),
    );
    amount_in(&sum, name).unwrap_or(0)
}

/// The pod-level request, if there is one.
pub(super) fn requested_as_a_whole(pod: &Pod, name: &str) -> Option<i64> {
    pod_level(pod, Field::Requests, name)
}

/// The pod-level limit; 0 if there is none.
pub fn limit_as_a_whole(pod: &Pod, name: &str) -> i64 {
    pod_level(pod, Field::Limits, name).unwrap_or(0)
}

/// What the node must have for the pod.
pub fn requested(pod: &Pod, name: &str) -> i64 {
    let total = pod_total(
        &TypedPod::defaulted(pod),
        Field::Requests,
        Options::default(),
    );
    amount_in(&total, name).unwrap_or(0)
}

/// Whether every container has a limit. An init container needs none after a sidecar that has one, as in the kubelet.
fn all_containers_limited(pod: &Pod, name: &str) -> bool {
    let has_limit = |c: &Container| limit(c, name).is_some_and(|q| amount(name, &q) > 0);
    let init = spec::init_containers(pod).iter();
    let init = init.take_while(|c| !(spec::is_sidecar(c) && has_limit(c)));
    spec::containers(pod).iter().chain(init).all(has_limit)
}

/// What the pod may use; 0 if there is no limit for all of it.
fn limited(pod: &Pod, name: &str) -> i64 {
    if limit_as_a_whole(pod, name) == 0 && !all_containers_limited(pod, name) {
        return 0;
    }
    let total = pod_total(&TypedPod::new(pod), Field::Limits, Options::default());
    amount_in(&total, name).unwrap_or(0)
}

/// What a whole pod asks for and may use, as its cgroup has it: millicores and bytes. A limit is 0 where there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PodResources {
    pub cpu_request: i64,
    pub cpu_limit: i64,
    pub memory_limit: i64,
}

impl PodResources {
    /// What is enough for both: limits are widened first and narrowed last, so that no container has more than its pod.
    pub fn widest(self, other: PodResources) -> PodResources {
        let limit = |a: i64, b: i64| if a == 0 || b == 0 { 0 } else { a.max(b) };
        PodResources {
            cpu_request: self.cpu_request.max(other.cpu_request),
            cpu_limit: limit(self.cpu_limit, other.cpu_limit),
            memory_limit: limit(self.memory_limit, other.memory_limit),
        }
    }
}

/// What a whole pod may use, as its cgroup has it.
pub fn pod_resources(pod: &Pod) -> PodResources {
    PodResources {
        cpu_request: requested(pod, "cpu"),
        cpu_limit: limited(pod, "cpu"),
        memory_limit: limited(pod, "memory"),
    }
}

/// Millicores and bytes that are asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Amount {
    pub cpu: i64,
    pub memory: i64,
}

impl Amount {
    /// Whether there is more of one or the other.
    pub fn exceeds(self, other: Amount) -> bool {
        self.cpu > other.cpu || self.memory > other.memory
    }
}

/// What a whole pod asks for.
pub fn pod_requests(pod: &Pod) -> Amount {
    Amount {
        cpu: requested(pod, "cpu"),
        memory: requested(pod, "memory"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// CPU asked for and allowed, memory allowed.
    fn check(spec: Value, expect: [i64; 3]) {
        let pod: Pod = serde_json::from_value(json!({ "spec": spec })).expect("a pod");
        let sum = pod_resources(&pod);
        let found = [sum.cpu_request, sum.cpu_limit, sum.memory_limit];
        assert_eq!(found, expect, "{spec}");
    }

    #[test]
    fn a_pod_has_its_own_amounts_or_those_of_its_containers() {
        let limits = |cpu: &str, memory: &str| json!({"limits": {"cpu": cpu, "memory": memory}});
        let a = json!({"name": "a", "resources": limits("1", "1Ki")});
        let b = json!({"name": "b", "resources": {"requests": {"cpu": "500m"}}});
        check(json!({"containers": [a, b]}), [1500, 0, 0]);
        check(json!({"containers": [a, a]}), [2000, 2000, 2048]);
        let whole = json!({"requests": {"cpu": "3"}, "limits": {"memory": "4Ki"}});
        check(
            json!({"containers": [a, b], "resources": whole}),
            [3000, 0, 4096],
        );
        check(
            json!({"containers": [a], "overhead": {"cpu": "100m", "memory": "1"}}),
            [1100, 1100, 1025],
        );
        check(
            json!({"containers": [b], "overhead": {"memory": "1"}}),
            [500, 0, 0],
        );
        // An init container runs beside the sidecars before it, and before the others.
        let sidecar =
            json!({"name": "s", "restartPolicy": "Always", "resources": limits("1", "1")});
        let init = json!({"name": "i", "resources": limits("3", "1")});
        check(
            json!({"initContainers": [sidecar, init], "containers": [a]}),
            [4000, 4000, 1025],
        );
        check(
            json!({"initContainers": [init, sidecar], "containers": [a]}),
            [3000, 3000, 1025],
        );
    }
}
