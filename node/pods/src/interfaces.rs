//! The interfaces through which the pod workers reach the rest of the node.

mod launcher;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dyn_async::dyn_async;
use features::Features;
use futures::stream::BoxStream;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod, PodStatus};
use k8s_openapi::jiff::Timestamp;
use kube::runtime::watcher;
use node_core::events::Recorder;
use node_core::requirements::PodResources;
use node_core::self_fence::SelfFence;
use node_core::termination::Records;
use node_resources::allocation::Allocations;
use node_resources::cgroups::CgroupError;
use node_resources::devices::DeviceError;
use node_runtime::cri::StatusWithSignal;
use node_volumes::{Mounted, OperationError, Resize, VolumeError};
use serde_json::Value;
use tokio::sync::Notify;
use tonic::Status;

use crate::observed::Sandbox;
use crate::sandbox_health::SandboxHealth;
pub use launcher::{Isolation, Launch, Launcher, Pulled, SandboxError, StartError};

/// The parts of the agent that the pod workers depend on.
pub struct Dependencies {
    pub runtime: Arc<dyn Runtime>,
    pub volumes: Arc<dyn Volumes>,
    pub api: Arc<dyn Api>,
    pub clock: Arc<dyn Clock>,
    pub launcher: Arc<dyn Launcher>,
    pub resources: Arc<dyn Resources>,
    pub network: Arc<dyn Network>,
    pub recorder: Recorder,
    pub sandboxes: Arc<SandboxHealth>,
    pub allocations: Arc<Allocations>,
    pub terminations: Records,
    pub facts: NodeFacts,
    /// `None` without `--self-fence`.
    pub self_fence: Option<SelfFence>,
}

/// The properties of the node that appear in a pod's status.
#[derive(Debug, Clone)]
pub struct NodeFacts {
    /// The node's own addresses.
    pub host_ips: Vec<String>,
    /// The container runtime's name, such as `containerd`. It is the URL scheme of the container IDs in a pod's status.
    pub runtime_name: String,
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
}

/// The wall clock. Delays and timeouts use Tokio's clock.
pub trait Clock: Send + Sync {
    fn now(&self) -> Timestamp;

    /// Returns the duration until `time`, or zero if it has passed.
    fn until(&self, time: Timestamp) -> Duration {
        time.duration_since(self.now()).try_into().unwrap_or_default()
    }
}

/// An event of the container runtime that triggers a relist. It holds the id of the container or sandbox that ended, if the event names it.
pub type Trigger = Option<String>;

