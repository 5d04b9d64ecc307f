//! The scheduler's metrics.
//!
//! Upstream: `pkg/scheduler/metrics`.

mod resources;

use std::sync::Arc;

use component_metrics::Component::{PodResources, Scheduler};
use component_metrics::{Collector, CounterVec, HistogramVec, Kind, exponential_buckets};
use tokio::time::Instant;

use crate::pod_info::PodInfo;
use crate::profile::DEFAULT_NAME;
use crate::queue::Waiting;
use crate::scheduler::Shared;

const SECONDS: [f64; 15] = exponential_buckets(0.001, 2.0);
/// The values of the label `attempts` in the scheduler's metrics, which says how many attempts it took to schedule a pod.
const TRIES: [&str; 15] = ["1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15+"];

static ATTEMPTS: CounterVec<2> =
    Scheduler.counter("scheduler_schedule_attempts_total", "Attempts to schedule a pod", ["profile", "result"]);
static ATTEMPT_DURATIONS: HistogramVec<2> = Scheduler.histogram(
    "scheduler_scheduling_attempt_duration_seconds",
    "Time of an attempt, with the binding",
    ["profile", "result"],
    &SECONDS,
);
pub static ALGORITHM: HistogramVec<0> =
    Scheduler.histogram("scheduler_scheduling_algorithm_duration_seconds", "Time to choose a node", [], &SECONDS);
static POD_DURATIONS: HistogramVec<1> = Scheduler.histogram(
    "scheduler_pod_scheduling_sli_duration_seconds",
    "Time from when a pod could first be tried until it was bound",
    ["attempts"],
    &exponential_buckets::<20>(0.01, 2.0),
);
static POD_ATTEMPTS: HistogramVec<0> = Scheduler.histogram(
    "scheduler_pod_scheduling_attempts",
    "Attempts until a pod was bound",
    [],
    &exponential_buckets::<5>(1.0, 2.0),
);
static EXTENSION_POINTS: HistogramVec<3> = Scheduler.histogram(
    "scheduler_framework_extension_point_duration_seconds",
    "Time of all plugins of an extension point",
    ["extension_point", "profile", "status"],
    &exponential_buckets::<12>(0.0001, 2.0),
);
pub static PREEMPTIONS: CounterVec<0> =
    Scheduler.counter("scheduler_preemption_attempts_total", "Attempts to preempt pods", []);
pub static VICTIMS: HistogramVec<0> = Scheduler.histogram(
    "scheduler_preemption_victims",
    "Victims of a preemption",
    [],
    &exponential_buckets::<7>(1.0, 2.0),
);
pub static RESIZE_ALGORITHM: HistogramVec<0> = Scheduler.histogram(
    "scheduler_resize_scheduling_algorithm_duration_seconds",
    "Time to evaluate a deferred resize",
    [],
    &SECONDS,
);
pub static RESIZE_PREEMPTIONS: CounterVec<0> =
    Scheduler.counter("scheduler_resize_preemption_attempts_total", "Attempts to preempt pods for a resize", []);
pub static RESIZE_VICTIMS: HistogramVec<0> = Scheduler.histogram(
    "scheduler_resize_preemption_victims",
    "Victims of a preemption for a resize",
    [],
    &exponential_buckets::<7>(1.0, 2.0),
);
pub static INCOMING: CounterVec<2> =
    Scheduler.counter("scheduler_queue_incoming_pods_total", "Pods that entered a queue", ["event", "queue"]);

/// Registers the metrics of the scheduler's state. They are exported until the returned collectors are dropped.
pub fn register(shared: &Arc<Shared>) -> [Collector; 2] {
    PREEMPTIONS.with([]);
    for unlabelled in [&ALGORITHM, &POD_ATTEMPTS, &VICTIMS] {
        unlabelled.with([]);
    }
    let (shared, pods) = (shared.clone(), shared.pods.clone());
    let pending = Scheduler.collect(move |page| {
        let name = "scheduler_pending_pods";
        page.family(name, Kind::Gauge, "Pods that wait, by queue");
        let lengths = *shared.pending.lock();
        for (queue, length) in lengths {
            page.series(name, &[("queue", queue)], length as f64, None);
        }
    });
    [pending, PodResources.collect(move |page| resources::write(page, &pods))]
}

fn profile(pod: &PodInfo) -> &str {
    let name = pod.spec().and_then(|spec| spec.scheduler_name.as_deref());
    name.unwrap_or(DEFAULT_NAME)
}

/// Records a scheduling attempt with its result: `scheduled`, `unschedulable` or `error`. The evaluation of a resize is not one.
pub fn attempted(waiting: &Waiting, result: &str) {
    if waiting.pod.resize.is_some() {
        return;
    }
    let labels = [profile(&waiting.pod), result];
    ATTEMPTS.with(labels).inc();
    ATTEMPT_DURATIONS.with(labels).observe(waiting.tried.elapsed().as_secs_f64());
}

pub fn scheduled(waiting: &Waiting) {
    attempted(waiting, "scheduled");
    POD_ATTEMPTS.with([]).observe(waiting.tries.into());
    let tries = TRIES[(waiting.tries as usize).clamp(1, TRIES.len()) - 1];
    POD_DURATIONS.with([tries]).observe(waiting.ungated.elapsed().as_secs_f64());
}

/// Measures the durations of consecutive extension points.
pub struct Stopwatch<'a>(&'a str, Instant);

impl<'a> Stopwatch<'a> {
    pub fn start(pod: &'a PodInfo) -> Self {
        Self(profile(pod), Instant::now())
    }

    pub fn lap(&mut self, extension_point: &str, succeeded: bool) {
        let status = match (succeeded, extension_point) {
            (true, _) => "Success",
            (false, "Filter" | "PreBind" | "Bind") => "Error",
            (false, _) => "Unschedulable",
        };
        let started = std::mem::replace(&mut self.1, Instant::now());
        let series = EXTENSION_POINTS.with([extension_point, self.0, status]);
        series.observe((self.1 - started).as_secs_f64());
    }
}
