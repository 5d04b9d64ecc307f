//! Runs the probes of running containers. Each probe has its own task and timer, and applies the success and failure thresholds as
//! Kubernetes defines them. New results wake the pod's worker.
//!
//! This module must not depend on how the worker acts on a result.
//!
//! Upstream: `pkg/kubelet/prober`.

mod check;
mod count;
mod grpc_health;
pub(crate) mod http_get;
mod schedule;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, Probe};
use k8s_openapi::jiff;
use node_core::spec;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Instrument;

use crate::interfaces::Dependencies;
use crate::observed;
use crate::observed::{Observed, ProbeResults, State};
use crate::planted::Fault;
use check::Outcome;
use count::Counter;

pub use count::{BUCKETS, Durations, ProbeCounts, probe_counts};

/// How many times a container probe is attempted if it cannot be executed at all.
const TRIES: usize = 3;
/// While a container is younger than this and has not become ready, its readiness probe is repeated after `QUICK_RETRY` instead of a whole
/// period. The kubelet similarly runs an extra readiness probe with each status update.
const QUICK_RETRY_AGE: Duration = Duration::from_secs(2);
const QUICK_RETRY: Duration = Duration::from_secs(1);

/// The type of a container's probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Startup,
    Liveness,
    Readiness,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Startup => "Startup",
            Kind::Liveness => "Liveness",
            Kind::Readiness => "Readiness",
        }
    }

    fn of(self, container: &Container) -> Option<&Probe> {
        match self {
            Kind::Startup => container.startup_probe.as_ref(),
            Kind::Liveness => container.liveness_probe.as_ref(),
            Kind::Readiness => container.readiness_probe.as_ref(),
        }
    }

    fn set(self, results: &mut ProbeResults, value: bool) -> bool {
        let slot = match self {
            Kind::Startup => &mut results.startup,
            Kind::Liveness => &mut results.liveness,
            Kind::Readiness => &mut results.readiness,
        };
        slot.replace(value) != Some(value)
    }
}

type Results = Arc<Mutex<BTreeMap<String, ProbeResults>>>;

/// The probes of one pod's containers.
pub struct Probes {
    deps: Arc<Dependencies>,
    changed: Arc<Notify>,
    results: Results,
    /// The probe tasks of each container that has probes, keyed by container id.
    running: BTreeMap<String, Running>,
    /// Whether the first sync has happened. The containers that run at the first sync were started by an earlier run of the agent.
    has_synced: bool,
}

/// The guards of one container's probe tasks. Dropping a guard ends the tasks that it belongs to.
struct Running {
    /// The guard whose drop ends the container's startup and liveness probes. These are the probes whose failure gets the container killed.
    liveness_and_startup: Option<DropGuard>,
    _readiness: DropGuard,
}

impl Probes {
    pub(crate) fn new(deps: Arc<Dependencies>) -> Probes {
        Probes {
            deps,
            changed: Arc::default(),
            results: Results::default(),
            running: BTreeMap::new(),
            has_synced: false,
        }
    }

    /// Resolves when a result has changed.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns the current probe results of each container, keyed by container id.
    pub fn results(&self) -> BTreeMap<String, ProbeResults> {
        self.results.lock().clone()
    }

    /// Starts and stops probe tasks so that exactly the running containers are probed.
    pub fn sync(&mut self, pod: &Arc<Pod>, observed: &Observed, status: &PodStatus, pod_ip: &str) {
        let alive: Vec<&observed::Container> =
            observed.containers.iter().filter(|c| c.state == State::Running && !observed.awaits_hook(c)).collect();
        self.running.retain(|id, _| alive.iter().any(|c| c.id == *id));
        self.results.lock().retain(|id, _| alive.iter().any(|c| c.id == *id));
        for container in alive {
            let Some(container_spec) = spec::container(pod, &container.name) else {
                continue;
            };
            if !self.running.contains_key(&container.id) {
                if has_started(status, &container.id) {
                    self.results.lock().entry(container.id.clone()).or_default().startup = Some(true);
                }
                let running = self.start(pod, container_spec, container, pod_ip);
                self.running.insert(container.id.clone(), running);
            }
        }
        self.has_synced = true;
    }