/// The CRI calls that pods need. Stopping or removing something that does not exist succeeds. A call that creates or starts something must
/// be awaited to completion: if it is cancelled, the runtime may leave a shim, a mount or a cgroup that it does not list.
#[dyn_async]
pub trait Runtime: Send + Sync {
    /// Returns whether the container runtime's lists of containers and sandboxes are complete, so that one which is not listed is really
    /// gone.
    fn lists_are_complete(&self) -> bool;
    /// Returns false while pods may run that the runtime has forgotten (ADR 0164).
    fn knows_all_pods(&self) -> bool;
    /// Waits, for a limited time, until the runtime can create containers.
    async fn ready(&self) -> Result<(), Status>;
    /// Waits, for a limited time, until the runtime can create sandboxes.
    async fn ready_for_sandbox(&self) -> Result<(), Status>;
    /// Returns why the runtime's network plugin is not ready, if that is known.
    async fn network_error(&self) -> Option<String>;
    /// Returns the stream of runtime events, which ends when the connection does.
    fn events(&self) -> BoxStream<'static, Vec<Trigger>>;
    async fn list_sandboxes(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::PodSandbox>, Status>;
    async fn sandbox_status(&self, id: &str) -> Result<Option<cri::PodSandboxStatus>, Status>;
    async fn run_sandbox(&self, config: cri::PodSandboxConfig, handler: String) -> Result<String, Status>;
    async fn stop_sandbox(&self, id: &str) -> Result<(), Status>;
    async fn remove_sandbox(&self, id: &str) -> Result<(), Status>;
    async fn list_containers(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::Container>, Status>;
    async fn container_status(&self, id: &str) -> Result<Option<StatusWithSignal>, Status>;
    async fn create_container(
        &self,
        request: cri::CreateContainerRequest,
        stop_signal: Option<&str>,
    ) -> Result<String, Status>;
    async fn start_container(&self, id: &str) -> Result<(), Status>;
    async fn stop_container(&self, id: &str, grace_seconds: i64) -> Result<(), Status>;
    async fn update_container(&self, id: &str, resources: cri::LinuxContainerResources) -> Result<(), Status>;
    async fn remove_container(&self, id: &str) -> Result<(), Status>;
    async fn exec_sync(&self, id: &str, command: Vec<String>, limit: Duration)
    -> Result<cri::ExecSyncResponse, Status>;
    async fn list_container_stats(&self, labels: &[(&str, &str)]) -> Result<Vec<cri::ContainerStats>, Status>;
}

/// The directories and volumes of pods.
#[dyn_async]
pub trait Volumes: Send + Sync {
    fn pod_dir(&self, uid: &str) -> PathBuf;
    /// Returns the UIDs of the pods whose directory for volumes exists on this node.
    fn known_pods(&self) -> Vec<String>;
    /// Notifies `changed` of each change of an object that the pod refers to, until [`Self::tear_down`].
    fn watch_objects(&self, pod: &Pod, changed: &Arc<Notify>);
    /// Mounts the pod's volumes, or updates their content if they are already mounted.
    async fn set_up(&self, pod: &Pod) -> Result<Mounted, VolumeError>;
    /// Gives the pod's volumes in memory the sizes that follow from its spec.
    async fn resize(&self, pod: &Pod, which: Resize) -> Result<(), OperationError>;
    /// Unmounts the persistent volumes of the pod with this `uid`, but keeps the pod's directory.
    async fn unmount(&self, uid: &str) -> Result<(), OperationError>;
    /// Unmounts everything, and removes the pod's directory.
    async fn tear_down(&self, uid: &str) -> Result<(), OperationError>;
    /// Resolves when every staged volume that no pod uses has been unstaged.
    async fn unstaged(&self);
}

/// The calls to the API server that the pod workers need.
#[dyn_async]
pub trait Api: Send + Sync {
    /// The pods that are bound to this node. The stream retries by itself, and never ends.
    fn watch_pods(&self) -> BoxStream<'static, watcher::Event<Pod>>;
    async fn get_node(&self) -> kube::Result<Node>;
    async fn get_persistent_volume(&self, name: &str) -> kube::Result<PersistentVolume>;
    /// Applies a strategic merge patch to the pod's status, and returns the resulting status. Returns `None` if the pod with this UID no
    /// longer exists.
    async fn patch_status(&self, pod: &Pod, patch: Value) -> kube::Result<Option<PodStatus>>;
    /// Deletes the pod object immediately. It is not an error if the pod is already gone.
    async fn delete_pod(&self, pod: &Pod) -> kube::Result<()>;
}

/// The cgroups and devices of pods.
#[dyn_async]
pub trait Resources: Send + Sync {
    async fn create_cgroup(&self, pod: &Pod) -> Result<(), CgroupError>;
    async fn limit_cgroup(&self, pod: &Pod, limits: PodResources);
    async fn remove_cgroup(&self, uid: &str);
    fn has_processes(&self, uid: &str) -> bool;
    /// Returns the pod's current memory usage in bytes.
    fn memory_usage(&self, pod: &Pod) -> Option<i64>;
    async fn prepare_devices(&self, pod: &Pod) -> Result<(), DeviceError>;
    async fn release_devices(&self, uid: &str) -> Result<(), DeviceError>;
    fn holds_devices(&self, uid: &str) -> bool;
    fn add_device_health(&self, pod: &Pod, status: &mut PodStatus);
}

/// The node's network: host ports, tunnels and NetworkPolicies.
#[dyn_async]
pub trait Network: Send + Sync {
    /// Passes the addresses of the pod's ready sandbox to the parts of the node's network that need them: host ports, tunnels and
    /// NetworkPolicy enforcement. `sandbox` is `None` if the pod has no ready sandbox.
    fn publish(&self, pod: &Pod, sandbox: Option<&Sandbox>);
    fn withdraw(&self, uid: &str);
    /// Waits until the pod's NetworkPolicies are enforced in the kernel. `has_run` says whether a container has already run in the pod's
    /// sandbox.
    async fn policies_enforced(&self, pod: &Pod, has_run: bool) -> Result<(), StartError>;
}
