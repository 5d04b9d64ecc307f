//! The pod worker. In a loop it observes the pod's containers, decides what to do, does it, reports the pod's status, and waits for the
//! next trigger.
//!
//! All triggers start the same loop: a new spec, a change in the container runtime, a probe result, a changed ConfigMap or a timer. This
//! module must not depend on how pods reach the node.
//!
//! Upstream: `pkg/kubelet/pod_workers.go`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::jiff;
use node_core::termination::Termination;
use node_core::waiting::Waiting;
use node_core::{metrics, spec};
use node_runtime::images::pull::PullBackoff;
use node_volumes::Mounted;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::actions::Action;
use super::decide::decide;
use super::kill::PreStopHooks;
use super::observe::Observer;
use super::retry::Retry;
use super::status_writer::StatusWriter;
use super::volume_task::VolumeTask;
use super::{Desired, Wakers, intents};
use super::{checkpoint, restart_all, status};
use crate::admission::Rejection;
use crate::interfaces::{Dependencies, Isolation};
use crate::observed::Observed;
use crate::probes::Probes;

/// The retry delay after the runtime did not respond.
const RUNTIME_RETRY: SignedDuration = SignedDuration::from_secs(2);
/// The retry delay while the runtime is still loading its containers.
const LOADING_RETRY: SignedDuration = SignedDuration::from_millis(500);
/// The retry delay while `xebec-fence` does not know the pod's spec.
const FENCE_RETRY: SignedDuration = SignedDuration::from_millis(100);
const SANDBOX_RETRY: Retry = Retry::new(500, 10);
const KILL_RETRY: Retry = Retry::new(2000, 10);
/// The backoff for a failed cleanup of a pod. It is shorter than the kubelet's two minutes, because a StatefulSet's next pod waits for the
/// cleanup.
const CLEAN_UP_RETRY: Retry = Retry::new(2000, 32);

/// The error with which a pod's worker stops waiting for an operation because the pod has to stop.
pub(super) struct Interrupted;

/// What a pod's worker does after one sync of the pod: sync again, wait, or end.
pub(super) enum Next {
    Again,
    Wait(Option<Timestamp>),
    Done,
}

/// One pod's worker and its state.
pub struct Worker {
    pub(super) deps: Arc<Dependencies>,
    pub(super) desired: watch::Receiver<Desired>,
    pub(super) wakers: Wakers,
    pub(super) observer: Observer,
    pub(super) probes: Probes,
    pub(super) pre_stop_hooks: PreStopHooks,
    pub(super) observed: Observed,
    pub(super) status: Option<StatusWriter>,
    pub(super) last_status: Arc<PodStatus>,
    /// The pod as it was last synced, with the resources allocated to it.
    last_pod: Arc<Pod>,
    /// Whether the pod status in `last_status` is based on the status from the API server, and not on the pod's checkpoint on disk.
    pub(super) is_confirmed: bool,
    /// Whether the pod's current spec and `last_status` have been saved to its checkpoint.
    is_saved: bool,
    /// The reason why the node itself is terminating the pod, if it is.
    pub(super) termination: Option<Termination>,
    /// Whether a record on disk says that the node has terminated this pod. A static pod needs no such record, because it starts again when
    /// the agent does.
    pub(super) is_recorded: bool,
    pub(super) pulls: PullBackoff,
    pub(super) volumes: Option<VolumeTask>,
    /// Whether the content of the pod's volumes may be outdated and needs a refresh.
    pub(super) volumes_are_stale: bool,
    /// The pod's runtime handler and user namespace, once they are known.
    pub(super) isolation: Option<Isolation>,
    /// The earliest next start of each container that must wait for a reason other than a crash.
    pub(super) not_before: BTreeMap<String, Timestamp>,
    pub(super) sandbox_retry: Retry,
    pub(super) kill_retry: Retry,
    pub(super) clean_up_retry: Retry,
    /// The time at which a resize may be retried after the pod's resources could not be set.
    pub(super) resize_at: Option<Timestamp>,
    pub(super) pinned_volume_search: Option<AbortOnDropHandle<()>>,
    /// The crash loop backoffs that have already been reported, by container.
    reported_backoffs: BTreeMap<String, Timestamp>,
}

