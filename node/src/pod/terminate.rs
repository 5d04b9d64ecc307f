//! Pod termination: containers, sandbox, volumes, last status, and for a deleted pod the object itself.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff;
use kube::api::{Api, DeleteParams, Preconditions};

use super::kill::{Killer, failure};
use super::observed::Container;
use super::spec;
use super::termination::{Records, Termination};
use super::worker::{Desired, Next, Worker};
use crate::api;
use crate::resources::allocation::with;

/// Wait after something could not be cleared away.
const RETRY: SignedDuration = SignedDuration::from_secs(2);
/// The longest wait before a failed kill is retried, as the kubelet's.
const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(10);
/// The longest wait before volumes are unmounted again. The kubelet's is two minutes; a StatefulSet's next pod waits for this.
const MAX_CLEANUP_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(32);

/// When to try again to end a pod that the runtime could not stop. Another wish of the API's does not wait for it.
pub(super) struct KillRetry {
    at: Timestamp,
    delay: SignedDuration,
    grace: i64,
    gone: bool,
}

/// The message of a `FailedKillPod` event.
fn kill_message(errors: &[String]) -> String {
    match errors {
        [one] => format!("error killing pod: {one}"),
        many => format!("error killing pod: [{}]", many.join(", ")),
    }
}

impl Worker {
    /// Kills one container; true if it is dead.
    pub(super) async fn kill(
        &self,
        pod: &Pod,
        id: &str,
        name: &str,
        grace_seconds: i64,
        message: &str,
    ) -> bool {
        let killer = Killer {
            shared: &self.shared,
            pod,
            pod_ip: self.pod_ip(pod),
        };
        let killed = killer.one(id, name, grace_seconds, message).await;
        killed.is_ok()
    }

    /// The pod's first address; empty if it has none.
    pub(super) fn pod_ip(&self, pod: &Pod) -> String {
        self.shared
            .fields(pod, self.observed.ready_sandbox())
            .pod_ips
            .first()
            .cloned()
            .unwrap_or_default()
    }

    /// Ends a deleted pod, up to its object in the API.
    pub(super) async fn terminate(&mut self, desired: &Desired) -> Next {
        let pod = &with(
            &desired.pod,
            &self.shared.allocations.allocate(&desired.pod).0.allocated,
        );
        self.observed.terminating = true;
        let grace = desired.grace_period_seconds();
        if !self.stop_all(pod, grace, desired.gone).await {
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
            self.report(pod, Timestamp::now());
            if let Some(writer) = self.status.take() {
                let mut gone = self.desired.clone();
                tokio::select! {
                    () = writer.finish() => {}
                    _ = gone.wait_for(|d| d.gone) => {}
                }
            }
            if let Err(error) = self.delete_object(pod).await {
                tracing::debug!(%error, "failed to delete the pod from the API");
                return Next::Wait(Some(Timestamp::now() + RETRY));
            }
        }
        self.remove_traces(pod).await;
        if self.termination.is_some() {
            Records::new(&self.shared.config.data_dir).remove(spec::uid(pod));
        }
        Next::Done
    }

    /// Ends a pod that has run to its end, or must not run any longer; its object and its logs stay.
    pub(super) async fn finish(&mut self, pod: &Arc<Pod>) -> Next {
        if self.observed.finished {
            return Next::Wait(None);
        }
        let grace = self.desired.borrow().grace_period_seconds();
        // The kill does not wait for a busy disk.
        let record = self.record(pod);
        let (is_recorded, is_stopped) = tokio::join!(record, self.stop_all(pod, grace, false));
        self.records.take_if(|_| is_recorded);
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
        self.report(pod, Timestamp::now());
        Next::Wait(None)
    }

