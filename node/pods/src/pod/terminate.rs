//! Terminates a pod: stops its containers and its sandbox, releases its volumes, and reports its final status. If the pod was deleted, it
//! also removes the API object.

use std::convert::Infallible;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff;
use node_core::spec;
use node_core::termination::Termination;
use node_resources::allocation::with_resources;

use super::Desired;
use super::kill::failure;
use super::worker::{Next, Worker};
use crate::observed::{Container, Sandbox};
use crate::planted::Fault;

/// The delay before a failed step of a pod's termination is retried.
const RETRY: SignedDuration = SignedDuration::from_secs(2);

/// The message of a `FailedKillPod` event.
fn kill_message(errors: &[String]) -> String {
    match errors {
        [one] => format!("error killing pod: {one}"),
        many => format!("error killing pod: [{}]", many.join(", ")),
    }
}

impl Worker {
    /// Terminates a deleted pod, and finally deletes its object in the API.
    pub(super) async fn terminate(&mut self, desired: &Desired) -> Next {
        let pod = &with_resources(&desired.pod, &self.deps.allocations.allocate(&desired.pod).0.allocated);
        self.observed.terminating = true;
        self.observed.resize.pending = None;
        if !self.stop_all(pod, desired.gone).await {
            return self.kill_later();
        }
        self.wakers.progress.send_modify(|p| p.stopped = true);
        if self.desired.has_changed().unwrap_or(false) {
            // A shorter grace period, or the object's end.
            let now = self.desired.borrow().clone();
            if now.gone && !desired.gone {
                return Next::Again;
            }
        }
        if let Err(retry_at) = self.clean_up(pod).await {
            return Next::Wait(Some(retry_at));
        }
        if !desired.gone {
            self.observed.finished = true;
            self.report(pod, self.deps.clock.now());
            if let Some(writer) = self.status.take() {
                let mut gone = self.desired.clone();
                tokio::select! {
                    biased;
                    () = writer.finish() => {}
                    _ = gone.wait_for(|d| d.gone) => {}
                }
            }
            if let Err(error) = self.deps.api.delete_pod(pod).await {
                tracing::debug!(%error, "failed to delete the pod from the API");
                return Next::Wait(Some(self.deps.clock.now() + RETRY));
            }
        }
        self.remove_traces(pod).await;
        if self.termination.is_some() {
            self.deps.terminations.remove(spec::uid(pod));
        }
        Next::Done
    }

    /// Finishes a pod that has run to completion or must not run any longer. Its API object and its logs are kept.
    pub(super) async fn finish(&mut self, pod: &Arc<Pod>) -> Next {
        if self.observed.finished {
            return Next::Wait(None);
        }
        self.observed.resize.pending = None;
        // The kill does not wait for a busy disk.
        let record = self.record(pod);
        let (is_recorded, is_stopped) = tokio::join!(record, self.stop_all(pod, false));
        self.is_recorded |= is_recorded;
        if !is_stopped {
            return self.kill_later();
        }
        self.wakers.progress.send_modify(|p| p.stopped = true);
        let is_evicted = self.termination.as_ref();
        if is_evicted.is_some_and(Termination::is_eviction) {
            self.remove_traces(pod).await;
        }
        if let Err(retry_at) = self.clean_up(pod).await {
            return Next::Wait(Some(retry_at));
        }
        // A full disk has space again.
        self.record(pod).await;
        self.observed.finished = true;
        self.report(pod, self.deps.clock.now());
        Next::Wait(None)
    }

    /// Stops the pod's containers and unmounts its volumes for a shutdown of the node. The pod's directory is kept, and its restart policy
    /// decides whether the containers run again afterwards.
    pub(super) async fn suspend(&mut self, pod: &Arc<Pod>) -> Next {
        if self.wakers.progress.borrow().suspended {
            return Next::Wait(None);
        }
        if !self.refresh_observed().await {
            return self.kill_later();
        }
        self.record_interruption(pod);
        if !self.stop_all(pod, false).await {
            return self.kill_later();
        }
        if let Some(task) = self.volumes.take() {
            task.stop().await;
        }
        if let Err(error) = self.deps.volumes.unmount(spec::uid(pod)).await {
            tracing::warn!(%error, "failed to unmount the pod's volumes");
        }
        let suspended = self.desired.borrow().suspension.is_some();
        let progress = &self.wakers.progress;
        progress.send_modify(|p| p.suspended = suspended);
        Next::Again
    }

    /// Writes the record of why the node terminates the pod, if it is not on disk yet. Resolves to true if this call wrote it.
    fn record(&self, pod: &Pod) -> impl Future<Output = bool> + Send + use<> {
        let records = (!self.is_recorded).then(|| self.deps.terminations.clone());
        let due = records.zip(self.termination.clone());
        let uid = spec::uid(pod).to_owned();
        async move {
            match due {
                Some((records, termination)) => records.write(&uid, &termination).await,
                None => false,
            }
        }
    }

