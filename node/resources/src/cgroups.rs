//! Manages the cgroup tree above the containers: `kubepods`, its QoS classes, and one cgroup for each pod. It supports cgroup v1 and v2,
//! through cgroupfs or systemd.
//!
//! The limits of a pod as a whole are set here, and the container runtime sets those of containers. If a pod's limits cannot be set, the
//! pod runs without them, and `enforce` tries again.
//!
//! Upstream: `pkg/kubelet/cm`.

mod driver;
pub mod enforce;
mod limit;
mod name;
mod orphans;
mod private_socket;
mod processes;
pub mod reserved;
mod settings;
mod systemd;
#[cfg(test)]
mod tests;
mod tree;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use component_metrics::{Component, DEFAULT_BUCKETS, HistogramVec};
use features::{Gate, KubernetesVersion};
use k8s_openapi::api::core::v1::Pod;
use node_core::config::AgentConfig;
use node_core::requirements::{PodResources, Swap, Throttling, pod_resources};
use node_core::spec;
use node_runtime::container_runtime::Runtime;
use tokio::sync::{Mutex, Notify};

pub use driver::Driver;
use limit::Limit;
pub use name::Cgroup;
pub(crate) use processes::kill_below;
use settings::Settings;
use tree::Tree;

use crate::cgroups::reserved::{Reservations, Reserve};
use crate::cpu_manager::CpuManager;
use crate::machine::Machine;

static DURATIONS: HistogramVec<1> = Component::Kubelet.histogram(
    "kubelet_cgroup_manager_duration_seconds",
    "Time to create, update or destroy a pod's cgroup",
    ["operation_type"],
    &DEFAULT_BUCKETS,
);

/// The reason why a cgroup limit could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum CgroupError {
    #[error("cannot write {}: {source}", path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error("systemd unit {slice}: {source}")]
    Systemd { slice: String, source: private_socket::CallError },
    #[error("{path} uses {used} bytes of memory; its limit of {limit} is set once it uses less")]
    InUse { path: String, used: u64, limit: u64 },
}

/// The cgroup tree of this node.
#[derive(Debug, Clone)]
pub struct Cgroups {
    tree: Tree,
    /// The cgroup driver that is used for new pods.
    driver: Driver,
    /// Whether the cgroup driver is taken from the container runtime. This is needed when somebody other than the agent may change the
    /// runtime's cgroup driver.
    follows_runtime: bool,
    settings: Settings,
    cpu_manager: CpuManager,
    swap: Swap,
    throttling: Option<Throttling>,
    /// The lock that is held while resource limits are written to cgroups.
    writing: Arc<Mutex<()>>,
    requests_changed: Arc<Notify>,
}

/// Returns the process limit of the whole node, if the node runs in a container that has one.
pub(crate) fn root_pid_limit() -> Option<u64> {
    Tree::detect().read("/", Limit::Pids(None))
}

fn swap_for_pods(config: &AgentConfig, machine: &Machine) -> Swap {
    if !config.kubelet.limited_swap {
        return Swap::default();
    }
    if !Tree::detect().unified || machine.swap_bytes == 0 {
        tracing::warn!("LimitedSwap has no effect: it needs cgroup v2, and swap that is on when the agent starts");
        return Swap::default();
    }
    let counts_pod_level = config.features.since(KubernetesVersion::V1_38);
    Swap { swap_bytes: machine.swap_bytes, memory_bytes: machine.memory_bytes, counts_pod_level }
}

fn throttling(config: &AgentConfig, machine: &Machine, reservations: Reservations) -> Option<Throttling> {
    let factor = config.kubelet.memory_throttling_factor?;
    let unified = Tree::detect().unified;
    let is_enabled = config.features.enabled(Gate::MemoryQoS);
    if !unified || !is_enabled {
        tracing::warn!("--memory-throttling-factor has no effect: it needs cgroup v2 and the feature gate MemoryQoS");
    }
    let reserved = reservations.total().memory_bytes;
    let node_bytes = machine.memory_bytes.saturating_sub(reserved);
    unified.then_some(Throttling { factor, node_bytes, is_enabled })
}

impl Cgroups {
    /// Detects the machine's cgroup tree, and uses default settings. That is enough to read the tree and to remove the cgroups of pods.
    pub fn detect(driver: Driver) -> Cgroups {
        Cgroups {
            tree: Tree::detect(),
            driver,
            follows_runtime: false,
            settings: Settings::default(),
            cpu_manager: CpuManager::default(),
            swap: Swap::default(),
            throttling: None,
            writing: Arc::default(),
            requests_changed: Arc::default(),
        }
    }

