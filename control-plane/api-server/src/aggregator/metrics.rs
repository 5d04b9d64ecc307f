//! Metrics of unavailable APIServices. They have upstream's names, which its usual alerts query.

use std::collections::HashSet;

use component_metrics::Component::ApiServer;
use component_metrics::{Counter, Gauge, Removable};
use parking_lot::Mutex;

static UNAVAILABLE: Removable<Gauge, 1> = Removable::new(
    ApiServer,
    "aggregator_unavailable_apiservice",
    "Whether an APIService is not available",
    ["name"],
    &[],
);
static OUTAGES: Removable<Counter, 2> = Removable::new(
    ApiServer,
    "aggregator_unavailable_apiservice_total",
    "How often an APIService became unavailable, by the reason",
    ["name", "reason"],
    &[],
);

/// The availability metrics of APIServices. It holds the names of the APIServices that are currently available, because an outage is
/// counted only when one of those becomes unavailable. A new APIService that has never been available does not count as an outage.
#[derive(Debug, Default)]
pub(super) struct AggregatorMetrics(Mutex<HashSet<String>>);

impl AggregatorMetrics {
    /// Records an APIService's current availability. `reason` says why it is unavailable, if it is.
    pub fn record(&self, name: &str, reason: Option<&str>) {
        UNAVAILABLE.with([name]).set(reason.is_some().into());
        let mut available = self.0.lock();
        match reason {
            None => _ = available.insert(name.to_owned()),
            Some(reason) if available.remove(name) => OUTAGES.with([name, reason]).inc(),
            Some(_) => {}
        }
    }

    /// Removes a deleted APIService from the metrics.
    pub fn forget(&self, name: &str) {
        self.0.lock().remove(name);
        UNAVAILABLE.retain(|[other]| other != name);
        OUTAGES.retain(|[other, _]| other != name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_show_unavailable_api_services_and_count_their_outages() {
        let metrics = AggregatorMetrics::default();
        for reason in [Some("ServiceNotFound"), None, Some("FailedDiscoveryCheck")] {
            metrics.record("v1.a", reason);
        }
        metrics.record("v1.b", None);
        metrics.record("v1.c", None);
        metrics.forget("v1.c");
        let text = ApiServer.page().finish();
        let is_own = |line: &&str| ["v1.a\"", "v1.b\"", "v1.c\""].iter().any(|name| line.contains(name));
        let mut lines: Vec<&str> = text.lines().filter(is_own).collect();
        lines.sort_unstable();
        let expect = [
            "aggregator_unavailable_apiservice_total{name=\"v1.a\",reason=\"FailedDiscoveryCheck\"} 1",
            "aggregator_unavailable_apiservice{name=\"v1.a\"} 1",
            "aggregator_unavailable_apiservice{name=\"v1.b\"} 0",
        ];
        assert_eq!(lines, expect);
    }
}
