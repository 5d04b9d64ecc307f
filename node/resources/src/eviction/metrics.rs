//! The kubelet's metrics of evictions and preemptions.
//!
//! Upstream: `pkg/kubelet/metrics/metrics.go`.

use std::time::Duration;

use component_metrics::Component::Kubelet;
use component_metrics::{CounterVec, DEFAULT_BUCKETS, HistogramVec};

static EVICTIONS: CounterVec<1> =
    Kubelet.counter("kubelet_evictions", "Pods that were evicted, by signal", ["eviction_signal"]);
static PREEMPTIONS: CounterVec<1> = Kubelet.counter(
    "kubelet_preemptions",
    "Pods that were ended for a critical pod, by resource",
    ["preemption_signal"],
);
static STATS_AGES: HistogramVec<1> = Kubelet.histogram(
    "kubelet_eviction_stats_age_seconds",
    "Age of the statistics by which a pod was evicted",
    ["eviction_signal"],
    &DEFAULT_BUCKETS,
);

pub(super) fn evicted(signal: &str) {
    EVICTIONS.with([signal]).inc();
}

/// Counts a pod that was preempted so that a critical pod has enough of `resource`.
pub fn preempted(resource: &str) {
    PREEMPTIONS.with([resource]).inc();
}

/// Records the age of the pods' usage statistics at the time of an eviction.
pub(super) fn stats_used(signal: &'static str, age: Duration) {
    STATS_AGES.with([signal]).observe(age.as_secs_f64());
}
