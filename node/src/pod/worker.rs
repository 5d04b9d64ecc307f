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
use super::{spec, status};
use crate::admission::Rejection;
use crate::images::pull::PullBackoff;
use crate::metrics;
use crate::probes::Probes;
use crate::self_fence;
use crate::shared::Shared;
use crate::volumes::Mounted;

/// Wait after the runtime did not respond.
const RUNTIME_RETRY: SignedDuration = SignedDuration::from_secs(2);
/// First wait after a volume or sandbox could not be made.
const FIRST_RETRY: SignedDuration = SignedDuration::from_millis(500);
/// The longest such wait.
const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// What the API wants of the pod.
#[derive(Debug, Clone)]
pub(crate) struct Desired {
    pub(crate) pod: Arc<Pod>,
    /// The object is gone: whatever still runs must end, and nobody wants to hear of it.
    pub(crate) gone: bool,
}

impl Desired {
    /// Whether the pod shall end.
    pub(super) fn ending(&self) -> bool {
        self.gone || self.pod.metadata.deletion_timestamp.is_some()
    }
}

/// Reasons to look again, besides the API's.
#[derive(Clone, Default)]
pub(crate) struct Wakers {
    /// The runtime or a probe has news.
    pub(crate) runtime: Arc<Notify>,
    /// An object that the pod refers to has changed.
    pub(crate) objects: Arc<Notify>,
    /// The pod has changed in the API, perhaps in its status alone.
    pub(crate) status: Arc<Notify>,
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
    pub(super) pulls: PullBackoff,
    pub(super) mounted: Option<Mounted>,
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
    /// When a volume or the sandbox may be tried again, and how long to wait after that.
    pub(super) retry: Option<(Timestamp, SignedDuration)>,
}

impl Worker {
    pub(crate) fn new(
        shared: Arc<Shared>,
        desired: watch::Receiver<Desired>,
        wakers: Wakers,
    ) -> Worker {
        let pod = desired.borrow().pod.clone();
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
                desired.clone(),
                wakers.status.clone(),
            )),
            observed: Observed::default(),
            last_status,
            pulls: PullBackoff::default(),
            mounted: None,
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
    pub(crate) async fn run(mut self) {
        loop {
            let desired = self.desired.borrow_and_update().clone();
            let begun = Instant::now();
            let (operation, next) = if desired.ending() {
                ("terminating", self.terminate(&desired).await)
            } else {
                ("sync", self.sync(&desired.pod).await)
            };
            metrics::pod_worked(operation, begun.elapsed());
            let until = match next {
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
                    // Labels and annotations may be in a volume.
                    self.mounted = None;
                }
                () = self.wakers.runtime.notified() => {}
                () = self.wakers.objects.notified() => {
                    self.mounted = None;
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

    /// Brings observations up to date; false if the runtime does not respond.
    pub(super) async fn refresh_observed(&mut self) -> bool {
        match self.observer.observe().await {
            Ok((sandboxes, containers)) => {
                let is_there = |id: &String| sandboxes.iter().any(|s| s.id == *id);
                self.observed.stopped.retain(is_there);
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
        let status = status::generate(
            pod,
            &self.observed,
            &self.last_status,
            &self.shared.facts,
            now,
        );
        if spec::is_terminal_phase(status.phase.as_deref()) {
            // Whoever hears of it may send the next pod at once.
            self.shared.allocations.remove(spec::uid(pod));
        }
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
        let is_complete = self.shared.cri.gate().lists_are_complete();
        if !self.refresh_observed().await {
            return Next::Wait(Some(now + RUNTIME_RETRY));
        }
        let pod = &self.allocate(pod);
        self.shared.sources.register(pod, &self.wakers.objects);
        let end = self.end_of(pod, now);
        if let Some((at, reason, message)) = end
            && at <= now
        {
            self.shared.recorder.normal(pod, None, reason, message);
            self.observed.failure = Some(Waiting {
                reason: reason.into(),
                message: message.into(),
            });
            return self.finish(pod).await;
        }
        if !is_complete {
            // A container that is not listed may well run: the status stays as it is.
            return Next::Wait(Some(now + FIRST_RETRY));
        }
        let sandbox = self.observed.ready_sandbox().cloned();
        // Another provider's chain of CNI plugins maps them itself.
        if self.shared.config.backend != node_network::Backend::None {
            self.shared.host_ports.set(pod, sandbox.as_ref());
        }
        self.shared.tunnel_targets.set(pod, sandbox.as_ref());
        if let Some(sandbox) = sandbox.as_ref().filter(|sandbox| !sandbox.host_network) {
            self.shared.policy_gate.set(pod, &sandbox.id, &sandbox.ips);
        }
        let pod_ip = self
            .shared
            .fields(pod, sandbox.as_ref())
            .pod_ips
            .first()
            .cloned()
            .unwrap_or_default();
        self.probes.sync(pod, &self.observed.containers, &pod_ip);
        let actions = decide(pod, &self.observed, now);
        let (steps, wake_at) = self.defer_until_due(pod, actions, now);
        self.forget_waiting();
        self.report(pod, now);
        if steps.contains(&Action::Finish) {
            return self.finish(pod).await;
        }
        self.act(pod, steps, now, [wake_at, end.map(|(at, ..)| at)])
            .await
    }

    /// When the agent itself ends the pod for good, with reason and message; the earliest of all reasons.
    fn end_of(&self, pod: &Pod, now: Timestamp) -> Option<(Timestamp, &'static str, &'static str)> {
        let deadline = deadline(pod, &self.last_status).map(|at| {
            let message = "Pod was active on the node longer than the specified deadline";
            (at, "DeadlineExceeded", message)
        });
        let fence = self.shared.self_fence.as_ref();
        let fence = fence
            .and_then(|contact| contact.end_of(pod, now))
            .map(|at| {
                let message = "Pod was ended by its node, which could not reach the control plane";
                (at, self_fence::REASON, message)
            });
        deadline.into_iter().chain(fence).min_by_key(|(at, ..)| *at)
    }

    /// Takes the steps, unless the pod starts terminating meanwhile.
    async fn act(
        &mut self,
        pod: &Arc<Pod>,
        steps: Vec<Action>,
        now: Timestamp,
        wake_at: [Option<Timestamp>; 2],
    ) -> Next {
        let mut acted = false;
        // What cannot be done now must be tried again, whatever else comes.
        let unfinished = (!steps.is_empty()).then_some(now + RUNTIME_RETRY);
        // A volume whose object changed, or whose token gets old, is refreshed although nothing starts.
        let stale = self
            .mounted
            .as_ref()
            .is_none_or(|m| m.refresh_at.is_some_and(|t| t <= now));
        let may_retry = self.retry.is_none_or(|(at, _)| at <= now);
        if may_retry && (stale || !steps.is_empty()) {
            let mut ending = self.desired.clone();
            tokio::select! {
                biased;
                _ = ending.wait_for(Desired::ending) => return Next::Again,
                ok = self.effects(pod, steps) => acted = ok,
            }
        }
        if acted {
            return Next::Again;
        }
        let refresh_at = self.mounted.as_ref().and_then(|m| m.refresh_at);
        let retry_at = self.retry.map(|(at, _)| at);
        let earliest = self.not_before.values().copied().filter(|t| *t > now).min();
        Next::Wait(
            wake_at
                .into_iter()
                .chain([refresh_at, retry_at, earliest, unfinished])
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

    /// Records that a volume or the sandbox failed, and waits longer each time.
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