    /// Stops the pod for a shutdown. Its directory stays, and its restart policy decides what follows.
    pub(super) async fn suspend(&mut self, pod: &Arc<Pod>) -> Next {
        if self.wakers.progress.borrow().suspended {
            return Next::Wait(None);
        }
        let grace = self.desired.borrow().grace_period_seconds();
        if !self.stop_all(pod, grace, false).await {
            return self.kill_later();
        }
        if let Some(task) = self.volumes.take() {
            task.stop().await;
        }
        if let Err(error) = self.shared.volumes.unmount(spec::uid(pod)).await {
            tracing::warn!(%error, "failed to unmount the pod's volumes");
        }
        let suspended = self.desired.borrow().suspension.is_some();
        let progress = &self.wakers.progress;
        progress.send_modify(|p| p.suspended = suspended);
        Next::Again
    }

    /// Records why the node ends the pod, if that is still to do; true if this did it.
    fn record(&self, pod: &Pod) -> impl Future<Output = bool> + Send + use<> {
        let due = self.records.clone().zip(self.termination.clone());
        let uid = spec::uid(pod).to_owned();
        async move {
            match due {
                Some((records, termination)) => records.write(&uid, &termination).await,
                None => false,
            }
        }
    }

    /// Kills all containers, sidecars after the others, and stops the sandboxes; false if something still runs.
    async fn stop_all(&mut self, pod: &Arc<Pod>, grace: i64, gone: bool) -> bool {
        let same = |r: &&KillRetry| (r.grace, r.gone) == (grace, gone);
        let last = self.kill_retry.as_ref().filter(same);
        if last.is_some_and(|r| r.at > Timestamp::now()) || !self.refresh_observed().await {
            return false;
        }
        self.report_unless_deleted(pod, gone);
        self.probes.stop_liveness_and_startup();
        let mut errors = self.kill_all(pod, grace, gone).await;
        self.probes.stop();
        let sandboxes: Vec<String> = self
            .observed
            .sandboxes
            .iter()
            .map(|s| s.id.clone())
            .collect();
        for id in sandboxes {
            if let Err(error) = self.shared.cri.stop_sandbox(&id).await {
                tracing::warn!(%error, "failed to stop the sandbox");
                let uid = spec::uid(pod);
                errors.push(failure(
                    "KillPodSandbox",
                    uid,
                    "KillPodSandboxError",
                    &error,
                ));
            }
        }
        if !errors.is_empty() {
            self.kill_failed(pod, &errors, grace, gone);
            return false;
        }
        self.kill_retry = None;
        let is_stopped = self.refresh_observed().await && self.observed.running().next().is_none();
        if is_stopped && !gone && !self.observed.terminating {
            // The final phase does not wait for the volumes.
            self.report(pod, Timestamp::now());
        }
        is_stopped
    }

    /// The mirror of a static pod stays until the pod has ended.
    fn report_unless_deleted(&mut self, pod: &Pod, gone: bool) {
        if !gone || spec::is_static(pod) {
            self.report(pod, Timestamp::now());
        }
    }

    /// Says what did not stop, and waits longer each time.
    fn kill_failed(&mut self, pod: &Pod, errors: &[String], grace: i64, gone: bool) {
        let message = kill_message(errors);
        let recorder = &self.shared.recorder;
        recorder.warning(pod, None, "FailedKillPod", message);
        let delay = self.kill_retry.as_ref().map(|r| r.delay * 2);
        let delay = delay.unwrap_or(RETRY).min(MAX_RETRY_DELAY);
        self.kill_retry = Some(KillRetry {
            at: Timestamp::now() + delay,
            delay,
            grace,
            gone,
        });
    }

    /// When a pod that does not end is to be looked at again.
    fn kill_later(&self) -> Next {
        let now = Timestamp::now();
        let at = self
            .kill_retry
            .as_ref()
            .map(|r| r.at)
            .filter(|at| *at > now);
        Next::Wait(Some(at.unwrap_or(now + RETRY)))
    }