    /// Stops the liveness and startup probes of containers that are being stopped. Readiness probes continue, so that clients know how long
    /// the containers still serve.
    pub(crate) fn stop_liveness_and_startup(&mut self) {
        for running in self.running.values_mut() {
            running.liveness_and_startup = None;
        }
    }

    /// Stops all running probes, and keeps their last results.
    pub fn stop(&mut self) {
        self.running.clear();
    }

    fn start(
        &self,
        pod: &Arc<Pod>,
        container_spec: &Container,
        container: &observed::Container,
        pod_ip: &str,
    ) -> Running {
        let (liveness_and_startup, readiness) = (CancellationToken::new(), CancellationToken::new());
        let known = self.results.lock().get(&container.id).and_then(|r| r.startup);
        let has_startup = container_spec.startup_probe.is_some() && known != Some(true);
        let (started, startup_done) = watch::channel(!has_startup);
        let started = Arc::new(started);
        for kind in [Kind::Startup, Kind::Liveness, Kind::Readiness] {
            let Some(probe) = kind.of(container_spec).filter(|_| has_startup || kind != Kind::Startup) else {
                continue;
            };
            let task = Task {
                kind,
                probe: probe.clone(),
                pod: pod.clone(),
                container_spec: container_spec.clone(),
                id: container.id.clone(),
                started_at: observed::timestamp(container.started_at).unwrap_or_else(|| self.deps.clock.now()),
                is_resumed: !self.has_synced && (kind == Kind::Startup || !has_startup),
                pod_ip: pod_ip.to_string(),
                deps: self.deps.clone(),
                results: self.results.clone(),
                changed: self.changed.clone(),
            };
            let cancel = match kind {
                Kind::Readiness => readiness.clone(),
                Kind::Startup | Kind::Liveness => liveness_and_startup.clone(),
            };
            let (started, startup_done) = (started.clone(), startup_done.clone());
            tokio::spawn(
                async move {
                    tokio::select! {
                        biased;
                        () = cancel.cancelled() => {}
                        () = task.run(started, startup_done) => {}
                    }
                }
                .in_current_span(),
            );
        }
        Running { liveness_and_startup: Some(liveness_and_startup.drop_guard()), _readiness: readiness.drop_guard() }
    }
}

/// Returns whether the pod's status shows the container as started. A startup probe that has succeeded does not run again after a restart
/// of the agent.
fn has_started(status: &PodStatus, id: &str) -> bool {
    let lists = [&status.init_container_statuses, &status.container_statuses];
    let mut started = lists.into_iter().flatten().flatten().filter(|c| c.started == Some(true));
    started.any(|c| c.container_id.as_ref().is_some_and(|own| own.ends_with(id)))
}

struct Task {
    kind: Kind,
    probe: Probe,
    pod: Arc<Pod>,
    container_spec: Container,
    id: String,
    started_at: Timestamp,
    /// Whether this probe was already running for the container before the agent restarted.
    is_resumed: bool,
    pod_ip: String,
    deps: Arc<Dependencies>,
    results: Results,
    changed: Arc<Notify>,
}

fn seconds(value: Option<i32>, default: u64) -> Duration {
    Duration::from_secs(value.and_then(|v| u64::try_from(v).ok()).filter(|v| *v > 0).unwrap_or(default))
}

