//! Converts a container's resource requests and limits to cgroup settings. Only [`Kernel::read`] does I/O, and the only other state that is
//! read is the CPU manager's current assignment.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_container_linux.go`.

use std::collections::HashMap;
use std::path::Path;

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Pod};
use node_core::requirements::{amount, limit_as_a_whole};
use node_core::{requirements, spec};
use node_resources::cgroups::Cgroups;
use node_resources::cpu_manager::CpuManager;

/// The CPU quota that means no limit. Unlike 0, it also removes the quota of a running container.
const NO_QUOTA: i64 = -1;

/// The properties of the machine that decide how resources are passed to the runtime.
#[derive(Debug, Clone, Default)]
pub struct Kernel {
    /// The machine's total memory, in bytes.
    pub memory_bytes: i64,
    /// Whether this process may lower an OOM score, which needs `CAP_SYS_RESOURCE`.
    pub(crate) may_lower_oom_score: bool,
    /// Whether the machine uses cgroup v2.
    pub unified: bool,
    /// Whether swap can be limited.
    pub(crate) counts_swap: bool,
    pub swap: requirements::Swap,
    pub throttling: Option<requirements::Throttling>,
    /// Sizes of huge pages, in bytes.
    pub huge_pages: Vec<u64>,
    /// Whether CPU limits are not enforced (`--cpu-cfs-quota=false`).
    pub(crate) ignores_cpu_limits: bool,
    pub cpu_manager: CpuManager,
}

impl Kernel {
    /// Reads the properties of the running kernel.
    pub fn read(memory_bytes: i64, cgroups: &Cgroups) -> Kernel {
        let unified = cgroups.is_unified();
        let swap = if unified {
            // The root has no such file, whatever the kernel can.
            std::fs::read_dir("/sys/fs/cgroup")
                .into_iter()
                .flatten()
                .flatten()
                .any(|e| e.path().join("memory.swap.max").exists())
        } else {
            Path::new("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes").exists()
        };
        let sizes = std::fs::read_dir("/sys/kernel/mm/hugepages");
        let size = |entry: std::fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let kilobytes = name.strip_prefix("hugepages-")?.strip_suffix("kB")?;
            Some(kilobytes.parse::<u64>().ok()? << 10)
        };
        Kernel {
            memory_bytes,
            may_lower_oom_score: may_lower_oom_score(),
            unified,
            counts_swap: swap,
            swap: cgroups.swap(),
            throttling: cgroups.throttling(),
            huge_pages: sizes.into_iter().flatten().flatten().filter_map(size).collect(),
            ignores_cpu_limits: !cgroups.settings().cpu_cfs_quota,
            cpu_manager: cgroups.cpu_manager().clone(),
        }
    }
}

/// Whether the effective capabilities hold CAP_SYS_RESOURCE (bit 24).
fn may_lower_oom_score() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|l| l.strip_prefix("CapEff:"));
    mask.and_then(|m| u64::from_str_radix(m.trim(), 16).ok()).is_some_and(|m| m & (1 << 24) != 0)
}

/// Returns a container's resources as cgroup settings. A container without a limit gets the limit of its pod.
pub(crate) fn linux_resources(pod: &Pod, container: &Container, kernel: &Kernel) -> cri::LinuxContainerResources {
    let limit = |name: &str| {
        let own = requirements::limit(container, name).map_or(0, |q| amount(name, &q));
        if own > 0 { own } else { limit_as_a_whole(pod, name) }
    };
    let (cpu, memory) = (limit("cpu"), limit("memory"));
    let request = requirements::request(container, "cpu").map_or(cpu, |q| amount("cpu", &q));
    let score = requirements::oom_score_adj(pod, container, kernel.memory_bytes);
    let mut found = cri::LinuxContainerResources {
        cpu_period: requirements::CPU_PERIOD_US,
        cpu_quota: requirements::cpu_quota(cpu),
        cpu_shares: requirements::cpu_shares(request),
        memory_limit_in_bytes: memory,
        oom_score_adj: if kernel.may_lower_oom_score { score } else { score.max(0) },
        hugepage_limits: huge_pages(kernel, limit),
        unified: unified(kernel, kernel.swap.limit(pod, container)),
        ..Default::default()
    };
    if let Some(throttling) = kernel.throttling {
        let high = throttling.of_container(pod, container);
        // Without `max`, a resize would leave the former value.
        let high = high.map_or("max".to_owned(), |bytes| bytes.to_string());
        found.unified.insert("memory.high".to_owned(), high);
    }
    let cpus = kernel.cpu_manager.cpus(spec::uid(pod), &container.name);
    if kernel.ignores_cpu_limits || cpus.as_ref().is_some_and(|cpus| cpus.is_exclusive) {
        found.cpu_quota = NO_QUOTA;
    }
    found.cpuset_cpus = cpus.map(|cpus| cpus.set.to_string()).unwrap_or_default();
    if !kernel.unified && kernel.counts_swap {
        // Memory and swap together: no swap.
        found.memory_swap_limit_in_bytes = memory;
    }
    found
}

