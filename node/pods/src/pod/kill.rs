//! Kills containers within a grace period. All preStop hooks start at once, and each container gets SIGTERM when its own hook has finished.
//! A sidecar also waits until the containers that started after it have ended.
//!
//! Upstream: `killContainer` in `pkg/kubelet/kuberuntime/kuberuntime_container.go`, and `kuberuntime_termination_order.go`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, join_all};
use k8s_openapi::api::core::v1::Pod;
use node_core::spec;
use node_runtime::cri::describe;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::hooks::Hook;
use crate::interfaces::Dependencies;
use crate::observed::Container;
use crate::planted::Fault;

/// The least time between SIGTERM and SIGKILL, in seconds.
const MINIMUM_GRACE_SECONDS: u64 = 2;
/// The maximum grace period. A longer one would overflow the agent's clock or the runtime's.
const MAXIMUM_GRACE_SECONDS: i64 = 365 * 24 * 3600;
/// The delay before a failed attempt to stop a container is repeated, as long as the grace period lasts.
const RETRY: Duration = Duration::from_secs(1);

/// Formats the error of a failed runtime call as the kubelet does.
pub(super) fn failure(action: &str, target: &str, error: &str, status: &tonic::Status) -> String {
    let why = describe(status);
    format!("failed to {action:?} for {target:?} with {error}: {why:?}")
}

/// The preStop hooks that have begun, keyed by container id. They are kept longer than the [`Killer`] that started them, so that a hook
/// does not run again when a kill is repeated.
#[derive(Clone, Default)]
pub(super) struct PreStopHooks(Arc<Mutex<BTreeMap<String, Shared<BoxFuture<'static, ()>>>>>);

impl PreStopHooks {
    /// Cancels and forgets the preStop hooks of the containers for which `is_kept` is false.
    pub(super) fn retain(&self, is_kept: impl Fn(&str) -> bool) {
        self.0.lock().retain(|id, _| is_kept(id));
    }
}

/// Kills containers of one pod.
pub(super) struct Killer<'a> {
    deps: Arc<Dependencies>,
    pod: &'a Pod,
    pod_ip: String,
    pre_stop_hooks: PreStopHooks,
    /// The time at which the grace period ends, or `None` if the containers get SIGKILL immediately.
    deadline: watch::Sender<Option<Instant>>,
}

fn after(seconds: i64) -> Instant {
    Instant::now() + Duration::from_secs(seconds.clamp(0, MAXIMUM_GRACE_SECONDS).unsigned_abs())
}

