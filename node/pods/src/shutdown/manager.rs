//! Stops the pods when a shutdown begins, group by group, and lets them start again if it is cancelled. No step needs the API.
//!
//! Upstream: `pkg/kubelet/nodeshutdown/nodeshutdown_manager_linux.go`.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use k8s_cri::v1::{ContainerState, PodSandbox, PodSandboxState};
use k8s_openapi::api::core::v1::{Node, Pod};
use node_core::config::AgentConfig;
use node_core::pod_set::PodSet;
use node_core::shutdown::Shutdown;
use node_core::tasks::Tasks;
use node_core::termination::{Disruption, Termination};
use node_core::{labels, spec};
use tokio::time::timeout;

use super::plan::{Plan, UNMOUNT_TIME};
use super::{logind, metrics, plan};

use crate::dispatch::Pods;

const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";
/// How long a node that is shutting down waits for its writes to become visible in the API. The wait is limited because the API server may
/// be shutting down too.
const API_TIMEOUT: Duration = Duration::from_secs(3);
/// The grace period of containers whose pod the agent does not know.
const ORPHAN_GRACE_SECONDS: i64 = 5;

/// Starts the tasks that wait for a shutdown, unless graceful shutdown is turned off.
pub fn start(tasks: &Tasks, config: &AgentConfig, pods: &Arc<Pods>) {
    let Some(plan) = Plan::of(&config.kubelet) else {
        return;
    };
    metrics::load(&config.data_dir);
    let shutdown = config.shutdown.clone();
    shutdown.pending.send_replace(Some(plan.timeout()));
    let inhibitor = (shutdown.clone(), plan.timeout());
    tasks.keep_running("shutdown-inhibitor", inhibitor, |(shutdown, delay)| logind::run(shutdown, delay));
    let manager = Manager {
        data_dir: config.data_dir.clone(),
        may_boot_offline: config.offline_key_file.is_some(),
        node_name: config.node_name.clone(),
        pods: pods.clone(),
        shutdown,
        plan,
    };
    tasks.keep_running("shutdown-task", manager, Manager::run);
}

#[derive(Clone)]
pub(crate) struct Manager {
    pub data_dir: PathBuf,
    pub may_boot_offline: bool,
    pub node_name: String,
    pub pods: Arc<Pods>,
    pub shutdown: Shutdown,
    pub plan: Plan,
}

/// A guard that the node's shutdown manager holds while it runs. Dropping it clears the state of a pending shutdown, so that nobody keeps
/// waiting for a manager that has ended.
struct Running<'a>(&'a Shutdown);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.pending.send_replace(None);
    }
}

impl Manager {
    pub(crate) async fn run(self) {
        let (shutdown, limit) = (&self.shutdown, self.plan.timeout());
        let _running = Running(shutdown);
        loop {
            shutdown.pending.send_replace(Some(limit));
            shutdown.becomes(true).await;
            tracing::info!("the machine is shutting down: stopping pods");
            self.event("Shutdown manager detected shutdown event");
            metrics::started(&self.data_dir);
            let stop = async {
                match timeout(limit, self.stop_pods()).await {
                    Ok(()) => tracing::info!("all pods have stopped for the shutdown"),
                    Err(_) => tracing::warn!("the shutdown goes on, though some pods still run"),
                }
                metrics::ended(&self.data_dir);
                shutdown.pending.send_replace(None);
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = stop => {}
                () = shutdown.becomes(false) => {}
            }
            tracing::info!("the shutdown was cancelled: starting pods again");
            self.event("Shutdown manager detected shutdown cancellation");
            self.pods.resume();
        }
    }

    fn event(&self, message: &str) {
        let name = &self.node_name;
        self.pods.deps.recorder.node(name, false, "Shutdown", message);
    }

