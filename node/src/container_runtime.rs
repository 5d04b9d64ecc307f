//! The container runtime as the rest of the agent sees it: started or connected to, and asked what it is.

use std::time::Duration;

use health::Health;
use k8s_cri::v1::{CgroupDriver, StatusResponse, VersionResponse};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cgroups::Driver;
use crate::config::AgentConfig;
use crate::containerd::{Containerd, ContainerdConfig};
use crate::cri::Cri;
use crate::error::AgentError;
use crate::images::{self, ImagesConfig};
use crate::log_rotation;
use crate::network::prepare_namespaces;

/// The container runtime: somebody else's, or our own.
pub(crate) struct Runtime {
    pub(crate) cri: Cri,
    own: Option<ContainerdConfig>,
    health: Health,
}

impl Runtime {
    /// Starts nothing yet.
    pub(crate) fn new(config: &AgentConfig) -> Result<Runtime, AgentError> {
        let socket = config.data_dir.join("containerd/containerd.sock");
        let own = ContainerdConfig {
            agent_dir: config.data_dir.clone(),
            sandbox_image: images::PAUSE_IMAGE.to_string(),
        };
        let (cri, own) = match &config.container_runtime_endpoint {
            Some(endpoint) => (Cri::new(endpoint), None),
            None => (Cri::new(&socket.to_string_lossy()), Some(own)),
        };
        let health = config.health.clone();
        Ok(Runtime { cri, own, health })
    }

    /// Whether the agent runs containerd itself.
    pub(crate) fn is_own(&self) -> bool {
        self.own.is_some()
    }

    /// Starts containerd and what looks after it. Containers keep running after `stop`.
    pub(crate) fn spawn_tasks(&self, tasks: &TaskTracker, stop: &CancellationToken) {
        if let Err(error) = prepare_namespaces() {
            tracing::warn!(error, "pods may not end after `ip netns add`");
        }
        tasks.spawn(log_rotation::run(self.cri.clone(), stop.clone()));
        if let Some(own) = self.own.clone() {
            let (check, stop) = (self.health.check("runtime", "see the log"), stop.clone());
            tasks.spawn(check.supervise(stop.clone(), move || run(own.clone(), stop.clone())));
        }
    }

    /// Waits until the runtime responds.
    pub(crate) async fn ready(&self) -> VersionResponse {
        loop {
            if let Ok(version) = self.cri.version().await {
                return version;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

async fn run(own: ContainerdConfig, stop: CancellationToken) -> Result<(), String> {
    let containerd = Containerd::start(&own).await.map_err(|e| e.to_string())?;
    let images = ImagesConfig {
        agent_dir: own.agent_dir,
        containerd: containerd.address(),
    };
    let outcome = match images::import_pause(&images).await {
        Ok(()) => images::watch(images, stop).await,
        Err(error) => Err(error),
    };
    containerd.detach().await;
    outcome.map_err(|e| e.to_string())
}

/// Who makes cgroups, as the runtime says; containerd before 2.0 says it in its own configuration only.
pub(crate) async fn cgroup_driver(cri: &Cri, status: &StatusResponse) -> Driver {
    if let Ok(answer) = cri.runtime_config().await
        && let Some(linux) = answer.linux
    {
        return match linux.cgroup_driver() {
            CgroupDriver::Systemd => Driver::Systemd,
            CgroupDriver::Cgroupfs => Driver::Cgroupfs,
        };
    }
    let config: serde_json::Value = status
        .info
        .get("config")
        .and_then(|c| serde_json::from_str(c).ok())
        .unwrap_or_default();
    let systemd = config
        .pointer("/containerd/runtimes/runc/options/SystemdCgroup")
        .and_then(|v| v.as_bool());
    if systemd == Some(true) {
        Driver::Systemd
    } else {
        Driver::Cgroupfs
    }
}
