//! The API server's own metrics, under Kubernetes' names.

pub(crate) mod admission_steps;
pub(crate) mod authentication;
pub(crate) mod feature_gates;
mod requests;
mod rest_client;

use component_metrics::HealthChecks;
use tokio::runtime::Handle;

pub(crate) use requests::{RequestTimer, remove_resources};

/// The metrics that belong to one API server instance. All other metrics are process-wide statics.
pub(crate) struct Metrics {
    /// The Tokio runtime on which API requests run. The handle is kept here because metrics scrapes run on a different runtime, the one for
    /// heavy work.
    pub runtime: Handle,
    pub health_checks: HealthChecks,
}

impl Default for Metrics {
    fn default() -> Self {
        requests::register();
        crate::audit::register_metrics();
        Self { runtime: Handle::current(), health_checks: HealthChecks::default() }
    }
}
