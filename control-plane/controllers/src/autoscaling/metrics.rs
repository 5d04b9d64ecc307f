//! The Prometheus metrics that the HorizontalPodAutoscaler controller exports about its own work.
//!
//! Upstream: `pkg/controller/podautoscaler/monitor`.

use std::cmp::Ordering;
use std::time::Instant;

use component_metrics::Component::ControllerManager;
use component_metrics::{CounterVec, HistogramVec, exponential_buckets};

const SECONDS: [f64; 15] = exponential_buckets(0.001, 2.0);

static RECONCILIATIONS: CounterVec<2> = ControllerManager.counter(
    "horizontal_pod_autoscaler_controller_reconciliations_total",
    "Reconciliations of autoscalers",
    ["action", "error"],
);
static RECONCILIATION_DURATIONS: HistogramVec<2> = ControllerManager.histogram(
    "horizontal_pod_autoscaler_controller_reconciliation_duration_seconds",
    "Time to reconcile an autoscaler",
    ["action", "error"],
    &SECONDS,
);
static COMPUTATIONS: CounterVec<3> = ControllerManager.counter(
    "horizontal_pod_autoscaler_controller_metric_computation_total",
    "Computations of replicas from one metric",
    ["action", "error", "metric_type"],
);
static COMPUTATION_DURATIONS: HistogramVec<3> = ControllerManager.histogram(
    "horizontal_pod_autoscaler_controller_metric_computation_duration_seconds",
    "Time to compute replicas from one metric",
    ["action", "error", "metric_type"],
    &SECONDS,
);

/// Returns the action and error labels of a reconciliation. `change` compares the desired replicas with the current ones, and is `None`
/// after an error.
fn labels(change: Option<Ordering>) -> [&'static str; 2] {
    match change {
        Some(Ordering::Greater) => ["scale_up", "none"],
        Some(Ordering::Less) => ["scale_down", "none"],
        Some(Ordering::Equal) => ["none", "none"],
        None => ["none", "internal"],
    }
}

pub(super) fn reconciled(change: Option<Ordering>, started: Instant) {
    RECONCILIATIONS.with(labels(change)).inc();
    RECONCILIATION_DURATIONS.with(labels(change)).observe_since(started);
}

pub(super) fn computed(metric_type: &str, change: Option<Ordering>, started: Instant) {
    let [action, error] = labels(change);
    COMPUTATIONS.with([action, error, metric_type]).inc();
    COMPUTATION_DURATIONS.with([action, error, metric_type]).observe_since(started);
}
