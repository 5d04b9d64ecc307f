//! Computes how much swap a container may use (KEP-2400). It does no I/O.
//!
//! Upstream: `GetContainerSwapBehavior` in `pkg/kubelet/kuberuntime/kuberuntime_container_linux.go`.

use k8s_openapi::api::core::v1::{Container, Pod};

use super::{QosClass, amount, limit, qos_class, request};
use crate::spec;

/// The amounts of swap and memory that pods share under `LimitedSwap`. The default value, with no swap, stands for `NoSwap`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Swap {
    pub swap_bytes: u64,
    pub memory_bytes: u64,
}

fn memory_request(container: &Container) -> i64 {
    request(container, "memory").map_or(0, |q| amount("memory", &q))
}

impl Swap {
    /// Returns a container's swap limit in bytes. The container gets the same fraction of the node's swap as it requests of the node's
    /// memory.
    pub fn limit(self, pod: &Pod, container: &Container) -> u64 {
        let requested = memory_request(container);
        let is_fixed = limit(container, "memory").is_some_and(|q| amount("memory", &q) == requested);
        let requested = requested.unsigned_abs();
        if requested > self.memory_bytes || is_fixed || spec::is_critical(pod) || qos_class(pod) != QosClass::Burstable
        {
            return 0;
        }
        let share = u128::from(requested) * u128::from(self.swap_bytes) / u128::from(self.memory_bytes.max(1));
        u64::try_from(share).unwrap_or(0)
    }

    /// Returns a rejection message if the resize changes the memory request of a container with swap without restarting it.
    pub fn forbids_resize(self, allocated: &Pod, desired: &Pod) -> Option<String> {
        let mut pairs = spec::all_containers(allocated).zip(spec::all_containers(desired));
        let is_forbidden = pairs.any(|(old, new)| {
            let mut policies = old.resize_policy.iter().flatten();
            let restarts = policies.any(|p| p.resource_name == "memory" && p.restart_policy == "RestartContainer");
            let swaps = self.limit(allocated, old) > 0 || self.limit(desired, new) > 0;
            swaps && !restarts && memory_request(old) != memory_request(new)
        });
        is_forbidden.then(|| "In-place resize of containers with swap is not supported.".into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SWAP: Swap = Swap { swap_bytes: 500, memory_bytes: 1000 };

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
}