impl Worker {
    pub(crate) fn new(deps: Arc<Dependencies>, desired: watch::Receiver<Desired>, wakers: Wakers) -> Worker {
        let pod = desired.borrow().pod.clone();
        let is_confirmed = desired.borrow().confirmed;
        let intents = intents::read(&deps.volumes.pod_dir(spec::uid(&pod)));
        Worker {
            observer: Observer::new(deps.clone(), &pod),
            probes: Probes::new(deps.clone()),
            pre_stop_hooks: PreStopHooks::default(),
            status: Some(StatusWriter::start(deps.api.clone(), &pod, wakers.object.subscribe())),
            observed: Observed { intents, ..Observed::default() },
            last_status: Arc::new(pod.status.clone().unwrap_or_default()),
            is_confirmed,
            is_saved: false,
            termination: None,
            is_recorded: spec::is_static(&pod),
            pulls: PullBackoff::default(),
            volumes: None,
            volumes_are_stale: false,
            isolation: None,
            not_before: BTreeMap::new(),
            sandbox_retry: SANDBOX_RETRY,
            kill_retry: KILL_RETRY,
            clean_up_retry: CLEAN_UP_RETRY,
            resize_at: None,
            pinned_volume_search: None,
            reported_backoffs: BTreeMap::new(),
            last_pod: pod,
            deps,
            desired,
            wakers,
        }
    }

    /// Marks the pod as Failed before it starts, because the node's admission has rejected it.
    pub(crate) fn reject(&mut self, rejection: &Rejection) {
        let pod = self.desired.borrow().pod.clone();
        let status = status::rejected(&pod, rejection, self.deps.clock.now());
        self.publish(status);
    }

