//! What admission costs and does, under upstream's names (`apiserver_admission_…`).
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/metrics`.

use std::sync::atomic::AtomicI64;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// Upper bounds of a call's time, in seconds: webhooks have up to thirty.
const BUCKETS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
/// Codes above are counted as this one: servers may make them up.
const CODE_LIMIT: u16 = 600;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CallLabels {
    name: String,
    r#type: &'static str,
    operation: &'static str,
    rejected: bool,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RequestLabels {
    name: String,
    r#type: &'static str,
    operation: &'static str,
    code: u16,
    rejected: bool,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RejectionLabels {
    name: String,
    r#type: &'static str,
    operation: &'static str,
    error_type: &'static str,
    rejection_code: u16,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct FailOpenLabels {
    name: String,
    r#type: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CheckLabels {
    policy: String,
    policy_binding: String,
    error_type: &'static str,
    enforcement_action: &'static str,
}

/// A count whose name does not end in `_total`, as counters' names do: to who reads it it is one.
type Count = Gauge<i64, AtomicI64>;

/// Counters of admission. Clones count together.
#[derive(Clone, Debug)]
pub struct AdmissionMetrics {
    durations: Family<CallLabels, Histogram, fn() -> Histogram>,
    requests: Family<RequestLabels, Counter>,
    rejections: Family<RejectionLabels, Count>,
    failed_open: Family<FailOpenLabels, Count>,
    checks: Family<CheckLabels, Counter>,
}

/// One call of a webhook.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WebhookCall<'a> {
    pub name: &'a str,
    /// `admit` or `validating`.
    pub step: &'static str,
    pub operation: &'static str,
}

fn histogram() -> Histogram {
    Histogram::new(BUCKETS)
}

impl Default for AdmissionMetrics {
    fn default() -> Self {
        Self {
            durations: Family::new_with_constructor(histogram as fn() -> Histogram),
            requests: Family::default(),
            rejections: Family::default(),
            failed_open: Family::default(),
            checks: Family::default(),
        }
    }
}

impl AdmissionMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "apiserver_admission_webhook_admission_duration_seconds",
            "Time of calls to admission webhooks",
            self.durations.clone(),
        );
        registry.register(
            "apiserver_admission_webhook_request",
            "Calls to admission webhooks",
            self.requests.clone(),
        );
        registry.register(
            "apiserver_admission_webhook_rejection_count",
            "Writes that an admission webhook refused, or that were refused because it failed",
            self.rejections.clone(),
        );
        registry.register(
            "apiserver_admission_webhook_fail_open_count",
            "Writes that went on although an admission webhook failed",
            self.failed_open.clone(),
        );
        registry.register(
            "apiserver_validating_admission_policy_check",
            "What bindings of validating admission policies did about failed validations",
            self.checks.clone(),
        );
    }

    pub(crate) fn called(&self, call: WebhookCall<'_>, took: Duration, code: u16, rejected: bool) {
        let labels = CallLabels {
            name: call.name.to_owned(),
            r#type: call.step,
            operation: call.operation,
            rejected,
        };
        self.durations
            .get_or_create(&labels)
            .observe(took.as_secs_f64());
        let labels = RequestLabels {
            name: labels.name,
            r#type: call.step,
            operation: call.operation,
            code: code.min(CODE_LIMIT),
            rejected,
        };
        self.requests.get_or_create(&labels).inc();
    }

    pub(crate) fn rejected(&self, call: WebhookCall<'_>, error_type: &'static str, code: u16) {
        let labels = RejectionLabels {
            name: call.name.to_owned(),
            r#type: call.step,
            operation: call.operation,
            error_type,
            rejection_code: code.min(CODE_LIMIT),
        };
        self.rejections.get_or_create(&labels).inc();
    }

    /// A binding did something (`deny`, `audit`, `warn`) about a validation that failed, or that could not be evaluated.
    pub(crate) fn enforced(
        &self,
        policy: &str,
        binding: &str,
        error_type: &'static str,
        action: &'static str,
    ) {
        let labels = CheckLabels {
            policy: policy.to_owned(),
            policy_binding: binding.to_owned(),
            error_type,
            enforcement_action: action,
        };
        self.checks.get_or_create(&labels).inc();
    }

    pub(crate) fn failed_open(&self, call: WebhookCall<'_>) {
        let labels = FailOpenLabels {
            name: call.name.to_owned(),
            r#type: call.step,
        };
        self.failed_open.get_or_create(&labels).inc();
    }
}
