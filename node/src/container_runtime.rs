//! The container runtime as the rest of the agent sees it: started or connected to, and asked what it is.

use std::time::Duration;

use k8s_cri::v1::{CgroupDriver, StatusResponse};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cgroups::Driver;
use crate::config::AgentConfig;
use crate::containerd::{Containerd, ContainerdConfig};
use crate::cri::Cri;
use crate::error::AgentError;
use crate::images::{self, ImagesConfig};
use crate::network::prepare_namespaces;

/// How long the runtime may take to answer for the first time.
const RUNTIME_START_LIMIT: Duration = Duration::from_secs(60);
/// What containerd says between its first connection and the end of its start.
const STARTING: &str = "server is not initialized yet";

/// The container runtime: somebody else's, or our own.
pub(crate) struct Runtime {
    endpoint: String,
    pub(crate) cri: Cri,
    owned: Option<(Containerd, ImagesConfig)>,
    pub(crate) version: k8s_cri::v1::VersionResponse,
}

impl Runtime {
    pub(crate) async fn start(config: &AgentConfig) -> Result<Runtime, AgentError> {
        let failed = |endpoint: &str, message: String| AgentError::Runtime {
            endpoint: endpoint.into(),
            message,
        };
        if let Err(error) = prepare_namespaces() {
            tracing::warn!(error, "pods may not end after `ip netns add`");
        }
        let (endpoint, owned) = match &config.container_runtime_endpoint {
            Some(endpoint) => (endpoint.clone(), None),
            None => {
                let own = ContainerdConfig {
                    agent_dir: config.data_dir.clone(),
                    sandbox_image: images::PAUSE_IMAGE.to_string(),
                };
                let containerd = Containerd::start(&own)
                    .await
                    .map_err(|e| failed("containerd", e.to_string()))?;
                let images = ImagesConfig {
                    agent_dir: config.data_dir.clone(),
                    containerd: containerd.address(),
                };
                images::import_pause(&images)
                    .await
                    .map_err(|e| failed(&containerd.endpoint(), e.to_string()))?;
                (containerd.endpoint(), Some((containerd, images)))
            }
        };
        let cri = Cri::new(&endpoint);
        let answer = tokio::time::timeout(RUNTIME_START_LIMIT, first_answer(&cri)).await;
        let version = answer.map_err(|_| failed(&endpoint, "did not answer in time".into()))?;
        let version = version.map_err(|e| failed(&endpoint, e.message().to_string()))?;
        Ok(Runtime {
            endpoint,
            cri,
            owned,
            version,
        })
    }

    /// Whether the agent runs containerd itself.
    pub(crate) fn is_own(&self) -> bool {
        self.owned.is_some()
    }

    /// Starts what looks after the runtime's images.
    pub(crate) fn spawn_tasks(&self, tasks: &TaskTracker, stop: &CancellationToken) {
        if let Some((_, images)) = &self.owned {
            let (images, stop) = (images.clone(), stop.clone());
            tasks.spawn(async move {
                if let Err(error) = images::watch(images, stop).await {
                    tracing::warn!(%error, "image archives are not watched");
                }
            });
        }
    }

    pub(crate) async fn detach(self) {
        if let Some((containerd, _)) = self.owned {
            containerd.detach().await;
        }
        tracing::debug!(
            endpoint = self.endpoint,
            "left the container runtime running"
        );
    }
}

async fn first_answer(cri: &Cri) -> Result<k8s_cri::v1::VersionResponse, tonic::Status> {
    loop {
        match cri.version().await {
            Err(status)
                if status.code() == tonic::Code::Unavailable
                    || status.message().contains(STARTING) =>
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            other => return other,
        }
    }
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
