//! Computes the memory usage above which the kernel throttles a container or a pod: `memory.high` of cgroup v2 (KEP-2570). It does no I/O.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_container_linux.go`, `pkg/kubelet/cm/helpers_linux.go`.

use k8s_openapi::api::core::v1::{Container, Pod};

use super::{amount, limit, limit_as_a_whole, request, requested};

/// The smallest memory page size, in bytes, to which `memory.high` is rounded down. A kernel with larger pages rounds the value down
/// further.
const PAGE_BYTES: u64 = 4096;

#[derive(Debug, Clone, Copy)]
pub struct Throttling {
    /// The point between a container's memory request (0) and its memory limit (1) at which the kernel begins to throttle it.
    pub factor: f64,
    /// The node's memory in bytes, minus the reserved memory. It is used as the memory limit when `memory.high` is computed for a container
    /// that has no limit.
    pub node_bytes: u64,
    /// Whether the feature gate `MemoryQoS` is on. Otherwise nothing is throttled, and earlier values are reset.
    pub is_enabled: bool,
}

impl Throttling {
    /// Returns a container's `memory.high` in bytes, or `None` if the container's own cgroup is not throttled.
    pub fn of_container(self, pod: &Pod, container: &Container) -> Option<u64> {
        let [request, limit] =
            [request, limit].map(|read| read(container, "memory").map_or(0, |q| amount("memory", &q).unsigned_abs()));
        match limit {
            0 if limit_as_a_whole(pod, "memory") > 0 => None,
            0 => self.between(request, self.node_bytes),
            _ => self.between(request, limit),
        }
    }

    /// Returns the `memory.high` of a pod's cgroup with this memory limit. Only a pod with pod-level resources has one.
    pub fn of_pod(self, pod: &Pod, limit: i64) -> Option<u64> {
        let resources = pod.spec.as_ref()?.resources.as_ref()?;
        let mut lists = resources.requests.iter().chain(&resources.limits);
        lists.find(|list| !list.is_empty())?;
        let request = requested(pod, "memory");
        self.between(request.unsigned_abs(), limit.unsigned_abs())
    }

    fn between(self, request: u64, limit: u64) -> Option<u64> {
        let above = (limit.checked_sub(request)? as f64 * self.factor) as u64;
        let high = request.saturating_add(above) / PAGE_BYTES * PAGE_BYTES;
        (self.is_enabled && high > request).then_some(high)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::requirements::pod_resources;
    use crate::spec;

    #[test]
    fn the_memory_throttling_threshold_is_between_the_request_and_the_limit() {
        let throttling = Throttling { factor: 0.5, node_bytes: 100 << 20, is_enabled: true };
        let both = |request, limit| json!({"requests": {"memory": request}, "limits": {"memory": limit}});
        for (of_container, of_pod, expected) in [
            (both("10Mi", "20Mi"), json!(null), [Some(15), None]),
            (both("20Mi", "20Mi"), json!(null), [None, None]),
            (json!({"requests": {"memory": "20Mi"}}), json!(null), [Some(60), None]),
            (json!({"requests": {"memory": "200Mi"}}), json!(null), [None, None]),
            (json!({}), json!(null), [Some(50), None]),
            (json!({}), both("10Mi", "30Mi"), [None, Some(20)]),
            (json!({}), both("30Mi", "30Mi"), [None, None]),
            (both("10Mi", "20Mi"), both("10Mi", "30Mi"), [Some(15), Some(20)]),
        ] {
            let given =
                json!({"spec": {"containers": [{"name": "c", "resources": of_container}], "resources": of_pod}});
            let pod: Pod = serde_json::from_value(given.clone()).expect("a pod");
            let found = [
                throttling.of_container(&pod, &spec::containers(&pod)[0]),
                throttling.of_pod(&pod, pod_resources(&pod).memory_limit),
            ];
            let expected = expected.map(|mebibytes: Option<u64>| Some(mebibytes? << 20));
            assert_eq!(found, expected, "{given}");
        }
    }
}
