//! The container runtime as the rest of the agent sees it: the agent starts it or connects to it, and queries its version.
//!
//! Upstream: `pkg/kubelet/runtime.go`.

use std::sync::Arc;
use std::time::Duration;

use health::Health;
use k8s_cri::v1::VersionResponse;
use node_core::config::{AgentConfig, CgroupDriver};
use node_core::error::AgentError;
use node_network::prepare_netns_dir;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::containerd::{Containerd, Handlers, Options, PROBE_PERIOD, PROBE_TIMEOUT};
use crate::cri::{Cri, Hold};
use crate::images::ImagesConfig;
use crate::images::sharing::Sharing;
use crate::{address_leases, images};

/// How often the container runtime is polled until it first responds.
const READY_PERIOD: Duration = Duration::from_millis(100);

/// The container runtime: an external one, or the agent's own containerd.
pub struct Runtime {
    pub cri: Cri,
    /// The cgroup driver of the agent's own containerd. An external runtime has to be asked for its driver.
    pub cgroup_driver: Option<CgroupDriver>,
    /// The rules for sharing images, if the cluster shares them and the agent runs its own containerd.
    pub sharing: Option<Arc<Sharing>>,
    own: Option<(Arc<Containerd>, ImagesConfig)>,
    health: Health,
}

impl Runtime {
    /// Creates the handle to the container runtime for this configuration, without starting anything. `own_driver` chooses the cgroup
    /// driver, and is called only if the agent runs its own containerd.
    pub fn new(config: &AgentConfig, own_driver: impl FnOnce() -> CgroupDriver) -> Result<Runtime, AgentError> {
        if let Some(endpoint) = &config.container_runtime_endpoint {
            warn_of_unused_options(config);
            return Ok(Runtime {
                cri: Cri::new(endpoint),
                cgroup_driver: None,
                sharing: None,
                own: None,
                health: config.health.clone(),
            });
        }
        let driver = own_driver();
        let sharing = config.embedded_registry.then(|| Sharing::new(&config.data_dir)).transpose();
        let sharing = sharing.map_err(AgentError::io(&config.data_dir))?.map(Arc::new);
        let options = Options {
            runtime: config.runtime.clone(),
            systemd_cgroup: driver == CgroupDriver::Systemd,
            mirror: sharing.as_ref().map(|sharing| sharing.mirror.clone()),
        };
        Ok(Runtime {
            cgroup_driver: Some(driver),
            sharing,
            ..Runtime::own(&config.data_dir, config.backend, options, &config.health)?
        })
    }

    /// Creates the runtime for a containerd that the agent runs itself, with its files below `agent_dir`.
    pub fn own(
        agent_dir: &std::path::Path,
        backend: node_network::Backend,
        options: Options,
        health: &Health,
    ) -> Result<Runtime, AgentError> {
        let containerd = Containerd::new(agent_dir, options, health)
            .map_err(|e| AgentError::Runtime { endpoint: "containerd".into(), source: e.into() })?;
        let containerd = match backend {
            node_network::Backend::None => containerd.with_cni_provider(),
            _ => containerd,
        };
        let images = ImagesConfig {
            agent_dir: agent_dir.to_owned(),
            containerd: containerd.socket().to_owned(),
            snapshotter: containerd.snapshotter().to_owned(),
        };
        let cri = containerd.cri().clone();
        cri.gate().hold(Hold::Images);
        let own = Some((Arc::new(containerd), images));
        Ok(Runtime { cri, cgroup_driver: None, sharing: None, own, health: health.clone() })
    }

    /// Returns the runtime handlers of the agent's own containerd, or `None` for an external runtime.
    pub fn handlers(&self) -> Option<Handlers> {
        self.own.as_ref().map(|(own, _)| own.handlers())
    }

    /// Returns the snapshotter of the agent's own containerd, or `None` for an external runtime.
    pub fn snapshotter(&self) -> Option<&str> {
        self.own.as_ref().map(|(own, _)| own.snapshotter())
    }

    /// Starts containerd and the tasks that maintain it. Containers keep running after `stop`.
    pub fn spawn_tasks(&self, tasks: &TaskTracker, stop: &CancellationToken) {
        if let Err(error) = prepare_netns_dir() {
            tracing::warn!(%error, "pods may not end after `ip netns add`");
        }
        let Some((containerd, images)) = self.own.clone() else {
            let fix = "start the runtime that --container-runtime-endpoint names";
            let check = self.health.check("runtime", fix);
            self.spawn(tasks, stop, "cri-probe", move |cri| probe(cri, check.clone()));
            return;
        };
        let has_own_leases = !containerd.has_cni_provider();
        self.spawn(tasks, stop, "containerd-supervisor", move |_| {
            let containerd = containerd.clone();
            async move { containerd.run().await }
        });
        self.spawn(tasks, stop, "shim-sweep", crate::containerd::sweep_shims);
        let agent_dir = images.agent_dir.clone();
        if has_own_leases {
            self.spawn(tasks, stop, "address-leases", move |cri| address_leases::reconcile(agent_dir.clone(), cri));
        }
        let fix = "check that the disk has free space, and that containerd's ctr is installed";
        let check = self.health.check("runtime-images", fix);
        let fix = "replace or remove the file, or free some space if the disk is full";
        let archives_check = self.health.check("image-archives", fix);
        self.spawn(tasks, stop, "image-import", move |cri| {
            images::watch(images.clone(), cri, check.clone(), archives_check.clone())
        });
    }

    /// Spawns a background task that gets a CRI client, and restarts the task whenever it ends, until `stop` is cancelled.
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

    /// Waits without a timeout until the runtime responds, and returns its version. Meanwhile, the health check `runtime` reports why it
    /// does not respond.
    pub async fn ready(&self) -> VersionResponse {
        loop {
            if let Ok(version) = self.cri.version().await {
                return version;
            }
            tokio::time::sleep(READY_PERIOD).await;
        }
    }
}

fn warn_of_unused_options(config: &AgentConfig) {
    let options = &config.runtime;
    let flags = [
        ("--embedded-registry", config.embedded_registry),
        ("--private-registry", options.private_registry.is_some()),
        ("--snapshotter", options.snapshotter.is_some()),
        ("--selinux", options.selinux.is_some()),
        ("--default-runtime", options.default_runtime.is_some()),
    ];
    for (flag, _) in flags.iter().filter(|(_, is_given)| *is_given) {
        tracing::warn!("{flag} has no effect with --container-runtime-endpoint");
    }
}

/// Periodically checks that the container runtime responds, and reports the result in `check`. It is used for an external runtime, which
/// the agent does not manage and so cannot restart.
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
