//! The metrics of the controllers that have only one metric each. The other controllers define their metrics in their own modules.

use component_metrics::Component::ControllerManager;
use component_metrics::{CounterVec, HistogramVec, exponential_buckets};
use k8s_openapi::jiff::Timestamp;

static CREATION_SKEW: HistogramVec<0> = ControllerManager.histogram(
    "cronjob_controller_job_creation_skew_duration_seconds",
    "Time from when a CronJob was due until its Job was created",
    [],
    &exponential_buckets::<10>(1.0, 2.0),
);
pub(crate) static NODE_EVICTIONS: CounterVec<1> = ControllerManager.counter(
    "node_collector_evictions_total",
    "Nodes that were tainted so that their pods are evicted",
    ["zone"],
);

pub(crate) fn cron_job_started(due: Timestamp, now: Timestamp) {
    CREATION_SKEW.with([]).observe(now.duration_since(due).as_secs_f64());
}

/// Registers the metrics that have no labels, so that they are exported as zero from the start.
pub(crate) fn register() {
    CREATION_SKEW.with([]);
}
