//! The pod worker: observes, decides, acts, reports the status, and waits for the next trigger.
//!
//! All reasons end in the same loop: a new spec, the runtime, probes, a changed ConfigMap, a timer. It must not know how pods
//! reach the node.
//!
//! Upstream: `pkg/kubelet/pod_workers.go`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::jiff;
use tokio::sync::{Notify, watch};

use super::actions::Action;
use super::decide::decide;
use super::observe::Observer;
use super::observed::{Observed, Waiting};
use super::sandbox::Isolation;
use super::status_writer::StatusWriter;
use super::terminate::KillRetry;
use super::termination::Records;
use super::volume_task::VolumeTask;
use super::{Termination, checkpoint, restart_all, spec, status};
use crate::admission::Rejection;
use crate::images::pull::PullBackoff;
use crate::metrics;
use crate::probes::Probes;
use crate::self_fence;
use crate::shared::Shared;
use crate::volumes::Mounted;

/// Wait after the runtime did not respond.
const RUNTIME_RETRY: SignedDuration = SignedDuration::from_secs(2);
/// First wait after the sandbox could not be made.
const FIRST_RETRY: SignedDuration = SignedDuration::from_millis(500);
/// The longest such wait.
const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// What is wanted of the pod.
#[derive(Debug, Clone)]
pub(crate) struct Desired {
    pub(crate) pod: Arc<Pod>,
    /// The object or the manifest is gone: whatever still runs must end.
    pub(crate) gone: bool,
    /// False while it is known only from its checkpoint: it may have been deleted, so nothing of it is started.
    pub(crate) confirmed: bool,
    /// The node ends it, and its object stays.
    pub(crate) termination: Option<Termination>,
    /// It is stopped for a shutdown, with at most this grace period, and not ended.
    pub(crate) suspension: Option<Duration>,
}

impl Desired {
    /// A pod that shall run.
    pub(crate) fn new(pod: Arc<Pod>) -> Desired {
        Desired {
            pod,
            gone: false,
            confirmed: true,
            termination: None,
            suspension: None,
        }
    }

    /// Whether the pod shall end and disappear.
    fn ending(&self) -> bool {
        self.gone || self.pod.metadata.deletion_timestamp.is_some()
    }

    pub(super) fn grace_period_seconds(&self) -> i64 {
        let own = spec::grace_period_seconds(&self.pod);
        let limit = self.termination.as_ref().and_then(|t| t.grace_period);
        let limits = limit.into_iter().chain(self.suspension);
        let seconds = limits.filter_map(|limit| limit.as_secs().try_into().ok());
        seconds.fold(own, i64::min)
    }

    /// Whether nothing of the pod may start.
    pub(super) fn stopping(&self) -> bool {
        self.ending() || self.termination.is_some() || self.suspension.is_some()
    }
}

/// How far a worker has come.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Nothing of the pod runs or will run.
    pub(crate) stopped: bool,
    /// Its volumes and its cgroup are gone.
    pub(crate) reclaimed: bool,
    /// It has stopped for a shutdown, and its volumes are unmounted.
    pub(crate) suspended: bool,
    /// The status of a static pod.
    pub(crate) status: Option<Box<PodStatus>>,
}

/// What connects a worker with the rest of the agent, besides [`Desired`].
#[derive(Clone, Default)]
pub(crate) struct Wakers {
    /// The runtime or a probe has news.
    pub(crate) runtime: Arc<Notify>,
    /// An object that the pod refers to has changed.
    pub(crate) objects: Arc<Notify>,
    /// The object in the API that takes the status, with every change: the pod itself, or the mirror of a static pod.
    pub(crate) object: watch::Sender<Option<Arc<Pod>>>,
    pub(crate) progress: watch::Sender<Progress>,
}

/// What the worker does after one round.
pub(super) enum Next {
    Again,
    Wait(Option<Timestamp>),
    Done,
}

