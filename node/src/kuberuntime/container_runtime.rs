//! The container runtime as the rest of the agent sees it: started or connected to, and asked what it is.
//!
//! Upstream: `pkg/kubelet/runtime.go`.

use std::sync::Arc;
use std::time::Duration;

use health::Health;
use k8s_cri::v1::{CgroupDriver, StatusResponse, VersionResponse};
use node_network::prepare_netns_dir;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::AgentConfig;
use crate::containerd::{Containerd, PROBE_PERIOD, PROBE_TIMEOUT};
use crate::cri::{Cri, Hold};
use crate::error::AgentError;
use crate::images::{self, ImagesConfig};
use crate::kuberuntime::{address_leases, log_rotation};
use crate::resources::cgroups::Driver;

/// How often a runtime that has not responded yet is asked.
const READY_PERIOD: Duration = Duration::from_millis(100);

/// The container runtime: somebody else's, or our own.
pub(crate) struct Runtime {
    pub(crate) cri: Cri,
    own: Option<(Arc<Containerd>, ImagesConfig)>,
    health: Health,
}

impl Runtime {
    /// Starts nothing yet.
    pub(crate) fn new(config: &AgentConfig) -> Result<Runtime, AgentError> {
        match &config.container_runtime_endpoint {
            None => Runtime::own(&config.data_dir, config.backend, &config.health),
            Some(endpoint) => Ok(Runtime {
                cri: Cri::new(endpoint),
                own: None,
                health: config.health.clone(),
            }),
        }
    }

    /// A containerd that the agent runs itself, below `agent_dir`.
    pub(crate) fn own(
        agent_dir: &std::path::Path,
        backend: node_network::Backend,
        health: &Health,
    ) -> Result<Runtime, AgentError> {
        let containerd = Containerd::new(agent_dir, health).map_err(|e| AgentError::Runtime {
            endpoint: "containerd".into(),
            source: e.into(),
        })?;
        let containerd = match backend {
            node_network::Backend::None => containerd.with_cni_provider(),
            _ => containerd,
        };
        let images = ImagesConfig {
            agent_dir: agent_dir.to_owned(),
            containerd: containerd.socket().to_owned(),
        };
        let cri = containerd.cri().clone();
        cri.gate().hold(Hold::Images);
        Ok(Runtime {
            cri,
            own: Some((Arc::new(containerd), images)),
            health: health.clone(),
        })
    }

    /// Starts containerd and what looks after it. Containers keep running after `stop`.
    pub(crate) fn spawn_tasks(&self, tasks: &TaskTracker, stop: &CancellationToken) {
        if let Err(error) = prepare_netns_dir() {
            tracing::warn!(%error, "pods may not end after `ip netns add`");
        }
        self.spawn(tasks, stop, "log-rotation", log_rotation::run);
        let Some((containerd, images)) = self.own.clone() else {
            let fix = "start the runtime that --container-runtime-endpoint names";
            let check = self.health.check("runtime", fix);
            self.spawn(tasks, stop, "cri-probe", move |cri| {
                probe(cri, check.clone())
            });
            return;
        };
        let has_own_leases = !containerd.has_cni_provider();
        self.spawn(tasks, stop, "containerd-supervisor", move |_| {
            let containerd = containerd.clone();
            async move { containerd.run().await }
        });
        let agent_dir = images.agent_dir.clone();
        if has_own_leases {
            self.spawn(tasks, stop, "address-leases", move |cri| {
                address_leases::reconcile(agent_dir.clone(), cri)
            });
        }
        let fix = "check that the disk has free space, and that containerd's ctr is installed";
        let check = self.health.check("runtime-images", fix);
        self.spawn(tasks, stop, "image-import", move |cri| {
            images::watch(images.clone(), cri, check.clone())
        });
    }

    /// Runs a task until `stop`, and again should it end.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        tasks: &TaskTracker,
        stop: &CancellationToken,
        name: &'static str,
        task: impl Fn(Cri) -> F + Send + 'static,
    ) {
        let check = self.health.check(name, "see the agent's log");
        let cri = self.cri.clone();
        tasks.spawn(check.keep_running(stop.clone(), move || task(cri.clone())));
    }

    /// Waits until the runtime responds, however long that takes. The check `runtime` says why it does not.
    pub(crate) async fn ready(&self) -> VersionResponse {
        loop {
            if let Ok(version) = self.cri.version().await {
                return version;
            }
            tokio::time::sleep(READY_PERIOD).await;
        }
    }
}

/// Probes a runtime that the agent cannot restart.
async fn probe(cri: Cri, check: health::Check) {
    let probe = || {
        let cri = cri.clone();
        async move {
            let response = cri.version().await.map(drop);
            response.map_err(|e| format!("the runtime does not respond: {}", e.message()))
        }
    };
    check.probe(PROBE_PERIOD, PROBE_TIMEOUT, probe).await;
}

/// Who makes cgroups, as the runtime says; containerd before 2.0 says it in its own configuration only.
pub(crate) async fn cgroup_driver(cri: &Cri, status: &StatusResponse) -> Driver {
    if let Ok(reply) = cri.runtime_config().await
        && let Some(linux) = reply.linux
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
