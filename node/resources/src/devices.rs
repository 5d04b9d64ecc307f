//! Devices for containers: from device plugins (`plugins`) and from the drivers of ResourceClaims (`dra`), and the API that reports which
//! container has which (`pod_resources`).
//!
//! A pod's worker requests its devices before it creates the sandbox, and releases them when all containers have stopped. Until then no
//! other pod gets them, regardless of the first pod's state in the API. Assignments are checkpointed before a container can use them, and
//! are written on the container too (`recovery`), so a lost checkpoint gives no device a second owner (ADR 0078).
//!
//! Upstream: `pkg/kubelet/cm/container_manager_linux.go`.

mod checkpoint;
mod dra;
mod plugins;
mod pod_resources;
mod recovery;
mod run_options;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use features::Features;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use node_core::config::AgentConfig;
use node_core::pod_set::PodSet;
use node_core::spec;
use node_core::tasks::Tasks;
use node_runtime::cri::{Cri, describe};
use node_runtime::plugin_manager::PluginManager;
use node_volumes::Volumes;
use tokio::sync::{OnceCell, watch};
use tonic::Status;

use crate::allocation::Allocations;
use dra::Dra;
pub use dra::is_backed_by_dra;
pub use plugins::Capacities;
use plugins::DevicePlugins;
pub use run_options::RunOptions;

/// The delay before the agent tries again to release devices that are still allocated to a pod from before the agent's restart.
const RELEASE_RETRY: Duration = Duration::from_secs(10);

/// The parts of the agent that device management depends on.
pub struct Dependencies {
    pub config: Arc<AgentConfig>,
    pub volumes: Arc<Volumes>,
    pub allocations: Arc<Allocations>,
    pub node: watch::Sender<Arc<Node>>,
    pub devices: Arc<Devices>,
}

