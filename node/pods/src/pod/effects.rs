//! Executes the actions, such as creating a sandbox or killing a container, that the module `decide` has chosen for a pod.
//!
//! Upstream: `SyncPod` in `pkg/kubelet/kuberuntime/kuberuntime_manager.go`.

use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use node_core::spec;

use super::actions::{Action, KillReason};
use super::kill::Killer;
use super::restart_all;
use super::worker::{Interrupted, Worker};
use crate::planted::Fault;

/// A container that is killed while its pod goes on.
struct Restart {
    id: String,
    name: String,
    reason: KillReason,
    message: String,
}

impl Restart {
    /// Returns the kill of an action, unless it is part of an ordered stop of all the pod's containers.
    fn of(action: &Action) -> Option<Restart> {
        let Action::Kill { id, name, reason, message } = action.clone() else {
            return None;
        };
        (!matches!(reason, KillReason::Replaced | KillReason::RestartAll)).then_some(Restart {
            id,
            name,
            reason,
            message,
        })
    }
}

impl Worker {
    /// Performs the actions in `steps` in order, and stops early if the rest depend on observing the pod's state again. Returns whether any
    /// action changed something.
    pub(super) async fn effects(&mut self, pod: &Arc<Pod>, steps: Vec<Action>) -> Result<bool, Interrupted> {
        let (runtime, mut acted) = (self.deps.runtime.clone(), false);
        let mut restarts: Vec<_> = steps.iter().filter_map(Restart::of).collect();
        for step in steps {
            acted |= match step {
                Action::CreateSandbox { attempt } => self.create_sandbox(pod, attempt).await?,
                Action::StopSandbox { id } => {
                    // The next sandbox must not run beside this one.
                    if !succeeded("stop the sandbox", runtime.stop_sandbox(&id).await) {
                        return Ok(acted);
                    }
                    self.observed.stopped.insert(id)
                }
                Action::RemoveSandbox { id } => succeeded("remove the sandbox", runtime.remove_sandbox(&id).await),
                Action::RemoveContainer { id } => self.remove_container(pod, &id).await,
                Action::Kill { reason: KillReason::Replaced, .. } => return self.empty_sandbox(pod).await,
                Action::Kill { id, name, reason: reason @ KillReason::RestartAll, message } => {
                    self.kill_together(pod, vec![Restart { id, name, reason, message }]).await?
                }
                // The first of them stands for all, so that their grace periods do not add up.
                Action::Kill { .. } if restarts.is_empty() => false,
                Action::Kill { .. } => self.kill_together(pod, std::mem::take(&mut restarts)).await?,
                Action::PostStart { id, name } => self.post_start(pod, &id, &name).await?,
                Action::Resize => self.resize(pod).await,
                // One at a time, so that the status shows each as soon as it runs; but those that restart together start together.
                Action::Start { .. } if acted && !restart_all::has_rule(pod) => break,
                Action::Start { name, restart_count, crashed_at } => {
                    self.start(pod, &name, restart_count, crashed_at).await?;
                    true
                }
                Action::Hold { .. } | Action::Finish => {
                    unreachable!("`sync` handles holds and the end of the pod")
                }
            };
        }
        Ok(acted)
    }

    /// Panics if the worker must not create a sandbox or start a container for the pod. That is the case if the pod is known only from its
    /// checkpoint, is deleted, or has been terminated by the node.
    pub(super) fn assert_may_start(&self) {
        assert!(self.is_confirmed, "nothing starts for a pod that is known only from its checkpoint");
        assert!(!self.observed.terminating, "nothing starts for a deleted pod");
        assert!(self.termination.is_none(), "nothing starts for a pod that the node has ended");
    }

    pub(super) fn killer<'a>(&self, pod: &'a Pod, grace_seconds: i64) -> Killer<'a> {
        let (deps, hooks) = (self.deps.clone(), self.pre_stop_hooks.clone());
        Killer::new(deps, pod, self.pod_ip(pod), hooks, grace_seconds)
    }

    /// Kills containers at the same time, each within its own grace period. Returns whether any of them is dead.
    async fn kill_together(&mut self, pod: &Pod, all: Vec<Restart>) -> Result<bool, Interrupted> {
        for one in &all {
            self.record_kill(pod, &one.id, &one.name, one.reason);
        }
        let killers: Vec<_> = all.iter().map(|one| self.killer(pod, grace(pod, &one.name, one.reason))).collect();
        let kills: Vec<_> =
            killers.iter().zip(&all).map(|(killer, one)| killer.one(&one.id, &one.name, &one.message)).collect();
        Ok(self.wait(pod, join_all(kills)).await?.contains(&true))
    }

    /// Stops all containers of a sandbox that is being replaced, in the same way as when the pod terminates. Returns whether all of them
    /// were stopped.
    async fn empty_sandbox(&mut self, pod: &Pod) -> Result<bool, Interrupted> {
        self.record_interruption(pod);
        let running: Vec<_> = self.observed.running().cloned().collect();
        let killer = self.killer(pod, spec::grace_period_seconds(pod));
        Ok(self.wait(pod, killer.all(&running)).await?.is_empty())
    }

    /// Records, before the pod's running containers are killed, that they are being interrupted and have not finished their work, so that
    /// they can be restarted later.
    pub(super) fn record_interruption(&mut self, pod: &Pod) {
        let running: Vec<_> = self.observed.running().cloned().collect();
        for container in running {
            self.record_kill(pod, &container.id, &container.name, KillReason::Replaced);
        }
    }

    /// Records that a container that is about to be killed must be restarted. This is recorded before the kill, because a hung process may
    /// exit with 0 on SIGTERM and so look as if it had succeeded.
    fn record_kill(&mut self, pod: &Pod, id: &str, name: &str, reason: KillReason) {
        let restarts = spec::container(pod, name).is_some_and(|c| spec::restarts_when_unhealthy(pod, c));
        let intents = &mut self.observed.intents;
        let is_new = match reason {
            KillReason::Changed => intents.replaced.insert(id.into()),
            KillReason::RestartAll => false,
            KillReason::LivenessProbe if Fault::ForgottenKill.is_planted() => false,
            _ => restarts && intents.interrupted.insert(id.into()),
        };
        if is_new {
            self.save_intents(pod);
        }
    }

    /// Removes a dead container and its log. Returns whether the removal succeeded.
    pub(super) async fn remove_container(&self, pod: &Pod, id: &str) -> bool {
        let removed = self.deps.runtime.remove_container(id).await;
        let container = self.observed.containers.iter().find(|c| c.id == id);
        if let Some(container) = container.filter(|_| removed.is_ok()) {
            self.deps.launcher.remove_container_files(pod, container);
        }
        succeeded("remove the container", removed)
    }
}

fn succeeded(what: &str, result: Result<(), tonic::Status>) -> bool {
    if let Err(error) = &result {
        tracing::warn!(%error, "failed to {what}");
    }
    result.is_ok()
}

fn grace(pod: &Pod, name: &str, reason: KillReason) -> i64 {
    if reason == KillReason::RestartAll {
        return 0;
    }
    let container = spec::container(pod, name);
    let of_probe = container.and_then(|c| match reason {
        KillReason::LivenessProbe => c.liveness_probe.as_ref(),
        KillReason::StartupProbe => c.startup_probe.as_ref(),
        _ => None,
    });
    of_probe.and_then(|p| p.termination_grace_period_seconds).unwrap_or_else(|| spec::grace_period_seconds(pod))
}