    /// Asks the container runtime for its cgroup driver, and sets the limits of the `kubepods` cgroup before the first pod starts.
    pub async fn open(config: &AgentConfig, machine: &Machine, runtime: &Runtime) -> Cgroups {
        let own = runtime.cgroup_driver.map(Driver::from);
        let configured = config.kubelet.cgroup_driver.map(Driver::from);
        let driver = Driver::in_use(&runtime.cri, own, configured).await;
        let reservations = Reservations::of(config, machine);
        let cgroups = Cgroups {
            follows_runtime: own != Some(driver),
            settings: Settings::new(&config.kubelet, Reserve::capacity(machine), reservations),
            cpu_manager: CpuManager::open(config, reservations.total().cpu_millis),
            swap: swap_for_pods(config, machine),
            throttling: throttling(config, machine, reservations),
            ..Cgroups::detect(driver)
        };
        tracing::info!(?driver, unified = cgroups.tree.unified, "found the cgroup tree");
        // Until the pods are known, Burstable ones may have as much as they can have requested.
        let burstable = i64::try_from(machine.cpus * 1000).unwrap_or(0);
        // `enforce` tries again at once, and reports.
        let _ = cgroups.restore_shared(burstable, enforce::Lower::Raise).await;
        cgroups
    }

    /// Returns whether the machine uses cgroup v2.
    pub fn is_unified(&self) -> bool {
        self.tree.unified
    }