/// Why a pod or a container does not get its devices, or cannot give them back.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error(transparent)]
    Plugin(#[from] plugins::AllocateError),
    /// The pod fails because it has waited too long for a device plugin to provide its devices. A kubelet would fail it without waiting.
    #[error("Allocate failed due to {0}, which is unexpected")]
    Unavailable(plugins::AllocateError),
    #[error("prepare dynamic resources: {0}")]
    Prepare(dra::ClaimError),
    #[error("unprepare dynamic resources: {0}")]
    Unprepare(dra::ClaimError),
    #[error(transparent)]
    NoCdi(#[from] run_options::NoCdi),
    #[error("failed to ask the container runtime: {}", describe(.0))]
    Runtime(Box<Status>),
}

impl From<Status> for DeviceError {
    fn from(status: Status) -> Self {
        Self::Runtime(Box::new(status))
    }
}

/// The node's devices, and the pods that have them.
pub struct Devices {
    plugins: Arc<DevicePlugins>,
    dra: Arc<Dra>,
    cri: Cri,
    /// Set once the device assignments have been recovered from the annotations of the runtime's containers. These annotations take
    /// precedence over the checkpoint files.
    recovered: OnceCell<()>,
    /// Signals that a plugin, a driver or the health of a device has changed.
    changes: watch::Sender<()>,
}

impl Devices {
    /// Loads the device state from the checkpoints in `directory`.
    pub fn load(directory: &Path, boot_id: &str, client: kube::Client, cri: Cri, features: Features) -> Devices {
        let changes = watch::Sender::new(());
        Devices {
            plugins: Arc::new(DevicePlugins::load(directory, boot_id, changes.clone())),
            dra: Arc::new(Dra::load(directory, boot_id, client, features, changes.clone())),
            cri,
            recovered: OnceCell::new(),
            changes,
        }
    }

    /// Returns a receiver of the capacity that device plugins add to the Node.
    pub fn capacities(&self) -> watch::Receiver<Capacities> {
        self.plugins.capacities()
    }

    /// Allocates the pod's devices from device plugins, and has the DRA drivers prepare its ResourceClaims. It must be called only while
    /// none of the pod's containers is running.
    pub async fn prepare(&self, pod: &Pod) -> Result<(), DeviceError> {
        if !may_use_devices(pod) {
            return Ok(());
        }
        self.recover().await?;
        let allocated = self.plugins.allocate(pod).await;
        if self.plugins.has_waited_too_long(pod, allocated.is_err()) {
            return allocated.map_err(DeviceError::Unavailable);
        }
        allocated?;
        self.dra.prepare(pod).await.map_err(DeviceError::Prepare)
    }

    /// Returns the device settings with which to create the container. Call it before each start, since a plugin may reset its devices
    /// then.
    pub async fn run_options(&self, pod: &Pod, container: &Container) -> Result<RunOptions, DeviceError> {
        if !may_use_devices(pod) {
            return Ok(RunOptions::default());
        }
        self.recover().await?;
        self.dra.prepare(pod).await.map_err(DeviceError::Prepare)?;
        let mut options = self.plugins.pre_start(pod, container).await?;
        options.add_cdi_devices(self.dra.cdi_devices(pod, container));
        if !options.cdi_devices.is_empty() {
            let (version, status) = (self.cri.version().await?, self.cri.status(true).await?);
            options.check_cdi(&version, &status)?;
        }
        options.annotations.extend(self.annotation(pod, container));
        Ok(options)
    }

    /// Releases the pod's devices and claims. None of its containers may be running.
    pub async fn release(&self, uid: &str) -> Result<(), DeviceError> {
        // One that is under way must not bring the pod back. A later one does not see it.
        let _ = self.recover().await;
        self.plugins.release(uid);
        let unprepared = self.dra.unprepare(uid).await;
        unprepared.map_err(DeviceError::Unprepare)
    }

    /// Returns whether the pod still holds any devices or claims.
    pub fn holds(&self, uid: &str) -> bool {
        self.owners().iter().any(|owner| owner == uid)
    }

    fn owners(&self) -> Vec<String> {
        [self.plugins.owners(), self.dra.owners()].concat()
    }

    /// Sets `allocatedResourcesStatus` of the pod's containers.
    pub fn add_health(&self, pod: &Pod, status: &mut PodStatus) {
        if !may_use_devices(pod) {
            return;
        }
        for status in status.container_statuses.iter_mut().flatten() {
            let Some(container) = spec::container(pod, &status.name) else {
                continue;
            };
            let mut all = self.plugins.health(pod, container);
            all.extend(self.dra.health(pod, container));
            status.allocated_resources_status = Some(all).filter(|all| !all.is_empty());
        }
    }

    /// Wakes the workers of pods with devices whenever the health of a device changes, so that they report it. Never returns.
    async fn wake_owners(&self, pods: &dyn PodSet) {
        let mut changes = self.changes.subscribe();
        loop {
            for uid in self.owners() {
                pods.wake(&uid);
            }
            let _ = changes.changed().await;
        }
    }

    /// Releases the devices that the checkpoint assigns to pods which the node no longer knows. Such a pod has no pod worker, which would
    /// otherwise release its devices.
    async fn release_orphans(&self, pods: &dyn PodSet) {
        while self.recover().await.is_err() {
            tokio::time::sleep(RELEASE_RETRY).await;
        }
        pods.synced().await;
        let (owners, known) = (self.owners(), pods.list());
        let is_known = |uid: &String| known.iter().any(|pod| spec::uid(pod) == uid);
        let orphans = owners.into_iter().filter(|uid| !is_known(uid));
        let release = |uid: String| async move {
            while let Err(error) = self.release(&uid).await {
                tracing::warn!(%error, uid, "failed to release the devices of an orphaned pod");
                tokio::time::sleep(RELEASE_RETRY).await;
            }
        };
        let releases: Vec<_> = orphans.map(release).collect();
        futures::future::join_all(releases).await;
    }
}

/// Returns whether the pod has a ResourceClaim or an extended resource. Device management does no work for other pods.
fn may_use_devices(pod: &Pod) -> bool {
    let claims = pod.spec.iter().flat_map(|spec| &spec.resource_claims);
    let resources = spec::all_containers(pod).flat_map(|container| &container.resources);
    let mut names = resources.flat_map(|r| r.limits.iter().flatten());
    claims.flatten().next().is_some() || names.any(|(name, _)| name.contains('/'))
}

/// Opens the sockets for plugins of all types and for the pod-resources API, and starts the tasks that manage devices.
pub fn start(tasks: &Tasks, deps: &Arc<Dependencies>, pods: &Arc<dyn PodSet>) {
    let (devices, directory) = (&deps.devices, deps.volumes.kubelet_dir());
    let registry = plugins::Registry::new(&devices.plugins, directory, &tasks.stop);
    let manager = PluginManager {
        directory: directory.registry(),
        handlers: vec![
            deps.volumes.plugin_handler(),
            devices.dra.plugin_handler(directory),
            Arc::new(registry.clone()),
        ],
    };
    tasks.supervise("plugin-manager", manager, PluginManager::run);
    tasks.keep_running("device-plugin-socket", registry, plugins::Registry::serve);
    let state = (deps.clone(), pods.clone());
    tasks.keep_running("pod-resources-socket", state.clone(), |(deps, pods)| pod_resources::serve(deps, pods));
    tasks.keep_running("devices-task", state, |(deps, pods)| async move {
        let devices = &deps.devices;
        tokio::join!(
            devices.wake_owners(&*pods),
            devices.release_orphans(&*pods),
            devices.plugins.expire(deps.node.subscribe()),
            devices.dra.wipe_slices(&deps.config.node_name),
        );
    });
}
