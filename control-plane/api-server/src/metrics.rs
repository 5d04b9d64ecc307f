//! The API server's own metrics, under Kubernetes' names.

pub(crate) mod admission_steps;
pub(crate) mod features;
mod requests;
mod rest_client;

use admission::AdmissionMetrics;
use component_metrics::{HealthChecks, Page};
use prometheus_client::registry::Registry;
use tokio::runtime::Handle;

use crate::aggregator::AggregatorMetrics;
use crate::audit::AuditCounters;

pub(crate) use requests::RequestTimer;

/// The metrics that belong to one server; the others are statics.
pub(crate) struct Metrics {
    registry: Registry,
    /// Where requests run. Scrapes run with the heavy work.
    pub runtime: Handle,
    pub health_checks: HealthChecks,
    pub audit: AuditCounters,
    pub admission: AdmissionMetrics,
    pub aggregator: AggregatorMetrics,
}

impl Default for Metrics {
    fn default() -> Self {
        requests::register();
        let mut registry = Registry::default();
        let audit = AuditCounters::default();
        registry.register(
            "apiserver_audit_event",
            "Events of the audit log",
            audit.events.clone(),
        );
        registry.register(
            "apiserver_audit_error",
            "Events of the audit log that were lost",
            audit.errors.clone(),
        );
        let admission = AdmissionMetrics::default();
        admission.register(&mut registry);
        let aggregator = AggregatorMetrics::default();
        aggregator.register(&mut registry);
        Self {
            admission,
            aggregator,
            audit,
            registry,
            runtime: Handle::current(),
            health_checks: HealthChecks::default(),
        }
    }
}

impl Metrics {
    pub fn write(&self, page: &mut Page) {
        let mut text = String::new();
        // Writing to a string does not fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &self.registry);
        page.open_metrics(&text);
    }
}
