//! The interface through which a pod worker pulls images and gets the configuration of sandboxes and containers.

use std::collections::BTreeMap;
use std::sync::Arc;

use dyn_async::dyn_async;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::jiff::SignedDuration;
use node_core::api;
use node_core::waiting::Waiting;
use node_runtime::cri::runtime_features::HandlerFeatures;
use node_runtime::images::pull::PullBackoff;
use node_volumes::Mounted;

use crate::kuberuntime::mounts::Images;
use crate::kuberuntime::user_ids;
use crate::observed::{self, Sandbox};

/// The delay before retrying to create a container after a failure. It is the same as in the kubelet.
const CREATE_RETRY: SignedDuration = SignedDuration::from_secs(10);

/// Prepares the runtime's requests for sandboxes and containers, and their files on the host.
#[dyn_async]
pub trait Launcher: Send + Sync {
    /// Determines the pod's runtime handler and user namespace. This call may be cancelled.
    async fn isolation(&self, pod: &Pod) -> Result<Isolation, SandboxError>;
    fn prepare_sandbox(&self, pod: &Pod, attempt: u32, isolation: &Isolation) -> cri::PodSandboxConfig;
    /// Pulls the images that a container needs. This call may be cancelled.
    async fn pull(&self, launch: &Launch<'_>, backoff: &mut PullBackoff) -> Result<Pulled, StartError>;
    /// Mounts a container's image volumes. This call must not be cancelled.
    async fn mount_images(&self, launch: &Launch<'_>, pulled: &Pulled) -> Result<Images, StartError>;
    /// Builds the request that creates a container, and mounts its subPaths. This call hangs if a volume does, so it may be cancelled. What
    /// it mounts after the pod has ended is removed with the leftover directories of pods.
    async fn prepare_container(
        &self,
        launch: &Launch<'_>,
        image: cri::Image,
        images: Images,
    ) -> Result<cri::CreateContainerRequest, StartError>;
    fn container_resources(&self, pod: &Pod, container: &Container) -> cri::LinuxContainerResources;
    /// Creates a symbolic link to the log file of the container `id`, in the directory in which log collectors look for container logs.
    fn link_log(&self, launch: &Launch<'_>, id: &str);
    fn remove_container_files(&self, pod: &Pod, container: &observed::Container);
    async fn remove_logs(&self, pod: &Pod);
}

/// The inputs of one attempt to start a container.
pub struct Launch<'a> {
    pub pod: &'a Arc<Pod>,
    pub container: &'a Container,
    pub restart_count: u32,
    pub sandbox: Sandbox,
    pub pod_ips: Vec<String>,
    pub isolation: Isolation,
    pub mounted: Arc<Mounted>,
    /// For an ephemeral container, the id of the target container whose PID namespace it shares.
    pub target_id: Option<String>,
}

/// The pulled images that a container needs: its own image and those of its image volumes.
#[derive(Default)]
pub struct Pulled {
    pub image: cri::Image,
    /// The image reference and the pulled image of each of a container's image volumes, keyed by volume name.
    pub volumes: BTreeMap<String, (String, cri::Image)>,
}

/// The error of a container that did not start: its status, the Event's message, and when to retry.
pub struct StartError {
    pub waiting: Waiting,
    pub event: String,
    pub delay: SignedDuration,
}

impl StartError {
    pub(crate) fn new(reason: &str, message: String) -> StartError {
        StartError {
            event: format!("Error: {message}"),
            waiting: Waiting { reason: reason.into(), message },
            delay: CREATE_RETRY,
        }
    }

    pub(crate) fn config(error: impl std::error::Error) -> StartError {
        StartError::new("CreateContainerConfigError", error.to_string())
    }
}

/// The runtime handler and user namespace, which a pod's sandbox and all its containers share.
#[derive(Debug, Clone, Default)]
pub struct Isolation {
    /// The runtime handler of the pod's RuntimeClass; empty for the runtime's default.
    pub handler: String,
    pub users: cri::UserNamespace,
    /// The features that the runtime handler supports.
    pub features: HandlerFeatures,
}

/// Why a pod's RuntimeClass, hostname or user namespace cannot be applied, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
pub enum SandboxError {
    #[error("runtimeclass.node.k8s.io \"{0}\" not found")]
    RuntimeClassNotFound(String),
    #[error("failed to lookup RuntimeClass {name}: {}", api::message(source))]
    RuntimeClassLookup { name: String, source: Box<kube::Error> },
    #[error("{}", no_user_namespaces(.0))]
    NoUserNamespaces(String),
    #[error("{}: the handler \"{handler}\" is not known", no_user_namespaces(handler))]
    UnknownHandler { handler: String },
    #[error("failed to construct FQDN from pod hostname and cluster domain, FQDN {0} is too long (64 characters is the max, {length} characters requested)", length = .0.len())]
    FqdnTooLong(String),
    #[error(transparent)]
    UserIds(#[from] user_ids::AllocateError),
}

fn no_user_namespaces(handler: &str) -> String {
    let who = match handler {
        "" => "runtime".to_string(),
        _ => format!("RuntimeClass handler \"{handler}\""),
    };
    format!("can't set `spec.hostUsers: false`, {who} does not support user namespaces")
}