    /// Kills all containers, sooner if the API wants it sooner, and meanwhile reports exits and readiness. Says
    /// what the runtime could not stop.
    async fn kill_all(&mut self, pod: &Arc<Pod>, grace: i64, gone: bool) -> Vec<String> {
        let shared = self.shared.clone();
        let killer = Killer {
            shared: &shared,
            pod,
            pod_ip: self.pod_ip(pod),
        };
        let running: Vec<Container> = self.observed.running().cloned().collect();
        let (mut desired, runtime_changed) = (self.desired.clone(), self.wakers.runtime.clone());
        let sooner = async {
            let sooner = |d: &Desired| (d.gone && !gone) || d.grace_period_seconds() < grace;
            let _ = desired.wait_for(sooner).await;
        };
        {
            let mut sooner = std::pin::pin!(sooner);
            let mut killing = std::pin::pin!(killer.all(&running, grace));
            loop {
                tokio::select! {
                    biased;
                    () = &mut sooner => break,
                    errors = &mut killing => return errors,
                    () = runtime_changed.notified() => {
                        if self.refresh_observed().await {
                            self.report_unless_deleted(pod, gone);
                        }
                    }
                }
            }
        }
        let now = self.desired.borrow().clone();
        let grace = if now.gone && !gone {
            0
        } else {
            now.grace_period_seconds()
        };
        let left: Vec<Container> = self.observed.running().cloned().collect();
        killer.all(&left, grace).await
    }

    /// Gives back what the pod used; or says when to try again.
    async fn clean_up(&mut self, pod: &Pod) -> Result<(), Timestamp> {
        if let Some((at, _)) = self.clean_up_retry.filter(|(at, _)| *at > Timestamp::now()) {
            return Err(at);
        }
        if !self.release_devices(pod).await {
            return Err(self.clean_up_later());
        }
        let uid = spec::uid(pod);
        self.shared.host_ports.remove(uid);
        self.shared.tunnel_targets.remove(uid);
        self.shared.policy_gate.remove(uid);
        self.shared.allocations.remove(uid);
        self.shared.sources.unregister(uid);
        if let Some(task) = self.volumes.take() {
            task.stop().await;
        }
        self.shared.cgroups.remove_pod(uid).await;
        self.shared.update_qos_cgroups();
        let images = self.shared.image_volumes.tear_down(uid).await;
        let cleared = match images {
            Ok(()) => self.shared.volumes.tear_down(uid).await,
            error => error,
        };
        match cleared {
            Ok(()) => {
                self.shared.user_ids.release(uid);
                self.wakers.progress.send_modify(|p| p.reclaimed = true);
                Ok(())
            }
            Err(error) => {
                tracing::warn!(%error, "failed to clean up the pod's volumes");
                Err(self.clean_up_later())
            }
        }
    }

    /// When to try again; later each time.
    fn clean_up_later(&mut self) -> Timestamp {
        let delay = self.clean_up_retry.map_or(RETRY, |(_, last)| last * 2);
        let delay = delay.min(MAX_CLEANUP_RETRY_DELAY);
        let at = Timestamp::now() + delay;
        self.clean_up_retry = Some((at, delay));
        at
    }

    async fn delete_object(&self, pod: &Pod) -> Result<(), kube::Error> {
        let api: Api<Pod> = Api::namespaced(self.shared.client.clone(), spec::namespace(pod));
        let preconditions = Preconditions {
            uid: pod.metadata.uid.clone(),
            resource_version: None,
        };
        let parameters = DeleteParams {
            grace_period_seconds: Some(0),
            preconditions: Some(preconditions),
            ..Default::default()
        };
        match api.delete(spec::name(pod), &parameters).await {
            Ok(_) => Ok(()),
            Err(error) if api::is_not_found(&error) || api::is_conflict(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes dead containers, sandboxes and logs of a pod that nobody will ask for.
    async fn remove_traces(&self, pod: &Pod) {
        for container in &self.observed.containers {
            self.remove_container(pod, &container.id).await;
        }
        for sandbox in &self.observed.sandboxes {
            // The runtime refuses while a container starts. The next listing finds what is left.
            if let Err(error) = self.shared.cri.remove_sandbox(&sandbox.id).await {
                tracing::debug!(%error, "failed to remove a stopped sandbox");
            }
        }
        let logs = crate::kuberuntime::sandbox_config::log_directory(
            spec::namespace(pod),
            spec::name(pod),
            spec::uid(pod),
        );
        let _ = tokio::fs::remove_dir_all(logs).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_of_a_pod_that_does_not_end() {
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