    /// Kills all of the pod's containers, sidecars last, and stops its sandboxes. Returns `false` if anything may still be running.
    async fn stop_all(&mut self, pod: &Arc<Pod>, gone: bool) -> bool {
        if self.kill_retry.pending(self.deps.clock.now()).is_some() || !self.refresh_observed().await {
            return false;
        }
        self.report_unless_deleted(pod, gone);

        if self.is_confirmed {
            // After a restart of the agent, readiness is still probed.
            self.sync_probes(pod);
        }
        self.probes.stop_liveness_and_startup();
        let mut errors = self.kill_all(pod, gone).await;
        self.probes.stop();
        let sandboxes: Vec<String> = self.observed.sandboxes.iter().map(|s| s.id.clone()).collect();
        for id in sandboxes {
            if let Err(error) = self.deps.runtime.stop_sandbox(&id).await {
                tracing::warn!(%error, "failed to stop the sandbox");
                let uid = spec::uid(pod);
                errors.push(failure("KillPodSandbox", uid, "KillPodSandboxError", &error));
            }
        }
        if !errors.is_empty() {
            self.deps.recorder.warning(pod, None, "FailedKillPod", kill_message(&errors));
            self.kill_retry.postpone(self.deps.clock.now());
            return false;
        }
        self.kill_retry.reset();
        // The addresses may be given to another pod from now on.
        self.deps.network.publish(pod, None);
        // containerd confirms the stop of a sandbox that has just died by itself before it lists that sandbox as stopped.
        let is_ready = |sandbox: &Sandbox| sandbox.ready && !Fault::TrustedSandboxStop.is_planted();
        let is_stopped = self.refresh_observed().await
            && self.observed.running().next().is_none()
            && !self.observed.sandboxes.iter().any(is_ready);
        if is_stopped && !gone {
            // The final phase does not wait for the volumes.
            self.report(pod, self.deps.clock.now());
        }
        is_stopped
    }

    /// Reports the pod's status to the API, unless `gone` says that its API object has been deleted. The status of a static pod is always
    /// reported, because its mirror pod exists until the static pod has ended.
    fn report_unless_deleted(&mut self, pod: &Pod, gone: bool) {
        if !gone || spec::is_static(pod) {
            self.report(pod, self.deps.clock.now());
        }
    }

    /// Returns the next step of a pod's worker after it has failed to stop the pod. The step is to wait until the next attempt is due.
    fn kill_later(&self) -> Next {
        let now = self.deps.clock.now();
        Next::Wait(Some(self.kill_retry.pending(now).unwrap_or(now + RETRY)))
    }

    /// Kills all running containers of the pod. If the pod's grace period is shortened meanwhile, the shorter period applies. While it
    /// waits, it keeps reporting container exits and readiness in the pod's status. Returns the errors for the containers that the runtime
    /// could not stop.
    async fn kill_all(&mut self, pod: &Pod, gone: bool) -> Vec<String> {
        let mut desired = self.desired.clone();
        let killer = self.killer(pod, desired.borrow().grace_period_seconds());
        let running: Vec<Container> = self.observed.running().cloned().collect();
        let shorten = async {
            loop {
                let now = desired.borrow_and_update().clone();
                killer.shorten(now.grace_period_seconds());
                if now.is_deleted_by_force() {
                    killer.end_grace_period();
                }
                if desired.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        tokio::select! {
            biased;
            never = shorten => never,
            errors = killer.all(&running) => errors,
            never = self.keep_reporting(pod, gone) => match never {},
        }
    }

    async fn keep_reporting(&mut self, pod: &Pod, gone: bool) -> Infallible {
        loop {
            tokio::select! {
                biased;
                () = self.wakers.runtime.notified() => {}
                () = self.probes.changed() => {}
            }
            if self.refresh_observed().await {
                self.report_unless_deleted(pod, gone);
            }
        }
    }

    /// Releases the resources that the pod used. If that fails, returns the time at which to retry.
    async fn clean_up(&mut self, pod: &Pod) -> Result<(), Timestamp> {
        assert!(self.observed.running().next().is_none(), "a pod keeps its devices and volumes while a container runs");
        if let Some(at) = self.clean_up_retry.pending(self.deps.clock.now()) {
            return Err(at);
        }
        if !self.release_devices(pod).await {
            return Err(self.clean_up_retry.postpone(self.deps.clock.now()));
        }
        let uid = spec::uid(pod);
        self.deps.network.withdraw(uid);
        self.deps.allocations.remove(uid);
        if let Some(task) = self.volumes.take() {
            task.stop().await;
        }
        self.deps.resources.remove_cgroup(uid).await;
        match self.deps.volumes.tear_down(uid).await {
            Ok(()) => {
                self.wakers.progress.send_modify(|p| p.reclaimed = true);
                Ok(())
            }
            Err(error) => {
                tracing::warn!(%error, "failed to clean up the pod's volumes");
                Err(self.clean_up_retry.postpone(self.deps.clock.now()))
            }
        }
    }

    /// Removes the dead containers, sandboxes and logs of a pod once they are no longer needed.
    async fn remove_traces(&self, pod: &Pod) {
        // First: as long as the sandbox exists, the next run of the agent finds the pod and does the rest.
        self.deps.launcher.remove_logs(pod).await;
        for container in &self.observed.containers {
            self.remove_container(pod, &container.id).await;
        }
        for sandbox in &self.observed.sandboxes {
            // The runtime refuses while a container starts. The next listing finds what is left.
            if let Err(error) = self.deps.runtime.remove_sandbox(&sandbox.id).await {
                tracing::debug!(%error, "failed to remove a stopped sandbox");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_kill_pod_event_has_the_message_of_the_kubelet() {
        let status = tonic::Status::unknown("failed to remove \"x\"");
        let one = failure("KillPodSandbox", "u", "KillPodSandboxError", &status);
        assert_eq!(
            kill_message(std::slice::from_ref(&one)),
            r#"error killing pod: failed to "KillPodSandbox" for "u" with KillPodSandboxError: "rpc error: code = Unknown desc = failed to remove \"x\"""#
        );
        let two = kill_message(&[one.clone(), one]);
        assert!(two.starts_with("error killing pod: [failed to") && two.ends_with(']'));
    }
}