/// Returns a container's cgroup v2 settings: its swap limit, and `memory.oom.group`, so that all its processes are killed together when it
/// runs out of memory.
fn unified(kernel: &Kernel, swap_bytes: u64) -> HashMap<String, String> {
    let group = kernel.unified.then_some(("memory.oom.group", 1));
    let swap = (kernel.unified && kernel.counts_swap).then_some(("memory.swap.max", swap_bytes));
    let both = group.into_iter().chain(swap);
    both.map(|(k, v)| (k.to_string(), v.to_string())).collect()
}

/// Returns the container's limit for each huge page size of the machine, which is zero if it asked for none.
fn huge_pages(kernel: &Kernel, limit: impl Fn(&str) -> i64) -> Vec<cri::HugepageLimit> {
    let one = |bytes: &u64| {
        // Kubernetes and the kernel's cgroups name the same size in two ways.
        let (number, unit) = match bytes {
            b if b % (1 << 30) == 0 => (b >> 30, "G"),
            b if b % (1 << 20) == 0 => (b >> 20, "M"),
            b => (b >> 10, "K"),
        };
        let limit = limit(&format!("hugepages-{number}{unit}i"));
        cri::HugepageLimit { page_size: format!("{number}{unit}B"), limit: u64::try_from(limit).unwrap_or(0) }
    };
    kernel.huge_pages.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn of(kernel: &Kernel, container: Value, pod: Value) -> cri::LinuxContainerResources {
        let spec = json!({"containers": [{"name": "c", "resources": container}], "resources": pod});
        let pod: Pod = serde_json::from_value(json!({ "spec": spec })).expect("a pod");
        linux_resources(&pod, &spec::containers(&pod)[0], kernel)
    }

    #[test]
    fn containers_without_a_limit_get_the_pod_level_limit() {
        let pod = json!({"limits": {"cpu": "2", "memory": "64Mi", "hugepages-2Mi": "4Mi"}});
        let kernel = Kernel { huge_pages: vec![2 << 20, 1 << 30], ..Default::default() };
        let none = of(&kernel, json!({}), pod.clone());
        assert_eq!((none.memory_limit_in_bytes, none.cpu_quota, none.cpu_shares), (64 << 20, 200_000, 2048));
        let pages = none.hugepage_limits.iter();
        let pages: Vec<_> = pages.map(|p| (p.page_size.as_str(), p.limit)).collect();
        assert_eq!(pages, [("2MB", 4 << 20), ("1GB", 0)]);
        let own = json!({"limits": {"memory": "1Mi"}, "requests": {"cpu": "1"}});
        let own = of(&kernel, own, pod);
        assert_eq!((own.memory_limit_in_bytes, own.cpu_quota, own.cpu_shares), (1 << 20, 200_000, 1024));
    }

    #[test]
    fn container_memory_is_throttled_only_with_a_throttling_factor_and_the_feature_gate() {
        for (factor, is_on, expected) in
            [(None, true, None), (Some(0.5), false, Some("max")), (Some(0.5), true, Some("524288"))]
        {
            let throttling =
                factor.map(|factor| requirements::Throttling { factor, node_bytes: 1 << 20, is_enabled: is_on });
            let kernel = Kernel { throttling, ..Default::default() };
            let found = of(&kernel, json!({}), json!(null)).unified;
            assert_eq!(found.get("memory.high").map(String::as_str), expected);
        }
    }

    #[test]
    fn all_processes_of_a_container_are_oom_killed_together_and_swap_is_off() {
        let check = |unified, expect: &[(&str, &str)], swap| {
            let kernel = Kernel { unified, counts_swap: true, ..Default::default() };
            let found = of(&kernel, json!({"limits": {"memory": "7"}}), json!(null));
            let expect = expect.iter().map(|(k, v)| (k.to_string(), v.to_string()));
            let expect: HashMap<String, String> = expect.collect();
            assert_eq!(found.unified, expect);
            assert_eq!(found.memory_swap_limit_in_bytes, swap);
        };
        check(true, &[("memory.oom.group", "1"), ("memory.swap.max", "0")], 0);
        check(false, &[], 7);
    }
}
