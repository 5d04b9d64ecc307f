//! Converts the requests and limits of containers and pods to CPU shares and quota, a QoS class and an OOM score. It does no I/O.
//!
//! Upstream: `pkg/kubelet/cm`, `pkg/kubelet/qos`.

mod qos;
mod sums;
mod swap;
mod throttling;

use std::collections::BTreeMap;

use corev1_helpers::quantity::{milli, value};
use k8s_openapi::api::core::v1::{Container, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

pub use component_helpers::QosClass;
pub use qos::{compute_qos_class, oom_score_adj, qos_class};
pub use sums::{Amount, PodResources, amount, limit_as_a_whole, pod_requests, pod_resources, requested};
pub use swap::Swap;
pub use throttling::Throttling;

/// Length of a CFS period, in microseconds.
pub const CPU_PERIOD_US: i64 = 100_000;
/// The smallest CFS CPU quota that the kernel accepts, in microseconds.
const MIN_QUOTA_US: i64 = 1000;
/// The minimum number of cgroup CPU shares that the kernel accepts.
const MIN_SHARES: i64 = 2;
/// The maximum number of cgroup CPU shares that the kernel accepts.
const MAX_SHARES: i64 = 262_144;

fn get(map: &Option<BTreeMap<String, Quantity>>, name: &str) -> Option<Quantity> {
    map.as_ref().and_then(|m| m.get(name)).cloned()
}

fn requirements(container: &Container) -> ResourceRequirements {
    container.resources.clone().unwrap_or_default()
}

/// Returns the container's request for the resource `name`, or its limit if it has no request.
pub fn request(container: &Container, name: &str) -> Option<Quantity> {
    let r = requirements(container);
    get(&r.requests, name).or_else(|| get(&r.limits, name))
}

/// Returns the container's limit for the resource `name`.
pub fn limit(container: &Container, name: &str) -> Option<Quantity> {
    get(&requirements(container).limits, name)
}

/// Converts millicores to the kernel's CPU shares.
pub fn cpu_shares(milli_cpu: i64) -> i64 {
    if milli_cpu == 0 { MIN_SHARES } else { (milli_cpu.saturating_mul(1024) / 1000).clamp(MIN_SHARES, MAX_SHARES) }
}

/// Converts millicores to a CFS quota per period; 0 means no quota.
pub fn cpu_quota(milli_cpu: i64) -> i64 {
    if milli_cpu == 0 { 0 } else { (milli_cpu.saturating_mul(CPU_PERIOD_US) / 1000).max(MIN_QUOTA_US) }
}

/// The resources of a container that can be resized while it runs: CPU in millicores and memory in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Amounts {
    pub requests: Amount,
    pub limits: Amount,
}

/// Converts resource requirements to numbers, so that `500m` and `0.5` compare equal.
pub fn amounts(resources: &ResourceRequirements) -> Amounts {
    let of = |map: &Option<BTreeMap<String, Quantity>>| Amount {
        cpu: get(map, "cpu").map_or(0, |q| milli(&q)),
        memory: get(map, "memory").map_or(0, |q| value(&q)),
    };
    Amounts { requests: of(&resources.requests), limits: of(&resources.limits) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn millicores_convert_to_cpu_shares_and_quota() {
        assert_eq!([cpu_shares(0), cpu_shares(1), cpu_shares(250)], [2, 2, 256]);
        // The API takes such amounts.
        assert_eq!(cpu_shares(i64::MAX), MAX_SHARES);
        assert!(cpu_quota(i64::MAX) > 0);
        assert_eq!([cpu_quota(0), cpu_quota(1), cpu_quota(250)], [0, 1000, 25_000]);
    }
}