/// One pod's worker and all that it remembers.
pub(crate) struct Worker {
    pub(super) shared: Arc<Shared>,
    pub(super) desired: watch::Receiver<Desired>,
    pub(super) wakers: Wakers,
    pub(super) observer: Observer,
    pub(super) probes: Probes,
    pub(super) observed: Observed,
    pub(super) status: Option<StatusWriter>,
    pub(super) last_status: PodStatus,
    /// Whether `last_status` began as the API's, and not as a checkpoint's.
    is_confirmed: bool,
    /// Whether the checkpoint has the spec and `last_status`.
    is_saved: bool,
    /// Why the node ends the pod.
    pub(super) termination: Option<Termination>,
    /// Where that is to be recorded; None once it is, and for a static pod, which starts again with the agent.
    pub(super) records: Option<Records>,
    pub(super) pulls: PullBackoff,
    pub(super) volumes: Option<VolumeTask>,
    /// Whether something has changed that a volume may show.
    pub(super) volumes_are_stale: bool,
    /// How the pod is kept apart from its node, once that is known.
    pub(super) isolation: Option<Isolation>,
    /// Starts that must wait for another reason than a crash, by container.
    pub(super) not_before: BTreeMap<String, Timestamp>,
    /// When to end the pod again that the runtime could not stop.
    pub(super) kill_retry: Option<KillRetry>,
    /// When volumes that could not be unmounted are tried again, and how long was waited for that.
    pub(super) clean_up_retry: Option<(Timestamp, SignedDuration)>,
    /// When resources that could not be set may be tried again.
    pub(super) resize_at: Option<Timestamp>,
    /// Crash holds already reported, by container.
    reported_backoffs: BTreeMap<String, Timestamp>,
    /// When the sandbox may be tried again, and how long to wait after that.
    pub(super) retry: Option<(Timestamp, SignedDuration)>,
}

impl Worker {
    pub(crate) fn new(
        shared: Arc<Shared>,
        desired: watch::Receiver<Desired>,
        wakers: Wakers,
    ) -> Worker {
        let pod = desired.borrow().pod.clone();
        let is_confirmed = desired.borrow().confirmed;
        let last_status = pod.status.clone().unwrap_or_default();
        Worker {
            observer: Observer::new(
                shared.cri.clone(),
                spec::uid(&pod),
                shared.config.node_ip.is_ipv6(),
            ),
            probes: Probes::new(
                shared.cri.clone(),
                shared.recorder.clone(),
                wakers.runtime.clone(),
            ),
            status: Some(StatusWriter::start(
                shared.client.clone(),
                &pod,
                wakers.object.subscribe(),
            )),
            observed: Observed::default(),
            last_status,
            is_confirmed,
            is_saved: false,
            termination: None,
            records: (!spec::is_static(&pod)).then(|| Records::new(&shared.config.data_dir)),
            pulls: PullBackoff::default(),
            volumes: None,
            volumes_are_stale: false,
            isolation: None,
            not_before: BTreeMap::new(),
            kill_retry: None,
            clean_up_retry: None,
            resize_at: None,
            reported_backoffs: BTreeMap::new(),
            retry: None,
            shared,
            desired,
            wakers,
        }
    }

    /// The node does not take the pod: it has failed before it began.
    pub(crate) fn reject(&mut self, rejection: &Rejection) {
        let pod = self.desired.borrow().pod.clone();
        let status = status::rejected(&pod, rejection, Timestamp::now());
        if let Some(writer) = &self.status {
            writer.write(status.clone());
        }
        self.last_status = status;
    }

