//! Amounts of resources, in the units that the scheduler counts in.
//!
//! Upstream: `pkg/scheduler/framework/types.go`.

use std::collections::BTreeMap;

use component_helpers::resource::{self, Options};
use component_helpers::{Quantity, QuantityFormat};
use corev1_helpers::TypedPod;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

/// The CPU that scoring assumes for a container without a CPU request (100 millicores).
const DEFAULT_CPU_MILLI: i64 = 100;
/// The memory that scoring assumes for a container without a memory request (200 MiB).
const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;

/// Amounts of resources: CPU in millicores, memory and storage in bytes, and other resources in units.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    pub cpu_milli: i64,
    pub memory: i64,
    pub ephemeral_storage: i64,
    /// The number of pods: a node's pod capacity, or 1 for a pod.
    pub pods: i64,
    pub others: BTreeMap<String, i64>,
}

/// The name of a resource, with dedicated variants for those that have their own field in `Resources`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResourceName {
    Cpu,
    Memory,
    EphemeralStorage,
    Other(String),
}

impl ResourceName {
    pub fn new(name: &str) -> Self {
        match name {
            "cpu" => Self::Cpu,
            "memory" => Self::Memory,
            "ephemeral-storage" => Self::EphemeralStorage,
            other => Self::Other(other.to_owned()),
        }
    }
}

impl Resources {
    pub fn get(&self, name: &ResourceName) -> i64 {
        match name {
            ResourceName::Cpu => self.cpu_milli,
            ResourceName::Memory => self.memory,
            ResourceName::EphemeralStorage => self.ephemeral_storage,
            ResourceName::Other(name) => self.others.get(name).copied().unwrap_or(0),
        }
    }

    pub fn from_map(map: &BTreeMap<String, ApiQuantity>) -> Self {
        let mut resources = Self::default();
        for (name, quantity) in map {
            // A quantity that does not parse cannot be in the store; it counts as nothing.
            if let Ok(quantity) = Quantity::parse(&quantity.0) {
                resources.set(name, quantity);
            }
        }
        resources
    }

    fn set(&mut self, name: &str, quantity: Quantity) {
        match name {
            "cpu" => self.cpu_milli = quantity.milli_value(),
            "memory" => self.memory = quantity.value(),
            "ephemeral-storage" => self.ephemeral_storage = quantity.value(),
            "pods" => self.pods = quantity.value(),
            _ => {
                self.others.insert(name.to_owned(), quantity.value());
            }
        }
    }

    pub fn add(&mut self, other: &Self) {
        self.combine(other, |a, b| a.saturating_add(b));
    }

    pub fn subtract(&mut self, other: &Self) {
        self.combine(other, |a, b| a.saturating_sub(b));
    }

    /// Returns whether an amount has reached the largest number, so that a sum may have lost a part.
    pub fn is_saturated(&self) -> bool {
        [self.cpu_milli, self.memory, self.ephemeral_storage]
            .iter()
            .chain(self.others.values())
            .any(|amount| *amount == i64::MAX)
    }

    /// Raises each resource to at least its amount in `other`.
    pub fn raise_to(&mut self, other: &Self) {
        self.combine(other, i64::max);
    }

    /// Returns whether the amount of any resource is greater than in `other`.
    pub fn exceeds(&self, other: &Self) -> bool {
        let mut both = self.clone();
        both.raise_to(other);
        both != *other
    }

    fn combine(&mut self, other: &Self, with: fn(i64, i64) -> i64) {
        self.cpu_milli = with(self.cpu_milli, other.cpu_milli);
        self.memory = with(self.memory, other.memory);
        self.ephemeral_storage = with(self.ephemeral_storage, other.ephemeral_storage);
        self.pods = with(self.pods, other.pods);
        for (name, amount) in &other.others {
            let mine = self.others.entry(name.clone()).or_default();
            *mine = with(*mine, *amount);
        }
    }
}

/// Returns the pod's resource requests, which must be free on a node for the pod to fit.
pub fn pod_requests(pod: &Pod) -> Resources {
    requests(pod, &[])
}

/// Returns the pod's requests for scoring, with defaults for containers that request no CPU or memory.
pub fn pod_non_zero_requests(pod: &Pod) -> Resources {
    let cpu = Quantity::from_milli(DEFAULT_CPU_MILLI, QuantityFormat::DecimalSi);
    let memory = Quantity::from_integer(DEFAULT_MEMORY, QuantityFormat::BinarySi);
    requests(pod, &[("cpu", cpu), ("memory", memory)])
}

fn requests(pod: &Pod, non_missing: &[(&str, Quantity)]) -> Resources {
    let options =
        Options { use_status_resources: true, use_pod_level_status: true, exclude_overhead: false, non_missing };
    let mut requests = Resources::default();
    for (name, quantity) in resource::pod_requests(&TypedPod::new(pod), options) {
        requests.set(&name, quantity);
    }
    requests.pods = 1;
    requests
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(pod: serde_json::Value) -> Pod {
        serde_json::from_value(pod).unwrap()
    }

    fn check(spec: serde_json::Value, cpu_milli: i64, memory: i64) {
        let requests = pod_requests(&pod(json!({"spec": spec})));
        assert_eq!((requests.cpu_milli, requests.memory), (cpu_milli, memory));
    }

    #[test]
    fn pod_resource_request_is_the_larger_of_its_init_phase_and_its_running_phase() {
        let container =
            |cpu: &str, memory: &str| json!({"name": "c", "resources": {"requests": {"cpu": cpu, "memory": memory}}});
        check(json!({"containers": [container("100m", "1Ki"), container("1", "1Ki")]}), 1100, 2048);
        check(json!({"containers": [container("100m", "1Ki")], "initContainers": [container("500m", "0")]}), 500, 1024);
        let mut sidecar = container("200m", "1Ki");
        sidecar["restartPolicy"] = json!("Always");
        check(
            json!({"containers": [container("100m", "1Ki")], "initContainers": [sidecar, container("500m", "0")]}),
            700,
            2048,
        );
    }

    #[test]
    fn scoring_assumes_a_default_cpu_request_for_containers_without_requests() {
        let pod = pod(json!({"spec": {"containers": [{"name": "c"}]}}));
        assert_eq!(pod_requests(&pod).cpu_milli, 0);
        assert_eq!(pod_non_zero_requests(&pod).cpu_milli, 100);
    }

    #[test]
    fn pod_that_is_being_resized_counts_with_the_larger_of_its_old_and_new_requests() {
        let of = |asked: &str, held: &str, allocated: &str, reason: &str| {
            let cpu = |amount: &str| json!({"cpu": amount});
            let status = json!({"name": "c", "image": "i", "imageID": "", "ready": true, "restartCount": 0,
                "resources": {"requests": cpu(held)}, "allocatedResources": cpu(allocated)});
            let condition = json!({"type": "PodResizePending", "status": "True", "reason": reason});
            let pod = pod(json!({
                "spec": {"containers": [{"name": "c", "resources": {"requests": cpu(asked)}}]},
                "status": {"containerStatuses": [status], "conditions": [condition]},
            }));
            pod_requests(&pod).cpu_milli
        };
        assert_eq!(of("2", "1", "1", "Deferred"), 2000);
        assert_eq!(of("1", "2", "1", ""), 2000);
        assert_eq!(of("1", "1", "3", ""), 3000);
        assert_eq!(of("64", "1", "1", "Infeasible"), 1000);
    }
}
