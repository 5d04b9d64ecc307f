//! The node's settings that also exist in a KubeletConfiguration, with the same field names, and the settings of the container runtime.
//! This module has only plain data types.
//!
//! Upstream: `pkg/kubelet/apis/config/types.go`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use component_helpers::Quantity;

use super::NodeTaint;
use crate::sysctls::DefaultSysctls;
use crate::thresholds::{MinimumReclaim, Thresholds};

/// Reserved quantities by resource name: `cpu`, `memory`, `ephemeral-storage`, `pid`, `hugepages-SIZE`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Reserved(pub BTreeMap<String, Quantity>);

impl Reserved {
    /// Returns the reserved amount of `resource`, as a number of bytes or of process ids, or `None` if the resource is not listed.
    pub fn value(&self, resource: &str) -> Option<u64> {
        u64::try_from(self.0.get(resource)?.value()).ok()
    }

    /// Returns the reserved CPU in millicores.
    pub fn cpu_millis(&self) -> Option<u64> {
        u64::try_from(self.0.get("cpu")?.milli_value()).ok()
    }
}

/// The driver that creates and manages cgroups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupDriver {
    Cgroupfs,
    Systemd,
}

/// The CPU manager's policy, which decides whether containers can get exclusive CPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CpuManagerPolicy {
    #[default]
    None,
    Static,
}

/// Options of the CPU manager's static policy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuManagerPolicyOptions {
    /// Containers get whole cores, with all their threads.
    pub full_pcpus_only: bool,
    /// Whether all pods are kept off the reserved CPUs.
    pub strict_cpu_reservation: bool,
}

/// The shutdown grace period of pods whose priority is between this entry's and the next listed priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PriorityGracePeriod {
    pub priority: i32,
    pub period: Duration,
}

/// The settings from the kubelet's flags and its configuration file.
#[derive(Debug, Clone)]
pub struct KubeletConfig {
    pub node_labels: BTreeMap<String, String>,
    pub register_with_taints: Vec<NodeTaint>,
    pub provider_id: Option<String>,
    /// `--cloud-provider=external`: a cloud controller manager initializes the Node and sets its addresses.
    pub external_cloud_provider: bool,
    pub max_pods: u32,
    pub seccomp_default: bool,
    pub default_pod_sysctls: DefaultSysctls,
    /// The size in bytes at which a container's log file is rotated.
    pub container_log_max_size: u64,
    /// The maximum number of log files per container, including the current file.
    pub container_log_max_files: usize,
    pub container_log_monitor_interval: Duration,
    pub serialize_image_pulls: bool,
    /// The maximum number of concurrent image pulls. Zero means no limit, unless pulls are serialized.
    pub max_parallel_image_pulls: u16,
    /// The maximum number of image pulls per second. Zero means no limit.
    pub registry_pull_qps: u32,
    pub registry_burst: u32,
    /// Whether a pod's credentials are verified for an image that is already pulled. False if `imagePullCredentialsVerificationPolicy` is
    /// `NeverVerify`.
    pub verify_image_pull_credentials: bool,
    /// The disk usage in percent at which image garbage collection starts. 100 disables collection by disk usage.
    pub image_gc_high_threshold_percent: u8,
    pub image_gc_low_threshold_percent: u8,
    pub image_minimum_gc_age: Duration,
    /// How long an image may stay unused before it is garbage collected. Zero means no limit.
    pub image_maximum_gc_age: Duration,
    pub eviction_hard: Thresholds,
    pub eviction_soft: Thresholds,
    /// The grace period of each soft eviction threshold, keyed by signal name.
    pub eviction_soft_grace_period: BTreeMap<String, Duration>,
    pub eviction_minimum_reclaim: MinimumReclaim,
    /// The maximum grace period of pods in a soft eviction. With `None`, pods get their own grace period.
    pub eviction_max_pod_grace_period: Option<Duration>,
    pub eviction_pressure_transition_period: Duration,
    /// Whether pods' limits of ephemeral storage are enforced.
    pub local_storage_capacity_isolation: bool,
    pub system_reserved: Reserved,
    pub kube_reserved: Reserved,
    /// The levels at which node allocatable is enforced: `pods`, or an empty list.
    pub enforce_node_allocatable: Vec<String>,
    /// The maximum number of processes in a pod. `None` means half of what all pods together may have; 0 or less means no limit.
    pub pod_pids_limit: Option<i64>,
    /// Whether CPU limits are enforced.
    pub cpu_cfs_quota: bool,
    /// Whether `memorySwap.swapBehavior` is `LimitedSwap`.
    pub limited_swap: bool,
    /// The point between a container's memory request and its memory limit at which the container is throttled, as a fraction of that
    /// range. With `None`, no container is throttled.
    pub memory_throttling_factor: Option<f64>,
    /// The cgroup driver. With `None`, a driver is chosen that suits the machine and the container runtime.
    pub cgroup_driver: Option<CgroupDriver>,
    pub cpu_manager_policy: CpuManagerPolicy,
    pub cpu_manager_policy_options: CpuManagerPolicyOptions,
    pub cpu_manager_reconcile_period: Duration,
    /// The numbers of the CPUs that are reserved for the system, in ascending order.
    pub reserved_system_cpus: Vec<u32>,
    pub shutdown_grace_period: Duration,
    pub shutdown_grace_period_critical_pods: Duration,
    /// Shutdown grace periods by pod priority. If not empty, this replaces `shutdown_grace_period` and
    /// `shutdown_grace_period_critical_pods`.
    pub shutdown_grace_period_by_pod_priority: Vec<PriorityGracePeriod>,
    /// The path of the static pod manifests. `None` means the default folder, and an empty path disables static pods.
    pub static_pod_path: Option<PathBuf>,
    pub enable_system_log_handler: bool,
}

