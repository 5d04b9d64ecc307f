//! Computes the limits of each cgroup above the containers' own cgroups. It does no I/O.
//!
//! Upstream: `pkg/kubelet/cm/helpers_linux.go`, `pkg/kubelet/cm/qos_container_manager_linux.go`.

use node_core::config::KubeletConfig;
use node_core::requirements::{PodResources, QosClass, cpu_quota, cpu_shares};

use super::Cgroup;
use super::limit::Limit;
use crate::cgroups::reserved::{Reservations, Reserve};

/// The configuration of the cgroup tree, with its defaults filled in.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    pub reservations: Reservations,
    /// The most processes and threads of one pod.
    pub pod_pids: Option<u64>,
    /// Whether CPU limits are enforced.
    pub cpu_cfs_quota: bool,
    /// The limits of the cgroup that contains all pods. The eviction thresholds are not subtracted from them, so that pods are evicted
    /// before the kernel's OOM killer acts.
    all_pods: Reserve,
}

impl Settings {
    pub(super) fn new(config: &KubeletConfig, capacity: Reserve, reservations: Reservations) -> Settings {
        let left = capacity.without(reservations.total());
        let is_enforced = config.enforce_node_allocatable.iter().any(|e| e == "pods");
        // By default a pod that forks without end leaves the others half.
        let pod_pids = match config.pod_pids_limit {
            Some(limit) => u64::try_from(limit).unwrap_or(0),
            None => left.pids / 2,
        };
        Settings {
            reservations,
            // The kernel takes no limit above the most process ids that it can have.
            pod_pids: positive(pod_pids.min(capacity.pids)),
            cpu_cfs_quota: config.cpu_cfs_quota,
            all_pods: if is_enforced { left } else { capacity },
        }
    }

    /// Returns the limits of `kubepods` and of the QoS classes below it. Under CPU contention, pods that request no CPU get only what is
    /// left.
    pub(super) fn shared_limits(&self, burstable_cpu_millis: i64) -> [(Cgroup, Vec<Limit>); 3] {
        let all = self.all_pods;
        let of_all = vec![
            shares(i64::try_from(all.cpu_millis).unwrap_or(i64::MAX)),
            Limit::Memory(positive(all.memory_bytes)),
            Limit::Pids(positive(all.pids)),
        ];
        let class = |class, millis| (Cgroup::Class(class), vec![shares(millis)]);
        [(Cgroup::Pods, of_all), class(QosClass::Burstable, burstable_cpu_millis), class(QosClass::BestEffort, 0)]
    }

    /// Returns the limits of a pod's cgroup. A pod with exclusive CPUs gets no CPU quota, which would throttle it on CPUs that nobody else
    /// may use.
    pub(super) fn pod_limits(&self, sum: PodResources, has_exclusive_cpus: bool) -> Vec<Limit> {
        let has_quota = self.cpu_cfs_quota && !has_exclusive_cpus;
        let quota = positive(cpu_quota(sum.cpu_limit).unsigned_abs());
        vec![
            shares(sum.cpu_request),
            Limit::Quota(quota.filter(|_| has_quota)),
            Limit::Memory(positive(sum.memory_limit.unsigned_abs())),
            Limit::Pids(self.pod_pids),
        ]
    }
}

fn shares(cpu_millis: i64) -> Limit {
    Limit::Shares(cpu_shares(cpu_millis).unsigned_abs())
}

/// Returns `value` as a limit, or `None` if it is 0 or too large for the kernel to distinguish from unlimited.
fn positive(value: u64) -> Option<u64> {
    (1..1 << 62).contains(&value).then_some(value)
}
