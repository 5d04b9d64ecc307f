//! Computes how much swap a container or a pod may use (KEP-2400). It does no I/O.
//!
//! Upstream: `GetContainerSwapBehavior` in `pkg/kubelet/kuberuntime/kuberuntime_container_linux.go`.

use k8s_openapi::api::core::v1::{Container, Pod};

use super::sums::requested_as_a_whole;
use super::{QosClass, amount, limit, pod_resources, qos_class, request, requested};
use crate::spec;

/// The amounts of swap and memory that pods share under `LimitedSwap`. The default value, with no swap, stands for `NoSwap`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Swap {
    pub swap_bytes: u64,
    pub memory_bytes: u64,
    /// Whether pod-level resources give a pod swap of its own, as from Kubernetes 1.38 on.
    pub counts_pod_level: bool,
}

fn memory_request(container: &Container) -> i64 {
    request(container, "memory").map_or(0, |q| amount("memory", &q))
}

impl Swap {
    /// Returns a container's swap limit in bytes. The container gets the same fraction of the node's swap as it requests of the node's
    /// memory.
    pub fn limit(self, pod: &Pod, container: &Container) -> u64 {
        let requested = memory_request(container);
        let limited = limit(container, "memory").map_or(0, |q| amount("memory", &q));
        let has_pod_level_request = requested_as_a_whole(pod, "memory").is_some_and(|bytes| bytes > 0);
        match self.pod_limit(pod).filter(|_| has_pod_level_request) {
            Some(0) => 0,
            // The containers without an amount of their own share the pod's swap. Ephemeral ones get none.
            Some(shared) if (requested, limited) == (0, 0) && spec::container(pod, &container.name).is_some() => shared,
            _ => self.share(pod, requested, limited),
        }
    }

    /// Returns the swap limit of the pod's cgroup in bytes. Only a pod with pod-level resources has one.
    pub fn pod_limit(self, pod: &Pod) -> Option<u64> {
        let spec = pod.spec.as_ref().filter(|_| self.counts_pod_level)?;
        let resources = spec.resources.as_ref()?;
        resources.requests.iter().chain(&resources.limits).flatten().next()?;
        let overhead = spec.overhead.as_ref().and_then(|all| all.get("memory")).map_or(0, |q| amount("memory", q));
        let [requested, limited] = [requested(pod, "memory"), pod_resources(pod).memory_limit]
            .map(|bytes| bytes.saturating_sub(overhead).max(0));
        Some(self.share(pod, requested, limited))
    }

    fn share(self, pod: &Pod, requested: i64, limited: i64) -> u64 {
        let is_fixed = requested == limited;
        let requested = requested.unsigned_abs();
        if requested > self.memory_bytes || is_fixed || spec::is_critical(pod) || qos_class(pod) != QosClass::Burstable
        {
            return 0;
        }
        let share = u128::from(requested) * u128::from(self.swap_bytes) / u128::from(self.memory_bytes.max(1));
        u64::try_from(share).unwrap_or(0)
    }

    /// Returns a rejection message if the resize changes the memory request of a container with swap without restarting it, or the
    /// swap of the pod as a whole.
    pub fn forbids_resize(self, allocated: &Pod, desired: &Pod) -> Option<String> {
        let changes_pod = self.pod_limit(allocated) != self.pod_limit(desired);
        let mut pairs = spec::all_containers(allocated).zip(spec::all_containers(desired));
        let is_forbidden = pairs.any(|(old, new)| {
            let mut policies = old.resize_policy.iter().flatten();
            let restarts = policies.any(|p| p.resource_name == "memory" && p.restart_policy == "RestartContainer");
            let swaps = self.limit(allocated, old) > 0 || self.limit(desired, new) > 0;
            swaps && (changes_pod || !restarts && memory_request(old) != memory_request(new))
        });
        is_forbidden.then(|| "In-place resize of containers with swap is not supported.".into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SWAP: Swap = Swap { swap_bytes: 500, memory_bytes: 1000, counts_pod_level: true };

    fn pod(request: &str, limit: &str, priority: i32) -> Pod {
        let resources = json!({"requests": {"memory": request}, "limits": {"memory": limit}});
        let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    #[test]
    fn only_burstable_containers_get_swap() {
        for (pod, expected) in [
            (pod("100", "200", 0), 50),
            (pod("100", "0", 0), 50),
            (pod("100", "100", 0), 0),
            (pod("0", "0", 0), 0),
            (pod("2000", "0", 0), 0),
            (pod("100", "200", 2_000_000_000), 0),
        ] {
            let container = &spec::containers(&pod)[0];
            assert_eq!(SWAP.limit(&pod, container), expected, "{container:?}");
            assert_eq!(Swap::default().limit(&pod, container), 0);
        }
    }

    #[test]
    fn in_place_resize_cannot_change_the_swap_limit() {
        let (old, new) = (pod("100", "200", 0), pod("150", "200", 0));
        assert!(SWAP.forbids_resize(&old, &new).is_some());
        assert!(SWAP.forbids_resize(&old, &pod("100", "300", 0)).is_none());
        assert!(Swap::default().forbids_resize(&old, &new).is_none());
    }

    #[test]
    fn containers_without_requests_share_the_swap_of_a_pod_with_pod_level_resources() {
        let whole = |request: &str| -> Pod {
            let resources = json!({"requests": {"memory": request}, "limits": {"memory": "400"}});
            let containers = json!([{"name": "a"}, {"name": "b", "resources": {"requests": {"memory": "100"}}}]);
            serde_json::from_value(json!({"spec": {"resources": resources, "containers": containers}})).unwrap()
        };
        let limits = |swap: Swap, pod: Pod| {
            (swap.pod_limit(&pod), Vec::from_iter(spec::containers(&pod).iter().map(|c| swap.limit(&pod, c))))
        };
        assert_eq!(limits(SWAP, whole("200")), (Some(100), vec![100, 50]));
        assert_eq!(limits(SWAP, whole("400")), (Some(0), vec![0, 0]));
        assert_eq!(limits(Swap { counts_pod_level: false, ..SWAP }, whole("200")), (None, vec![0, 50]));
        assert_eq!(SWAP.pod_limit(&pod("100", "200", 0)), None);
        assert!(SWAP.forbids_resize(&whole("200"), &whole("300")).is_some());
    }
}
