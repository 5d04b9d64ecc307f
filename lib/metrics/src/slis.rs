//! `/metrics/slis`: the results of health checks.
//!
//! Upstream: `staging/src/k8s.io/component-base/metrics/prometheus/slis`.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::{Kind, Page};

/// The results of the health checks, by check and endpoint (`healthz`, `livez`, `readyz`).
#[derive(Default)]
pub struct HealthChecks(Mutex<BTreeMap<[&'static str; 2], Results>>);

#[derive(Default)]
struct Results {
    passes: bool,
    successes: f64,
    errors: f64,
}

impl HealthChecks {
    pub fn record(&self, name: &'static str, endpoint: &'static str, passes: bool) {
        let mut all = self.0.lock();
        let results = all.entry([name, endpoint]).or_default();
        results.passes = passes;
        results.successes += f64::from(passes);
        results.errors += f64::from(!passes);
    }

    pub fn page(&self) -> Page {
        let (mut page, all) = (Page::default(), self.0.lock());
        let metric = "kubernetes_healthcheck";
        page.family(metric, Kind::Gauge, "Whether a health check passes");
        for ([name, endpoint], results) in all.iter() {
            let labels = [("name", *name), ("type", *endpoint)];
            page.series(metric, &labels, results.passes.into(), None);
        }
        let metric = "kubernetes_healthchecks_total";
        page.family(metric, Kind::Counter, "Results of health checks");
        for ([name, endpoint], results) in all.iter() {
            let counts = [("success", results.successes), ("error", results.errors)];
            for (status, count) in counts.into_iter().filter(|(_, count)| *count > 0.0) {
                let labels = [("name", *name), ("status", status), ("type", *endpoint)];
                page.series(metric, &labels, count, None);
            }
        }
        page
    }
}
