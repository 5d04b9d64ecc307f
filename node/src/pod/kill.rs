//! Containers that are killed: hooks first, then the runtime's stop with what is left of the grace period.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_container.go`.

use std::time::{Duration, Instant};

use futures::future::join_all;
use k8s_openapi::api::core::v1::{LifecycleHandler, Pod};

use super::observed::Container;
use super::spec;
use crate::cri::describe;
use crate::kuberuntime::hooks;
use crate::shared::Shared;

/// What is left to a container after a preStop hook used up its time, in seconds.
const MINIMUM_GRACE_SECONDS: i64 = 2;

/// One step that the runtime did not take, in the kubelet's words.
pub(super) fn failure(action: &str, target: &str, error: &str, status: &tonic::Status) -> String {
    let why = describe(status);
    format!("failed to {action:?} for {target:?} with {error}: {why:?}")
}

/// Kills containers of one pod.
pub(super) struct Killer<'a> {
    pub(super) shared: &'a Shared,
    pub(super) pod: &'a Pod,
    pub(super) pod_ip: String,
}

impl Killer<'_> {
    /// Kills one container; `message` is the event's.
    pub(super) async fn one(
        &self,
        id: &str,
        name: &str,
        grace_seconds: i64,
        message: &str,
    ) -> Result<(), tonic::Status> {
        let started = Instant::now();
        let recorder = &self.shared.recorder;
        recorder.normal(self.pod, Some(name), "Killing", message);
        if grace_seconds > 0
            && let Some(hook) = self.pre_stop(name)
        {
            self.run_hook(hook, id, name, grace_seconds).await;
        }
        let left = if grace_seconds <= 0 {
            0
        } else {
            (grace_seconds - seconds_since(started)).max(MINIMUM_GRACE_SECONDS)
        };
        let stopped = self.shared.cri.stop_container(id, left).await;
        stopped.inspect_err(|error| {
            tracing::warn!(%error, container = name, "failed to stop the container");
        })
    }

    /// Kills all of `running`, sidecars after the others. Says what the runtime could not stop.
    pub(super) async fn all(&self, running: &[Container], grace: i64) -> Vec<String> {
        let started = Instant::now();
        let is_sidecar =
            |c: &&Container| spec::container(self.pod, &c.name).is_some_and(spec::is_sidecar);
        let (mut sidecars, others): (Vec<&Container>, Vec<&Container>) =
            running.iter().partition(is_sidecar);
        let killed = join_all(others.into_iter().map(|c| self.listed(c, grace))).await;
        let mut errors: Vec<String> = killed.into_iter().flatten().collect();
        let order = |c: &&Container| {
            spec::init_containers(self.pod)
                .iter()
                .position(|i| i.name == c.name)
        };
        sidecars.sort_by_key(|c| std::cmp::Reverse(order(c)));
        for sidecar in sidecars {
            let left = (grace - seconds_since(started)).max(0);
            errors.extend(self.listed(sidecar, left).await);
        }
        errors
    }

    async fn listed(&self, container: &Container, grace: i64) -> Option<String> {
        let name = &container.name;
        let message = format!("Stopping container {name}");
        let killed = self.one(&container.id, name, grace, &message).await;
        let failed = |status| failure("KillContainer", name, "KillContainerError", &status);
        killed.err().map(failed)
    }

    fn pre_stop(&self, name: &str) -> Option<&LifecycleHandler> {
        let lifecycle = spec::container(self.pod, name)?.lifecycle.as_ref()?;
        lifecycle.pre_stop.as_ref()
    }

    async fn run_hook(&self, hook: &LifecycleHandler, id: &str, name: &str, grace_seconds: i64) {
        let limit = Duration::from_secs(grace_seconds.unsigned_abs());
        let container = spec::container(self.pod, name);
        let run = hooks::run(&self.shared.cri, hook, container, id, &self.pod_ip);
        match tokio::time::timeout(limit, run).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::info!(%error, container = name, "preStop hook failed");
                let recorder = &self.shared.recorder;
                let message = "PreStopHook failed";
                recorder.warning(self.pod, Some(name), "FailedPreStopHook", message);
            }
            Err(_) => tracing::info!(
                container = name,
                "preStop hook did not complete in its grace period"
            ),
        }
    }
}

fn seconds_since(start: Instant) -> i64 {
    i64::try_from(start.elapsed().as_secs()).unwrap_or(i64::MAX)
}