    async fn stop_pods(&self) {
        // A node that may boot without a master would have nothing to start if its pods failed.
        let keeps_replicas = self.may_boot_offline || self.shutdown.is_last_master();
        let stays = |pod: &Pod| plan::stays(pod, keeps_replicas);
        if !self.pods.active().iter().all(|pod| stays(pod)) {
            // Or the replacements would be scheduled here, and rejected.
            let _ = timeout(API_TIMEOUT, self.tainted()).await;
        }
        let (mut stopped, mut reports) = (HashSet::new(), Vec::new());
        for (group, period) in self.plan.periods().enumerate() {
            let mut stops = Vec::new();
            for pod in self.pods.active() {
                let uid = spec::uid(&pod);
                if self.plan.group(&pod) > group || !stopped.insert(uid.to_owned()) {
                    continue;
                }
                if stays(&pod) {
                    stops.push(self.pods.suspend(uid, period).boxed());
                } else {
                    stops.push(self.terminate(uid, period));
                    reports.push(self.pods.reported(uid));
                }
            }
            if !stops.is_empty() {
                self.wait_for(stops, period).await;
            }
        }
        let reported = timeout(API_TIMEOUT, join_all(reports));
        let _ = tokio::join!(reported, self.stop_remaining(&stopped));
    }

    async fn tainted(&self) {
        let is_tainted = |node: &Arc<Node>| {
            let mut taints = node.spec.iter().flat_map(|spec| &spec.taints).flatten();
            taints.any(|taint| taint.key == "node.kubernetes.io/not-ready")
        };
        let _ = self.pods.node().wait_for(is_tainted).await;
    }

    /// Terminates a pod and marks it Failed. Resolves when its volumes are unpublished.
    fn terminate(&self, uid: &str, period: Duration) -> BoxFuture<'static, ()> {
        let termination = Termination {
            grace_period: Some(period),
            disruption: Some(Disruption { reason: "TerminationByKubelet".into(), message: MESSAGE.into() }),
            ..Termination::new("Terminated", MESSAGE)
        };
        let (killed, reclaimed) = (self.pods.kill(uid, termination), self.pods.reclaimed(uid));
        killed.then(|()| reclaimed).boxed()
    }

    /// Waits during a node shutdown for one priority group of pods to stop. It also waits for their volumes to be unstaged, since their CSI
    /// drivers are stopped in a later group.
    async fn wait_for(&self, stops: Vec<BoxFuture<'static, ()>>, period: Duration) {
        let pods = stops.len();
        tracing::info!(pods, grace_period = ?period, "stopping a group of pods");
        let stopped = async {
            join_all(stops).await;
            self.pods.deps.volumes.unstaged().await;
        };
        let limit = period.saturating_add(UNMOUNT_TIME);
        if timeout(limit, stopped).await.is_err() {
            tracing::warn!("some pods did not stop, or volumes were not unmounted, in time");
        }
    }

    /// Stops the containers that still run at the end of a node shutdown, since systemd would wait 90 s for any that ignores SIGTERM. The
    /// pods in `stopped` have already had their grace period.
    async fn stop_remaining(&self, stopped: &HashSet<String>) {
        let cri = &self.pods.deps.runtime;
        let mut sandboxes = cri.list_sandboxes(&[]).await.unwrap_or_default();
        sandboxes.retain(|sandbox| sandbox.state() == PodSandboxState::SandboxReady);
        let stops = sandboxes.iter().map(|sandbox| {
            let uid = sandbox.labels.get(labels::POD_UID);
            self.stop_sandbox(sandbox, uid.filter(|uid| !stopped.contains(*uid)))
        });
        join_all(stops).await;
    }

    async fn stop_sandbox(&self, sandbox: &PodSandbox, orphan: Option<&String>) {
        let cri = &self.pods.deps.runtime;
        if let Some(uid) = orphan {
            let of_pod = [(labels::POD_UID, uid.as_str())];
            let mut containers = cri.list_containers(&of_pod).await.unwrap_or_default();
            containers.retain(|c| c.state() == ContainerState::ContainerRunning);
            let mut stops = Vec::new();
            for container in &containers {
                stops.push(cri.stop_container(&container.id, ORPHAN_GRACE_SECONDS));
            }
            join_all(stops).await;
        }
        if let Err(error) = cri.stop_sandbox(&sandbox.id).await {
            tracing::warn!(%error, sandbox = sandbox.id, "failed to stop a sandbox");
        }
    }
}
