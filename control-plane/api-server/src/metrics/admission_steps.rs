//! Times mutating and validating admission, and each plugin in them.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/metrics`.

use std::time::Instant;

use admission::Attributes;
use api_machinery::Status;
use component_metrics::Component::ApiServer;
use component_metrics::HistogramVec;

const SECONDS: [f64; 6] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5];

static STEPS: HistogramVec<3> = ApiServer.histogram(
    "apiserver_admission_step_admission_duration_seconds",
    "Time of mutating or validating admission",
    ["operation", "rejected", "type"],
    &SECONDS,
);
static PLUGINS: HistogramVec<4> = ApiServer.histogram(
    "apiserver_admission_controller_admission_duration_seconds",
    "Time of an admission plugin",
    ["name", "operation", "rejected", "type"],
    &SECONDS,
);

/// Times one pass over the admission plugins, which ends when the timer is dropped.
pub(crate) struct StepTimer {
    /// The metric label for the admission phase: `admit` or `validate`.
    step: &'static str,
    operation: &'static str,
    rejected: &'static str,
    started: Instant,
    /// The time at which the previous admission plugin finished, from which the next plugin's duration is measured.
    last: Instant,
}

impl StepTimer {
    pub fn start(step: &'static str, write: &Attributes) -> Self {
        let now = Instant::now();
        Self { step, operation: write.operation.as_str(), rejected: "false", started: now, last: now }
    }

    /// Records the duration and outcome of the admission plugin `name` in the metrics, and returns `outcome` unchanged.
    pub fn plugin(&mut self, name: &str, outcome: Result<(), Status>, write: &Attributes) -> Result<(), Status> {
        let before = std::mem::replace(&mut self.last, Instant::now());
        let took = self.last - before;
        if outcome.is_err() {
            self.rejected = "true";
        }
        if name.ends_with("AdmissionWebhook") {
            write.recorder.add_wait(took);
        }
        let labels = [name, self.operation, self.rejected, self.step];
        PLUGINS.with(labels).observe(took.as_secs_f64());
        outcome
    }
}

impl Drop for StepTimer {
    fn drop(&mut self) {
        let labels = [self.operation, self.rejected, self.step];
        STEPS.with(labels).observe((self.last - self.started).as_secs_f64());
    }
}