impl Task {
    async fn run(self, started: Arc<watch::Sender<bool>>, mut startup_done: watch::Receiver<bool>) {
        if self.kind != Kind::Startup && startup_done.wait_for(|done| *done).await.is_err() {
            return;
        }
        let period = seconds(self.probe.period_seconds, 10);
        let mut delay = seconds(self.probe.initial_delay_seconds, 0);
        // The kubelet's first probe comes about one period after the start, and manifests rely on that time.
        if self.kind == Kind::Liveness {
            delay = delay.max(period);
        }
        let age = self.deps.clock.now().duration_since(self.started_at);
        let due = if Fault::ProbesInLockstep.is_planted() {
            delay.saturating_sub(self.age())
        } else {
            schedule::until_due(age, delay, period)
        };
        let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + due, period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        // A container that has just started does not wait a period to become ready.
        let is_late = self.kind != Kind::Liveness && !self.is_resumed && self.age() > delay;
        let mut extra = is_late.then_some(Duration::ZERO);
        let mut streak = Streak::default();
        let counter = Counter::new(&self.pod, &self.container_spec.name, self.kind.name());
        loop {
            let is_extra = tokio::select! {
                biased;
                _ = ticks.tick() => false,
                () = tokio::time::sleep(extra.unwrap_or_default()), if extra.is_some() => true,
            };
            extra = None;
            let begun = Instant::now();
            let outcome = Box::pin(self.check()).await;
            // It must not use up the time that the container has for its start.
            if is_extra && self.kind == Kind::Startup && outcome != Outcome::Success {
                continue;
            }
            let outcome = self.record(outcome);
            if self.kind == Kind::Readiness
                && streak.last != Some(true)
                && outcome != Some(true)
                && self.age() < QUICK_RETRY_AGE
            {
                extra = Some(QUICK_RETRY);
            }
            counter.count(outcome, begun.elapsed());
            let Some(success) = outcome else {
                continue;
            };
            let needed = if success {
                self.probe.success_threshold.unwrap_or(1)
            } else {
                self.probe.failure_threshold.unwrap_or(3)
            };
            if streak.add(success) < needed.max(1) {
                continue;
            }
            if self.kind.set(self.results.lock().entry(self.id.clone()).or_default(), success) {
                self.changed.notify_one();
            }
            if self.kind == Kind::Startup {
                started.send_replace(success);
                return;
            }
            if self.kind == Kind::Liveness && !success {
                // The container is on its way out: its successor has probes of its own.
                return;
            }
        }
    }

    /// How long the container has run.
    fn age(&self) -> Duration {
        self.deps.clock.now().duration_since(self.started_at).try_into().unwrap_or_default()
    }

    async fn check(&self) -> Outcome {
        let limit = seconds(self.probe.timeout_seconds, 1);
        let (runtime, container) = (&*self.deps.runtime, &self.container_spec);
        let once =
            || check::check(runtime, &self.probe, container, &self.id, &self.pod_ip, limit, self.deps.facts.features);
        for _ in 1..TRIES {
            match once().await {
                Outcome::Unknown(_) => {}
                outcome => return outcome,
            }
        }
        once().await
    }

    /// Records an Event for a probe outcome other than a plain success. Returns whether the probe succeeded, or `None` if it could not be
    /// executed.
    fn record(&self, outcome: Outcome) -> Option<bool> {
        let name = Some(self.container_spec.name.as_str());
        match outcome {
            Outcome::Success => Some(true),
            Outcome::Warning(why) => {
                let message = format!("{} probe warning: {why}", self.kind.name());
                let recorder = &self.deps.recorder;
                recorder.warning(&self.pod, name, "ProbeWarning", message);
                Some(true)
            }
            Outcome::Failure(why) => {
                let message = format!("{} probe failed: {why}", self.kind.name());
                self.deps.recorder.warning(&self.pod, name, "Unhealthy", message);
                Some(false)
            }
            Outcome::Unknown(why) => {
                let message = format!("{} probe errored and resulted in unknown state: {why}", self.kind.name());
                self.deps.recorder.warning(&self.pod, name, "Unhealthy", message);
                None
            }
        }
    }
}

/// A run of consecutive equal probe results.
#[derive(Default)]
struct Streak {
    last: Option<bool>,
    length: i32,
}

impl Streak {
    fn add(&mut self, success: bool) -> i32 {
        self.length = if self.last == Some(success) { self.length.saturating_add(1) } else { 1 };
        self.last = Some(success);
        self.length
    }
}
