//! Kills containers within a grace period. All preStop hooks start at once; each container gets SIGTERM after its hook, a sidecar
//! only after the containers that started later have ended.
//!
//! Upstream: `killContainer` in `pkg/kubelet/kuberuntime/kuberuntime_container.go`, and `kuberuntime_termination_order.go`.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use node_core::spec;
use node_runtime::cri::describe;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::hooks::Hook;
use crate::interfaces::Dependencies;
use crate::observed::Container;

/// The least time between SIGTERM and SIGKILL, in seconds.
const MINIMUM_GRACE_SECONDS: u64 = 2;
/// Longer grace periods would overflow the clock, or the runtime's.
const MAXIMUM_GRACE_SECONDS: i64 = 365 * 24 * 3600;
/// The delay before a stop that failed is tried again, while the grace period lasts.
const RETRY: Duration = Duration::from_secs(1);

/// One step that the runtime did not take, in the kubelet's words.
pub(super) fn failure(action: &str, target: &str, error: &str, status: &tonic::Status) -> String {
    let why = describe(status);
    format!("failed to {action:?} for {target:?} with {error}: {why:?}")
}

/// Kills containers of one pod.
pub(super) struct Killer<'a> {
    deps: Arc<Dependencies>,
    pod: &'a Pod,
    pod_ip: String,
    /// The end of the grace period; none for SIGKILL at once.
    deadline: watch::Sender<Option<Instant>>,
}

fn after(seconds: i64) -> Instant {
    Instant::now() + Duration::from_secs(seconds.clamp(0, MAXIMUM_GRACE_SECONDS).unsigned_abs())
}

impl Killer<'_> {
    /// The grace period begins now.
    pub(super) fn new(
        deps: Arc<Dependencies>,
        pod: &Pod,
        pod_ip: String,
        grace_seconds: i64,
    ) -> Killer<'_> {
        Killer {
            deps,
            pod,
            pod_ip,
            deadline: watch::Sender::new(Some(after(grace_seconds))),
        }
    }

    /// Ends the grace period in `seconds` at the latest. With zero, containers get SIGKILL at once.
    pub(super) fn shorten(&self, seconds: i64) {
        let sooner = (seconds > 0).then(|| after(seconds));
        if sooner < *self.deadline.borrow() {
            self.deadline.send_replace(sooner);
        }
    }

    /// Kills one container; `message` is the Event's. True if it is dead.
    pub(super) async fn one(&self, id: &str, name: &str, message: &str) -> bool {
        self.kill(id, name, message, async {}).await.is_ok()
    }

    /// Kills all of `running`, and says what the runtime could not stop.
    pub(super) async fn all(&self, running: &[Container]) -> Vec<String> {
        let left = watch::Sender::new(running.iter().map(|c| self.turn(c)).collect());
        let kills: Vec<_> = running.iter().map(|c| self.in_turn(c, &left)).collect();
        join_all(kills).await.into_iter().flatten().collect()
    }

    /// None for those that go first; then the sidecars, from the last.
    fn turn(&self, container: &Container) -> Option<usize> {
        let mut init = spec::init_containers(self.pod).iter().rev();
        init.position(|c| c.name == container.name && spec::is_sidecar(c))
    }

    /// `left` has the turn of each container that still runs.
    async fn in_turn(
        &self,
        container: &Container,
        left: &watch::Sender<Vec<Option<usize>>>,
    ) -> Option<String> {
        let (name, own) = (&container.name, self.turn(container));
        let turn = async {
            let _ = left
                .subscribe()
                .wait_for(|left| left.iter().all(|turn| *turn >= own))
                .await;
        };
        let message = format!("Stopping container {name}");
        let killed = self.kill(&container.id, name, &message, turn).await;
        left.send_modify(|left| {
            if let Some(index) = left.iter().position(|turn| *turn == own) {
                left.swap_remove(index);
            }
        });
        Some(failure(
            "KillContainer",
            name,
            "KillContainerError",
            &killed.err()?,
        ))
    }

    async fn kill(
        &self,
        id: &str,
        name: &str,
        message: &str,
        turn: impl Future<Output = ()>,
    ) -> Result<(), tonic::Status> {
        self.deps
            .recorder
            .normal(self.pod, Some(name), "Killing", message);
        tokio::select! {
            biased;
            () = self.expired() => {}
            () = async { self.pre_stop(id, name).await; turn.await } => {}
        }
        let stopped = self.stop(id).await;
        stopped.inspect_err(
            |error| tracing::warn!(%error, container = name, "failed to stop the container"),
        )
    }

    fn time_left(&self) -> Option<Duration> {
        self.deadline
            .borrow()
            .map(|at| at.saturating_duration_since(Instant::now()))
    }

    async fn expired(&self) {
        let mut deadline = self.deadline.subscribe();
        while let Some(left) = self.time_left().filter(|left| !left.is_zero()) {
            let _ = timeout(left, deadline.changed()).await;
        }
    }

    /// The call is repeated when the grace period is shortened: the runtime only waits in it.
    async fn stop(&self, id: &str) -> Result<(), tonic::Status> {
        let mut deadline = self.deadline.subscribe();
        loop {
            let rounded = |left: Duration| left.as_secs() + u64::from(left.subsec_nanos() > 0);
            let seconds = self
                .time_left()
                .map_or(0, |left| rounded(left).max(MINIMUM_GRACE_SECONDS));
            let stopped = tokio::select! {
                biased;
                stopped = self.deps.runtime.stop_container(id, seconds.cast_signed()) => stopped,
                _ = deadline.changed() => continue,
            };
            if stopped.is_ok() || self.time_left().is_none_or(|left| left.is_zero()) {
                return stopped;
            }
            sleep(RETRY).await;
        }
    }

    async fn pre_stop(&self, id: &str, name: &str) {
        let Some(container) = spec::container(self.pod, name) else {
            return;
        };
        let hook = Hook {
            deps: &self.deps,
            pod: self.pod,
            container,
            id,
            pod_ip: &self.pod_ip,
        };
        if let Some(handler) = container
            .lifecycle
            .as_ref()
            .and_then(|l| l.pre_stop.as_ref())
            && let Err(error) = hook.run(handler).await
        {
            tracing::info!(%error, container = name, "preStop hook failed");
            self.deps.recorder.warning(
                self.pod,
                Some(name),
                "FailedPreStopHook",
                "PreStopHook failed",
            );
        }
    }
}