    /// Works until nothing of the pod is left.
    pub(crate) async fn run(&mut self) {
        loop {
            // Boxed: a pod at rest does not keep the memory of a round.
            let until = match Box::pin(self.round()).await {
                Next::Done => return,
                Next::Again => continue,
                Next::Wait(until) => until,
            };
            let sleep = until.map(|t| {
                t.duration_since(Timestamp::now())
                    .try_into()
                    .unwrap_or(Duration::ZERO)
            });
            tokio::select! {
                changed = self.desired.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.desired.mark_changed();
                }
                () = self.wakers.runtime.notified() => {}
                () = self.wakers.objects.notified() => {
                    self.volumes_are_stale = true;
                    self.retry = None;
                    // What failed for want of the object may be tried at once.
                    self.not_before.clear();
                    // A step of the clock wakes this way too, and leaves no time meaningful.
                    (self.kill_retry, self.clean_up_retry, self.resize_at) = (None, None, None);
                }
                () = tokio::time::sleep(sleep.unwrap_or_default()), if sleep.is_some() => {}
            }
        }
    }

    async fn round(&mut self) -> Next {
        if self.desired.has_changed().unwrap_or(false) {
            // Labels and annotations may be in a volume.
            (self.volumes_are_stale, self.is_saved) = (true, false);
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

    /// Takes in the API's status when the API is first heard, and the node's decision to end the pod.
    fn follow(&mut self, desired: &Desired) {
        if desired.confirmed && !self.is_confirmed {
            self.is_confirmed = true;
            if self.termination.is_none() {
                self.last_status = desired.pod.status.clone().unwrap_or_default();
            }
        }
        if let Some(termination) = &desired.termination {
            self.fail(termination);
        }
    }

    /// Decides that the pod ends as Failed, unless it has another end already.
    pub(super) fn fail(&mut self, termination: &Termination) {
        if self.termination.is_some() || spec::is_terminal_phase(self.last_status.phase.as_deref())
        {
            return;
        }
        self.observed.failure = Some(Waiting {
            reason: termination.reason.clone(),
            message: termination.message.clone(),
        });
        self.observed.disruption.clone_from(&termination.disruption);
        self.termination = Some(termination.clone());
    }

    fn save(&mut self, pod: &Pod) {
        if !self.is_saved {
            let directory = self.shared.volumes.pod_dir(spec::uid(pod));
            let written = checkpoint::write(&directory, pod, &self.last_status);
            if let Err(error) = &written {
                tracing::debug!(%error, "failed to checkpoint the pod");
            }
            self.is_saved = written.is_ok();
        }
    }

    /// Brings observations up to date; false if the runtime does not respond.
    pub(super) async fn refresh_observed(&mut self) -> bool {
        match self.observer.observe().await {
            Ok((sandboxes, containers)) => {
                let is_there = |id: &String| sandboxes.iter().any(|s| s.id == *id);
                self.observed.stopped.retain(is_there);
                let is_listed = |id: &String| containers.iter().any(|c| c.id == *id);
                self.observed.unhealthy.retain(is_listed);
                self.observed.sandboxes = sandboxes;
                self.observed.containers = containers;
                self.observed.probes = self.probes.results();
                true
            }
            Err(error) => {
                tracing::debug!(%error, "the container runtime does not respond");
                false
            }
        }
    }

    /// Computes the status and has it written.
    pub(super) fn report(&mut self, pod: &Pod, now: Timestamp) {
        self.observed.holds_devices = self.shared.devices.holds(spec::uid(pod));
        let mut status = status::generate(
            pod,
            &self.observed,
            &self.last_status,
            &self.shared.facts,
            now,
        );
        self.shared.devices.add_health(pod, &mut status);
        if spec::is_terminal_phase(status.phase.as_deref()) {
            // Whoever hears of it may send the next pod at once.
            self.shared.allocations.remove(spec::uid(pod));
            self.wakers.progress.send_modify(|p| p.stopped = true);
        }
        if spec::is_static(pod) {
            let status = Some(Box::new(status.clone()));
            self.wakers.progress.send_modify(|p| p.status = status);
        }
        self.is_saved &= status == self.last_status;
        if let Some(writer) = &self.status {
            writer.write(status.clone());
        }
        let runs = |status: &PodStatus| status.phase.as_deref() == Some("Running");
        if runs(&status) && !runs(&self.last_status) {
            let begun = status.start_time.as_ref().map_or(now, |time| time.0);
            metrics::pod_started(now.duration_since(begun).unsigned_abs());
        }
        self.last_status = status;
    }

    async fn sync(&mut self, pod: &Arc<Pod>) -> Next {
        let now = Timestamp::now();
        let ended = spec::is_terminal_phase(self.last_status.phase.as_deref());
        if ended || self.observed.failure.is_some() {
            return self.finish(pod).await;
        }
        if self.desired.borrow().suspension.is_some() {
            return self.suspend(pod).await;
        }
        let is_complete = self.shared.cri.gate().lists_are_complete();
        if !self.refresh_observed().await {
            return Next::Wait(Some(now + RUNTIME_RETRY));
        }
        let (requested, pod) = (pod, &self.allocate(pod).await);
        let end = self.end_of(pod, now);
        if let Some((at, reason, message)) = end
            && at <= now
        {
            self.shared.recorder.normal(pod, None, reason, message);
            self.fail(&Termination::new(reason, message));
            return self.finish(pod).await;
        }
        if !is_complete {
            // A container that is not listed may well run: the status stays as it is.
            return Next::Wait(Some(now + FIRST_RETRY));
        }
        self.publish_addresses(pod);
        if !self.is_confirmed {
            return Next::Wait(end.map(|(at, ..)| at));
        }
        self.shared.sources.register(pod, &self.wakers.objects);
        let pod_ip = self.pod_ip(pod);
        self.probes.sync(pod, &self.observed.containers, &pod_ip);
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
        self.act(pod, steps, now, [wake_at, end.map(|(at, ..)| at)])
            .await
    }

    fn sync_volumes(&mut self, pod: &Arc<Pod>) {
        let is_stale = std::mem::take(&mut self.volumes_are_stale);
        match self.volumes.as_ref().filter(|task| !task.has_panicked()) {
            Some(task) if is_stale => task.refresh(pod),
            Some(_) => {}
            None => {
                let (shared, worker) = (self.shared.clone(), self.wakers.runtime.clone());
                self.volumes = Some(VolumeTask::start(shared, pod.clone(), worker));
            }
        }
    }

    /// The pod's volumes, once all have been mounted.
    pub(super) fn mounted(&self) -> Option<Arc<Mounted>> {
        self.volumes.as_ref()?.mounted()
    }

    /// Tells the node's network where the pod is.
    fn publish_addresses(&self, pod: &Pod) {
        let sandbox = self.observed.ready_sandbox();
        // Another provider's chain of CNI plugins maps them itself.
        if self.shared.config.backend != node_network::Backend::None {
            self.shared.host_ports.set(pod, sandbox);
        }
        self.shared.tunnel_targets.set(pod, sandbox);
        if let Some(sandbox) = sandbox.filter(|sandbox| !sandbox.host_network) {
            self.shared.policy_gate.set(pod, &sandbox.id, &sandbox.ips);
        }
    }

    /// When the agent itself ends the pod for good, with reason and message; the earliest of all reasons.
    fn end_of(&self, pod: &Pod, now: Timestamp) -> Option<(Timestamp, &'static str, &'static str)> {
        let deadline = deadline(pod, &self.last_status).map(|at| {
            let message = "Pod was active on the node longer than the specified deadline";
            (at, "DeadlineExceeded", message)
        });
        let fence = self.shared.self_fence.as_ref();
        let fence = fence
            .filter(|_| !spec::is_static(pod))
            .and_then(|contact| contact.end_of(pod, now))
            .map(|at| {
                let message = "Pod was ended by its node, which could not reach the control plane";
                (at, self_fence::REASON, message)
            });
        deadline.into_iter().chain(fence).min_by_key(|(at, ..)| *at)
    }

    /// Takes the steps, and says when to look again.
    async fn act(
        &mut self,
        pod: &Arc<Pod>,
        steps: Vec<Action>,
        now: Timestamp,
        wake_at: [Option<Timestamp>; 2],
    ) -> Next {
        // What cannot be done now must be tried again, whatever else comes.
        let unfinished = (!steps.is_empty()).then_some(now + RUNTIME_RETRY);
        if self.effects(pod, steps).await {
            return Next::Again;
        }
        let retry_at = self.retry.map(|(at, _)| at).filter(|at| *at > now);
        let earliest = self.not_before.values().copied().filter(|t| *t > now).min();
        Next::Wait(
            wake_at
                .into_iter()
                .chain([retry_at, earliest, unfinished])
                .flatten()
                .min(),
        )
    }

    /// Removes the steps whose time has not come, and says when it comes.
    fn defer_until_due(
        &mut self,
        pod: &Pod,
        actions: Vec<Action>,
        now: Timestamp,
    ) -> (Vec<Action>, Option<Timestamp>) {
        let mut wake_at: Option<Timestamp> = None;
        let mut steps = Vec::new();
        for action in actions {
            match action {
                Action::Hold {
                    name,
                    until,
                    waiting,
                } => {
                    wake_at = [wake_at, Some(until)].into_iter().flatten().min();
                    if self.reported_backoffs.insert(name.clone(), until) != Some(until) {
                        let message = format!(
                            "Back-off restarting failed container {name} in pod {}",
                            spec::format_pod(pod)
                        );
                        self.shared
                            .recorder
                            .warning(pod, Some(&name), "BackOff", message);
                    }
                    self.observed.waiting.insert(name, waiting);
                }
                Action::Start { .. } | Action::CreateSandbox { .. } if self.mounted().is_none() => {
                }
                Action::CreateSandbox { .. } if self.retry.is_some_and(|(at, _)| at > now) => {}
                Action::Start { ref name, .. }
                    if self.not_before.get(name).is_some_and(|t| *t > now) => {}
                Action::Resize if self.resize_at.is_some_and(|t| t > now) => {
                    wake_at = [wake_at, self.resize_at].into_iter().flatten().min();
                }
                step => steps.push(step),
            }
        }
        (steps, wake_at)
    }

    /// A container that runs waits for nothing.
    fn forget_waiting(&mut self) {
        let running: Vec<String> = self.observed.running().map(|c| c.name.clone()).collect();
        self.observed
            .waiting
            .retain(|name, _| !running.contains(name));
    }

    /// Records that the sandbox failed, and waits longer each time.
    pub(super) fn failed(&mut self) {
        let delay = self
            .retry
            .map_or(FIRST_RETRY, |(_, last)| (last * 2).min(MAX_RETRY_DELAY));
        self.retry = Some((Timestamp::now() + delay, delay));
    }
}

/// When the pod has been active for as long as it may.
fn deadline(pod: &Pod, status: &PodStatus) -> Option<Timestamp> {
    let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
    let start = status.start_time.as_ref()?;
    start.0.checked_add(SignedDuration::from_secs(seconds)).ok()
}

/// Abandons a wait when the pod has to stop. A call that creates something must never go through here: the runtime would leave a
/// shim, a mount or a cgroup that it does not list.
pub(super) async fn unless_stopping<T>(
    mut desired: watch::Receiver<Desired>,
    wait: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        _ = desired.wait_for(Desired::stopping) => None,
        result = wait => Some(result),
    }
}
