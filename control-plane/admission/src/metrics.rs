//! The metrics of admission, under upstream's names (`apiserver_admission_…`).
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/metrics`.

use std::time::Duration;

use component_metrics::Component::ApiServer;
use component_metrics::{CounterVec, Gauge, GaugeVec, HistogramVec, Removable};

/// The histogram buckets for a call's duration, in seconds. A webhook's timeout is at most 30 s.
const BUCKETS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
/// The highest status code in metrics. Higher codes are counted as this one, because webhooks may return arbitrary codes.
const CODE_LIMIT: u16 = 600;

static DURATIONS: HistogramVec<4> = ApiServer.histogram(
    "apiserver_admission_webhook_admission_duration_seconds",
    "Time of calls to admission webhooks",
    ["name", "type", "operation", "rejected"],
    &BUCKETS,
);
static REQUESTS: CounterVec<5> = ApiServer.counter(
    "apiserver_admission_webhook_request_total",
    "Calls to admission webhooks",
    ["name", "type", "operation", "code", "rejected"],
);
static REJECTIONS: CounterVec<5> = ApiServer.counter(
    "apiserver_admission_webhook_rejection_count",
    "Writes that an admission webhook refused, or that were refused because it failed",
    ["name", "type", "operation", "error_type", "rejection_code"],
);
static FAILED_OPEN: CounterVec<2> = ApiServer.counter(
    "apiserver_admission_webhook_fail_open_count",
    "Writes that went on although an admission webhook failed",
    ["name", "type"],
);
static CHECKS: CounterVec<4> = ApiServer.counter(
    "apiserver_validating_admission_policy_check_total",
    "What bindings of validating admission policies did about failed validations",
    ["policy", "policy_binding", "error_type", "enforcement_action"],
);
/// The label names of the metrics for reloads of admission manifests. The label `apiserver_id_hash` is always empty, because Xebec's API
/// servers have no identity.
const RELOAD_LABELS: [&str; 3] = ["apiserver_id_hash", "plugin", "status"];
static RELOADS: CounterVec<3> = ApiServer.counter(
    "apiserver_manifest_admission_config_controller_automatic_reloads_total",
    "Loads of admission manifests",
    RELOAD_LABELS,
);
static LAST_RELOAD: GaugeVec<3> = ApiServer.gauge(
    "apiserver_manifest_admission_config_controller_automatic_reload_last_timestamp_seconds",
    "Time of the last load of admission manifests",
    RELOAD_LABELS,
);
static MANIFESTS: Removable<Gauge, 3> = Removable::new(
    ApiServer,
    "apiserver_manifest_admission_config_controller_last_config_info",
    "The hash of the admission manifests that are in effect",
    ["apiserver_id_hash", "hash", "plugin"],
    &[],
);

/// Records in the metrics an attempt to load an admission plugin's manifest files. `hash` identifies the manifests that are in effect after
/// the attempt.
pub(crate) fn reloaded(plugin: &str, is_valid: bool, hash: &str) {
    let labels = ["", plugin, if is_valid { "success" } else { "failure" }];
    RELOADS.with(labels).inc();
    let now = jiff::Timestamp::now().as_second();
    LAST_RELOAD.with(labels).set(now as f64);
    MANIFESTS.with(["", hash, plugin]).set(1.0);
    MANIFESTS.retain(|[_, other, of]| of != plugin || other == hash);
}

/// One call of a webhook.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WebhookCall<'a> {
    pub name: &'a str,
    /// The metric label for the admission phase: `admit` or `validating`.
    pub step: &'static str,
    pub operation: &'static str,
}

pub(crate) fn called(call: WebhookCall<'_>, took: Duration, code: u16, rejected: bool) {
    let (code, rejected) = (code.min(CODE_LIMIT).to_string(), rejected.to_string());
    DURATIONS.with([call.name, call.step, call.operation, &rejected]).observe(took.as_secs_f64());
    REQUESTS.with([call.name, call.step, call.operation, &code, &rejected]).inc();
}

pub(crate) fn rejected(call: WebhookCall<'_>, error_type: &str, code: u16) {
    let code = code.min(CODE_LIMIT).to_string();
    REJECTIONS.with([call.name, call.step, call.operation, error_type, &code]).inc();
}

pub(crate) fn failed_open(call: WebhookCall<'_>) {
    FAILED_OPEN.with([call.name, call.step]).inc();
}

/// Counts a binding's enforcement action (`deny`, `audit` or `warn`) for a validation that failed or could not be evaluated.
pub(crate) fn enforced(policy: &str, binding: &str, error_type: &str, action: &str) {
    CHECKS.with([policy, binding, error_type, action]).inc();
}