    /// Runs the worker until nothing of the pod is left.
    pub(crate) async fn run(&mut self) {
        loop {
            // Boxed: a pod at rest does not keep the memory of a round.
            let next = Box::pin(self.round()).await;
            if let Some(fence) = self.deps.self_fence.as_ref().filter(|_| self.wakers.progress.borrow().stopped) {
                fence.release(spec::uid(&self.last_pod));
            }
            let sleep = match next {
                Next::Done => return,
                Next::Again => Some(Duration::ZERO),
                Next::Wait(until) => until.map(|time| self.deps.clock.until(time)),
            };
            tokio::select! {
                biased;
                () = self.wakers.objects.notified() => self.retry_now(),
                changed = self.desired.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.desired.mark_changed();
                }
                () = self.wakers.runtime.notified() => {}
                () = self.probes.changed() => {}
                () = std::future::ready(()), if sleep == Some(Duration::ZERO) => {}
                () = tokio::time::sleep(sleep.unwrap_or_default()), if sleep.is_some() => {}
            }
        }
    }

    /// Resets the retry delays, so that failed operations are retried at once. It is called when the clock has jumped, or when an API
    /// object has changed whose absence may have caused a failure.
    fn retry_now(&mut self) {
        (self.volumes_are_stale, self.resize_at) = (true, None);
        self.not_before.clear();
        self.sandbox_retry.reset();
        self.kill_retry.reset();
        self.clean_up_retry.reset();
    }

    /// Awaits a slow operation, such as an image pull, a hook or a grace period, and keeps reporting the pod's readiness meanwhile. Returns
    /// `Interrupted` if the pod must stop before the operation ends.
    pub(super) async fn wait<T>(&mut self, pod: &Pod, future: impl Future<Output = T>) -> Result<T, Interrupted> {
        let (mut future, mut desired) = (std::pin::pin!(future), self.desired.clone());
        loop {
            let end = self.end_of(pod, self.deps.clock.now());
            let left = end.map(|(at, ..)| self.deps.clock.until(at));
            if left == Some(Duration::ZERO) {
                return Err(Interrupted);
            }
            tokio::select! {
                biased;
                _ = desired.wait_for(Desired::stopping) => return Err(Interrupted),
                result = &mut future => return Ok(result),
                () = self.probes.changed() => {}
                () = tokio::time::sleep(left.unwrap_or_default()), if left.is_some() => continue,
            }
            self.observed.probes = self.probes.results();
            self.report(pod, self.deps.clock.now());
        }
    }

    async fn round(&mut self) -> Next {
        if self.desired.has_changed().unwrap_or(false) {
            // Labels and annotations may be in a volume.
            (self.volumes_are_stale, self.is_saved) = (true, false);
            self.kill_retry.reset();
        }
        let desired = self.desired.borrow_and_update().clone();
        self.follow(&desired);
        let begun = Instant::now();
        let (operation, next) = if desired.ending() {
            ("terminating", self.terminate(&desired).await)
        } else {
            ("sync", self.sync(&desired.pod).await)
        };
        metrics::pod_worked(operation, begun.elapsed());
        next
    }

    /// Updates the worker from the pod's desired state. The first time that the API server confirms that the pod exists, the worker adopts
    /// the pod's status from the API server. If the node has decided to terminate the pod, the worker also applies that decision.
    fn follow(&mut self, desired: &Desired) {
        if desired.confirmed && !self.is_confirmed {
            self.is_confirmed = true;
            if self.termination.is_none() {
                self.last_status = Arc::new(desired.pod.status.clone().unwrap_or_default());
            }
        }
        // A final phase holds, whoever has written it.
        let theirs = desired.pod.status.as_ref().filter(|_| spec::has_ended(&desired.pod));
        if let Some(theirs) = theirs.filter(|theirs| theirs.phase != self.last_status.phase) {
            self.last_status = Arc::new(theirs.clone());
            self.observed.finished = false;
        }
        if let Some(termination) = &desired.termination {
            self.fail(termination);
        }
    }

    /// Records that the pod must terminate with the phase Failed. Does nothing if the pod has finished or the node is already terminating
    /// it.
    pub(super) fn fail(&mut self, termination: &Termination) {
        if self.termination.is_some() || spec::is_pod_phase_terminal(self.last_status.phase.as_deref()) {
            return;
        }
        self.observed.failure =
            Some(Waiting { reason: termination.reason.clone(), message: termination.message.clone() });
        self.observed.disruption.clone_from(&termination.disruption);
        self.termination = Some(termination.clone());
    }

    fn save(&mut self, pod: &Pod) {
        if !self.is_saved {
            let directory = self.deps.volumes.pod_dir(spec::uid(pod));
            let written = checkpoint::write(&directory, pod, &self.last_status);
            if let Err(error) = &written {
                tracing::debug!(%error, "failed to checkpoint the pod");
            }
            self.is_saved = written.is_ok();
        }
    }

    pub(super) fn save_intents(&self, pod: &Pod) {
        let directory = self.deps.volumes.pod_dir(spec::uid(pod));
        if let Err(error) = intents::write(&directory, &self.observed.intents) {
            tracing::debug!(%error, "failed to checkpoint the pod's pending restarts and hooks");
        }
    }

    /// Refreshes the observed state of the pod's sandboxes, containers and probes. Returns `false` if the container runtime does not
    /// respond.
    pub(super) async fn refresh_observed(&mut self) -> bool {
        let is_complete = self.deps.runtime.lists_are_complete();
        match self.observer.observe().await {
            Ok((sandboxes, containers)) => {
                let is_there = |id: &String| sandboxes.iter().any(|s| s.id == *id);
                self.observed.stopped.retain(is_there);
                let is_listed = |id: &String| containers.iter().any(|c| c.id == *id);
                if is_complete {
                    let intents = &mut self.observed.intents;
                    intents.replaced.retain(is_listed);
                    intents.interrupted.retain(is_listed);
                    intents.post_start.retain(is_listed);
                }
                self.observed.sandboxes = sandboxes;
                self.observed.containers = containers;
                self.observed.probes = self.probes.results();
                let runs = |id: &str| self.observed.running().any(|c| c.id == id);
                self.pre_stop_hooks.retain(runs);
                true
            }
            Err(error) => {
                tracing::debug!(%error, "the container runtime does not respond");
                false
            }
        }
    }

    /// Computes the pod's status, and passes it to the task that writes it to the API server.
    pub(super) fn report(&mut self, pod: &Pod, now: Timestamp) {
        self.observed.holds_devices = self.deps.resources.holds_devices(spec::uid(pod));
        let mut status = status::generate(pod, &self.observed, &self.last_status, &self.deps.facts, now);
        self.deps.resources.add_device_health(pod, &mut status);
        if spec::is_pod_phase_terminal(status.phase.as_deref()) && self.observed.running().next().is_none() {
            // Whoever hears of it may send the next pod at once.
            self.deps.allocations.remove(spec::uid(pod));
            self.wakers.progress.send_modify(|p| p.stopped = true);
        }
        let runs = |status: &PodStatus| status.phase.as_deref() == Some("Running");
        if runs(&status) && !runs(&self.last_status) {
            let begun = status.start_time.as_ref().map_or(now, |time| time.0);
            metrics::pod_started(now.duration_since(begun).unsigned_abs());
        }
        self.publish(status);
    }

    fn publish(&mut self, status: PodStatus) {
        if status != *self.last_status {
            (self.last_status, self.is_saved) = (Arc::new(status), false);
        }
        let status = &self.last_status;
        self.wakers.progress.send_modify(|p| p.status = Some(status.clone()));
        self.wakers.updates.send_replace(());
        if let Some(writer) = &self.status {
            writer.write(status.clone());
        }
    }

    async fn sync(&mut self, pod: &Arc<Pod>) -> Next {
        let ended = spec::is_pod_phase_terminal(self.last_status.phase.as_deref());
        if ended || self.observed.failure.is_some() {
            return self.finish(pod).await;
        }
        if self.desired.borrow().suspension.is_some() {
            return self.suspend(pod).await;
        }
        let is_complete = self.deps.runtime.lists_are_complete();
        let is_observed = self.refresh_observed().await;
        let now = self.deps.clock.now();
        if !is_observed {
            return Next::Wait(Some(now + RUNTIME_RETRY));
        }
        let (requested, pod) = (pod, &self.allocate(pod).await);
        let is_guarded = self.deps.self_fence.as_ref().is_none_or(|fence| fence.track(pod));
        let end = self.end_of(pod, now);
        if let Some((_, reason, termination)) = end.as_ref().filter(|(at, ..)| *at <= now) {
            self.deps.recorder.normal(pod, None, reason, termination.message.clone());
            self.fail(termination);
            return self.finish(pod).await;
        }
        if !is_complete {
            // A container that is not listed may well run: the status stays as it is.
            return Next::Wait(Some(now + LOADING_RETRY));
        }
        self.deps.network.publish(pod, self.observed.ready_sandbox());
        if !self.is_confirmed {
            return Next::Wait(end.map(|(at, ..)| at));
        }
        if !is_guarded {
            return Next::Wait(Some(now + FENCE_RETRY));
        }
        self.deps.volumes.watch_objects(pod, &self.wakers.objects);
        self.sync_probes(pod);
        self.reset_backoff_of_changed(pod);
        self.observed.pod_restarts = restart_all::count(pod, &self.observed);
        let actions = decide(pod, &self.observed, now);
        let (steps, wake_at) = self.defer_until_due(pod, actions, now);
        self.forget_waiting();
        self.report(pod, now);
        if steps.contains(&Action::Finish) {
            return self.finish(pod).await;
        }
        self.save(requested);
        self.sync_volumes(pod);
        self.look_for_pinned_volume(pod);
        // The first status has the start time, from which the deadline counts.
        let end = self.end_of(pod, now);
        self.act(pod, steps, now, [wake_at, end.map(|(at, ..)| at)]).await
    }

    pub(super) fn sync_probes(&mut self, pod: &Arc<Pod>) {
        let pod_ip = self.pod_ip(pod);
        self.probes.sync(pod, &self.observed, &self.last_status, &pod_ip);
        self.observed.probes = self.probes.results();
    }

    pub(super) fn pod_ips(&self, pod: &Pod) -> &[String] {
        match self.observed.sandboxes.first() {
            _ if spec::host_network(pod) => &self.deps.facts.host_ips,
            Some(sandbox) if !self.observed.stopped.contains(&sandbox.id) => &sandbox.ips,
            _ => &[],
        }
    }

    /// The pod's first address; empty if it has none.
    pub(super) fn pod_ip(&self, pod: &Pod) -> String {
        self.pod_ips(pod).first().cloned().unwrap_or_default()
    }

    /// Resets the backoff of containers whose image or resources have changed, since that may fix them.
    fn reset_backoff_of_changed(&mut self, pod: &Arc<Pod>) {
        let last = std::mem::replace(&mut self.last_pod, pod.clone());
        for (old, new) in spec::all_containers(&last).zip(spec::all_containers(pod)) {
            if old.image != new.image || old.resources != new.resources {
                self.observed.backoff.remove(&new.name);
                self.not_before.remove(&new.name);
            }
        }
    }

    fn sync_volumes(&mut self, pod: &Arc<Pod>) {
        let is_stale = std::mem::take(&mut self.volumes_are_stale);
        match self.volumes.as_ref().filter(|task| !task.has_panicked()) {
            Some(task) if is_stale => task.refresh(pod),
            Some(_) => {}
            None => {
                let (deps, worker) = (self.deps.clone(), self.wakers.runtime.clone());
                self.volumes = Some(VolumeTask::start(deps, pod.clone(), worker));
            }
        }
    }

    /// Returns the pod's mounted volumes, or `None` until all of them are mounted.
    pub(super) fn mounted(&self) -> Option<Arc<Mounted>> {
        self.volumes.as_ref()?.mounted()
    }

    /// Returns the earliest time at which the agent itself must terminate the pod, with the reason of its Event.
    fn end_of(&self, pod: &Pod, now: Timestamp) -> Option<(Timestamp, &'static str, Termination)> {
        let (reason, message) = ("DeadlineExceeded", "Pod was active on the node longer than the specified deadline");
        let deadline = deadline(pod, &self.last_status).map(|at| (at, reason, Termination::new(reason, message)));
        deadline.into_iter().chain(self.fenced_at(pod, now)).min_by_key(|(at, ..)| *at)
    }

    /// Performs the actions in `steps`. The result says when the worker should run next, which is no later than any time in `wake_at`.
    async fn act(
        &mut self,
        pod: &Arc<Pod>,
        steps: Vec<Action>,
        now: Timestamp,
        wake_at: [Option<Timestamp>; 2],
    ) -> Next {
        // What cannot be done now must be tried again, whatever else comes.
        let has_steps = !steps.is_empty();
        if self.effects(pod, steps).await.unwrap_or(true) {
            return Next::Again;
        }
        let unfinished = has_steps.then(|| self.deps.clock.now() + RUNTIME_RETRY);
        let retry_at = self.sandbox_retry.pending(now);
        let earliest = self.not_before.values().copied().filter(|t| *t > now).min();
        Next::Wait(wake_at.into_iter().chain([retry_at, earliest, unfinished]).flatten().min())
    }

    /// Splits a pod's `actions` by when they are due. Returns the actions that are due now, and the time at which the earliest of the
    /// others is due.
    fn defer_until_due(&mut self, pod: &Pod, actions: Vec<Action>, now: Timestamp) -> (Vec<Action>, Option<Timestamp>) {
        let mut wake_at: Option<Timestamp> = None;
        let mut steps = Vec::new();
        for action in actions {
            match action {
                Action::Hold { name, until, waiting } => {
                    wake_at = [wake_at, Some(until)].into_iter().flatten().min();
                    if self.reported_backoffs.insert(name.clone(), until) != Some(until) {
                        let message =
                            format!("Back-off restarting failed container {name} in pod {}", spec::format_pod(pod));
                        self.deps.recorder.warning(pod, Some(&name), "BackOff", message);
                    }
                    self.observed.waiting.insert(name, waiting);
                }
                Action::Start { .. } | Action::CreateSandbox { .. } if self.mounted().is_none() => {}
                Action::CreateSandbox { .. } if self.sandbox_retry.pending(now).is_some() => {}
                Action::Start { ref name, .. } if self.not_before.get(name).is_some_and(|t| *t > now) => {}
                Action::Resize if self.resize_at.is_some_and(|t| t > now) => {
                    wake_at = [wake_at, self.resize_at].into_iter().flatten().min();
                }
                step => steps.push(step),
            }
        }
        (steps, wake_at)
    }

    /// Clears the waiting reasons of the containers that are running.
    fn forget_waiting(&mut self) {
        let running: Vec<String> = self.observed.running().map(|c| c.name.clone()).collect();
        self.observed.waiting.retain(|name, _| !running.contains(name));
    }
}

/// Returns the time at which the pod exceeds its `activeDeadlineSeconds`.
fn deadline(pod: &Pod, status: &PodStatus) -> Option<Timestamp> {
    let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
    let start = status.start_time.as_ref()?;
    start.0.checked_add(SignedDuration::from_secs(seconds)).ok()
}