    pub fn driver(&self) -> Driver {
        self.driver
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn swap(&self) -> Swap {
        self.swap
    }

    /// Returns the configuration for throttling the memory of pods. It applies only while the feature gate `MemoryQoS` is on.
    pub fn throttling(&self) -> Option<Throttling> {
        self.throttling
    }

    pub fn cpu_manager(&self) -> &CpuManager {
        &self.cpu_manager
    }

    /// Returns the cgroup driver (cgroupfs or systemd) that manages an existing cgroup. This may differ from the configured driver, because
    /// containerd keeps using a sandbox's original driver for all of its containers, even after containerd's configuration has changed.
    fn driver_of(&self, cgroup: &Cgroup) -> Driver {
        let other = self.driver.other();
        match cgroup {
            Cgroup::Pod(..) if self.tree.exists(&cgroup.path(other)) => other,
            _ => self.driver,
        }
    }

    /// Returns the path of a cgroup, relative to the root of the cgroup tree.
    pub fn path(&self, cgroup: &Cgroup) -> String {
        cgroup.path(self.driver_of(cgroup))
    }

    /// Returns the directory that holds the files of `controller` for the cgroup at `path`. `path` is as [`Self::path`] returns it.
    pub fn directory(&self, controller: &str, path: &str) -> PathBuf {
        self.tree.directory(controller, path)
    }

    /// The `cgroup_parent` of a pod's containers.
    pub fn pod_parent(&self, pod: &Pod) -> String {
        let cgroup = Cgroup::of(pod);
        match self.driver_of(&cgroup) {
            Driver::Cgroupfs => cgroup.path(Driver::Cgroupfs),
            Driver::Systemd => cgroup.slice(),
        }
    }

    /// Prepares the pod's cgroup for a new sandbox.
    ///
    /// # Errors
    ///
    /// Fails if the cgroup cannot be created, or if the pod-level limits in `spec.resources` cannot be set. Other failures to set limits
    /// are ignored, because the runtime enforces the limits of each container.
    pub async fn create_pod(&self, pod: &Pod) -> Result<(), CgroupError> {
        let (cgroup, _writing) = (Cgroup::of(pod), self.writing.lock().await);
        let started = Instant::now();
        self.remove(&cgroup, self.driver.other()).await;
        let outcome = self.set(pod, self.driver, pod_resources(pod)).await;
        DURATIONS.with(["create"]).observe_since(started);
        let resources = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
        let limits = resources.and_then(|resources| resources.limits.as_ref());
        let has_own_limits = limits.is_some_and(|limits| !limits.is_empty());
        if self.tree.exists(&cgroup.path(self.driver)) && !has_own_limits { Ok(()) } else { outcome }
    }

    /// Sets the limits of the pod's cgroup to `sum`, the total resources of the pod.
    pub async fn limit_pod(&self, pod: &Pod, sum: PodResources) {
        let _writing = self.writing.lock().await;
        let started = Instant::now();
        let _ = self.set(pod, self.driver_of(&Cgroup::of(pod)), sum).await;
        DURATIONS.with(["update"]).observe_since(started);
    }

    /// Removes the pod's cgroup and the cgroups below it, which are empty by now.
    pub async fn remove_pod(&self, uid: &str) {
        let _writing = self.writing.lock().await;
        let started = Instant::now();
        for cgroup in Cgroup::candidates(uid) {
            for driver in Driver::ALL {
                self.remove(&cgroup, driver).await;
            }
        }
        DURATIONS.with(["destroy"]).observe_since(started);
    }

    /// Schedules an update of the QoS classes' CPU weights from the requests of their pods.
    pub fn update_qos_cgroups(&self) {
        self.requests_changed.notify_one();
    }

    /// The memory that the pod uses now, in bytes.
    pub fn pod_memory(&self, pod: &Pod) -> Option<i64> {
        let used = self.tree.memory_usage(&self.path(&Cgroup::of(pod)))?;
        i64::try_from(used).ok()
    }

    /// Returns the memory usage in bytes of the cgroup at `path` (see [`Self::path`]), without the caches that the kernel can drop.
    pub(crate) fn unreclaimable_memory(&self, path: &str) -> u64 {
        self.tree.unreclaimable_memory(path)
    }

    /// Returns the CPUs on which the kernel allows the container `id` to run, or `None` if the container's `cpuset.cpus` is not found under
    /// the pod's cgroup, as when the runtime keeps the container's cgroup elsewhere.
    pub(crate) fn container_cpus(&self, pod: &Pod, id: &str) -> Option<String> {
        let of_pod = self.directory("cpuset", &self.path(&Cgroup::of(pod)));
        let names = [id.to_owned(), format!("cri-containerd-{id}.scope")];
        let read = |name| std::fs::read_to_string(of_pod.join(name).join("cpuset.cpus")).ok();
        names.into_iter().find_map(read)
    }

    fn pod_limits(&self, pod: &Pod, sum: PodResources) -> Vec<Limit> {
        let is_pinned = self.cpu_manager.has_exclusive_cpus(spec::uid(pod));
        let mut limits = self.settings.pod_limits(sum, is_pinned);
        if let Some(throttling) = self.throttling {
            let high = throttling.of_pod(pod, sum.memory_limit);
            limits.push(Limit::MemoryHigh(high));
        }
        // A kernel that does not count swap has no such file.
        let swap = self.swap.pod_limit(pod).map(|bytes| Limit::Swap(Some(bytes)));
        limits.extend(swap.filter(|limit| self.tree.file(&self.path(&Cgroup::Pods), *limit).exists()));
        limits
    }

    /// Returns those of `limits` that the kernel supports. For the systemd cgroup driver, their values are rounded to the precision that
    /// systemd can store.
    fn expressible(&self, driver: Driver, mut limits: Vec<Limit>) -> Vec<Limit> {
        limits.retain(|limit| self.tree.supports(*limit));
        match driver {
            Driver::Cgroupfs => limits,
            Driver::Systemd => limits.into_iter().map(Limit::rounded_for_systemd).collect(),
        }
    }

    async fn set(&self, pod: &Pod, driver: Driver, sum: PodResources) -> Result<(), CgroupError> {
        let limits = self.expressible(driver, self.pod_limits(pod, sum));
        let outcome = self.apply(&Cgroup::of(pod), driver, &limits).await;
        outcome.inspect_err(|error| tracing::warn!(%error, "failed to set the limits of the pod's cgroup"))
    }

    async fn apply(&self, cgroup: &Cgroup, driver: Driver, limits: &[Limit]) -> Result<(), CgroupError> {
        match driver {
            Driver::Cgroupfs => self.tree.apply(&cgroup.path(driver), limits),
            Driver::Systemd => systemd::apply(&cgroup.slice(), self.tree.unified, limits).await,
        }
    }

    async fn remove(&self, cgroup: &Cgroup, driver: Driver) {
        let path = cgroup.path(driver);
        if driver == Driver::Systemd
            && self.tree.exists(&path)
            && let Err(error) = systemd::stop(&cgroup.slice()).await
        {
            tracing::warn!(%error, "failed to stop the pod's slice");
        }
        // In cgroup v1 the runtime has also made it in the hierarchies that systemd leaves alone.
        self.tree.remove(&path);
    }
}