impl Killer<'_> {
    /// Creates a killer for a pod's containers, whose grace period begins now.
    pub(super) fn new(
        deps: Arc<Dependencies>,
        pod: &Pod,
        pod_ip: String,
        pre_stop_hooks: PreStopHooks,
        grace_seconds: i64,
    ) -> Killer<'_> {
        Killer { deps, pod, pod_ip, pre_stop_hooks, deadline: watch::Sender::new(Some(after(grace_seconds))) }
    }

    /// Shortens the grace period so that it ends within `seconds` from now. If `seconds` is zero, the containers get SIGKILL at once.
    pub(super) fn shorten(&self, seconds: i64) {
        self.advance_deadline((seconds > 0).then(|| after(seconds)));
    }

    /// Ends the grace period now. No hook runs any more, and the containers get only the least time between SIGTERM and SIGKILL.
    pub(super) fn end_grace_period(&self) {
        self.advance_deadline(Some(Instant::now()));
    }

    fn advance_deadline(&self, sooner: Option<Instant>) {
        if sooner < *self.deadline.borrow() {
            self.deadline.send_replace(sooner);
        }
    }

    /// Kills one container, and records an Event with `message`. Returns true if the container is dead.
    pub(super) async fn one(&self, id: &str, name: &str, message: &str) -> bool {
        self.kill(id, name, message, async {}).await.is_ok()
    }

    /// Kills all containers in `running`, and returns the errors for those that the runtime could not stop.
    pub(super) async fn all(&self, running: &[Container]) -> Vec<String> {
        let left = watch::Sender::new(running.iter().map(|c| self.turn(c)).collect());
        let kills: Vec<_> = running.iter().map(|c| self.in_turn(c, &left)).collect();
        join_all(kills).await.into_iter().flatten().collect()
    }

    /// Returns a sidecar's position in the order in which the pod's containers are stopped. Sidecars are stopped in the reverse order of
    /// their declaration. Returns `None` for any other container, because those are stopped before all sidecars.
    fn turn(&self, container: &Container) -> Option<usize> {
        let mut init = spec::init_containers(self.pod).iter().rev();
        init.position(|c| c.name == container.name && spec::is_sidecar(c))
    }

    /// Kills a container once those before it in the termination order have ended, and returns the error if that fails. `left` holds the
    /// position in the termination order of each container that is still running.
    async fn in_turn(&self, container: &Container, left: &watch::Sender<Vec<Option<usize>>>) -> Option<String> {
        let (name, own) = (&container.name, self.turn(container));
        let turn = async {
            let _ = left.subscribe().wait_for(|left| left.iter().all(|turn| *turn >= own)).await;
        };
        let message = format!("Stopping container {name}");
        let killed = self.kill(&container.id, name, &message, turn).await;
        left.send_modify(|left| {
            if let Some(index) = left.iter().position(|turn| *turn == own) {
                left.swap_remove(index);
            }
        });
        Some(failure("KillContainer", name, "KillContainerError", &killed.err()?))
    }

    async fn kill(
        &self,
        id: &str,
        name: &str,
        message: &str,
        turn: impl Future<Output = ()>,
    ) -> Result<(), tonic::Status> {
        self.deps.recorder.normal(self.pod, Some(name), "Killing", message);
        tokio::select! {
            biased;
            () = self.expired() => {}
            () = async { self.pre_stop(id, name).await; turn.await } => {}
        }
        let stopped = self.stop(id).await;
        stopped.inspect_err(|error| tracing::warn!(%error, container = name, "failed to stop the container"))
    }

    fn time_left(&self) -> Option<Duration> {
        self.deadline.borrow().map(|at| at.saturating_duration_since(Instant::now()))
    }

    async fn expired(&self) {
        let mut deadline = self.deadline.subscribe();
        while let Some(left) = self.time_left().filter(|left| !left.is_zero()) {
            let _ = timeout(left, deadline.changed()).await;
        }
    }

    /// Asks the runtime to stop a container. If the grace period is shortened meanwhile, the call is cancelled and repeated. That is safe,
    /// since the runtime is only waiting for the container to exit.
    async fn stop(&self, id: &str) -> Result<(), tonic::Status> {
        let mut deadline = self.deadline.subscribe();
        loop {
            let rounded = |left: Duration| left.as_secs() + u64::from(left.subsec_nanos() > 0);
            let seconds = self.time_left().map_or(0, |left| rounded(left).max(MINIMUM_GRACE_SECONDS));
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

    /// Runs the container's preStop hook, or keeps waiting for the hook that an interrupted kill has started.
    async fn pre_stop(&self, id: &str, name: &str) {
        if Fault::RepeatedPreStop.is_planted() {
            self.pre_stop_hooks.retain(|other| other != id);
        }
        let start = || {
            let (deps, pod, pod_ip) = (self.deps.clone(), self.pod.clone(), self.pod_ip.clone());
            let hook = run_pre_stop(deps, pod, pod_ip, id.to_owned(), name.to_owned());
            hook.boxed().shared()
        };
        let hooks = &self.pre_stop_hooks.0;
        let hook = hooks.lock().entry(id.into()).or_insert_with(start).clone();
        hook.await;
    }
}

async fn run_pre_stop(deps: Arc<Dependencies>, pod: Pod, pod_ip: String, id: String, name: String) {
    let Some(container) = spec::container(&pod, &name) else {
        return;
    };
    let hook = Hook { deps: &deps, pod: &pod, container, id: &id, pod_ip: &pod_ip };
    let lifecycle = container.lifecycle.as_ref();
    if let Some(handler) = lifecycle.and_then(|lifecycle| lifecycle.pre_stop.as_ref())
        && let Err(error) = hook.run(handler).await
    {
        tracing::info!(%error, container = name, "preStop hook failed");
        let recorder = &deps.recorder;
        recorder.warning(&pod, Some(&name), "FailedPreStopHook", "PreStopHook failed");
    }
}