impl Default for KubeletConfig {
    fn default() -> Self {
        Self {
            node_labels: BTreeMap::new(),
            register_with_taints: Vec::new(),
            provider_id: None,
            external_cloud_provider: false,
            max_pods: 110,
            seccomp_default: false,
            default_pod_sysctls: DefaultSysctls::default(),
            container_log_max_size: 10 << 20,
            container_log_max_files: 5,
            container_log_monitor_interval: Duration::from_secs(10),
            serialize_image_pulls: false,
            max_parallel_image_pulls: 0,
            registry_pull_qps: 0,
            registry_burst: 10,
            verify_image_pull_credentials: true,
            image_gc_high_threshold_percent: 85,
            image_gc_low_threshold_percent: 80,
            image_minimum_gc_age: Duration::from_secs(120),
            image_maximum_gc_age: Duration::ZERO,
            eviction_hard: Thresholds::default_hard(),
            eviction_soft: Thresholds::default(),
            eviction_soft_grace_period: BTreeMap::new(),
            eviction_minimum_reclaim: MinimumReclaim::default(),
            eviction_max_pod_grace_period: Some(Duration::ZERO),
            eviction_pressure_transition_period: Duration::from_secs(300),
            local_storage_capacity_isolation: true,
            system_reserved: Reserved::default(),
            kube_reserved: Reserved::default(),
            enforce_node_allocatable: vec!["pods".into()],
            pod_pids_limit: None,
            cpu_cfs_quota: true,
            limited_swap: false,
            memory_throttling_factor: None,
            cgroup_driver: None,
            cpu_manager_policy: CpuManagerPolicy::None,
            cpu_manager_policy_options: CpuManagerPolicyOptions::default(),
            cpu_manager_reconcile_period: Duration::from_secs(10),
            reserved_system_cpus: Vec::new(),
            shutdown_grace_period: Duration::from_secs(90),
            shutdown_grace_period_critical_pods: Duration::from_secs(30),
            shutdown_grace_period_by_pod_priority: Vec::new(),
            static_pod_path: None,
            enable_system_log_handler: true,
        }
    }
}

/// The settings of the container runtime and of image pulls. The fields are named after the corresponding k3s flags. Paths are absolute,
/// and `None` selects the default.
#[derive(Debug, Clone, Default)]
pub struct RuntimeConfig {
    /// The path of `registries.yaml`.
    pub private_registry: Option<PathBuf>,
    pub snapshotter: Option<String>,
    pub selinux: Option<bool>,
    pub default_runtime: Option<String>,
    pub image_credential_provider_config: Option<PathBuf>,
    pub image_credential_provider_bin_dir: Option<PathBuf>,
}
