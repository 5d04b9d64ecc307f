//! Which APIServices are not available, under upstream's names: its usual alerts ask for them.

use std::sync::atomic::AtomicI64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Name {
    name: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct NameAndReason {
    name: String,
    reason: String,
}

/// Clones count together.
#[derive(Clone, Debug, Default)]
pub(crate) struct AggregatorMetrics {
    unavailable: Family<Name, Gauge<i64, AtomicI64>>,
    times: Family<NameAndReason, Counter>,
}

impl AggregatorMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "aggregator_unavailable_apiservice",
            "Whether an APIService is not available",
            self.unavailable.clone(),
        );
        registry.register(
            // Counters get `_total` when they are written.
            "aggregator_unavailable_apiservice",
            "How often an APIService became unavailable, by the reason",
            self.times.clone(),
        );
    }

    /// What an APIService's condition says now; `reason` is why it is not available.
    pub fn record(&self, name: &str, reason: Option<&str>) {
        let label = Name {
            name: name.to_owned(),
        };
        let before = self.unavailable.get(&label).map(|gauge| gauge.get());
        let gauge = self.unavailable.get_or_create_owned(&label);
        gauge.set(reason.is_some().into());
        if let (Some(0), Some(reason)) = (before, reason) {
            let label = NameAndReason {
                name: label.name,
                reason: reason.to_owned(),
            };
            self.times.get_or_create_owned(&label).inc();
        }
    }

    /// The APIService is gone.
    pub fn forget(&self, name: &str) {
        self.unavailable.remove(&Name {
            name: name.to_owned(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_see_who_is_away_and_how_often() {
        let metrics = AggregatorMetrics::default();
        let mut registry = Registry::default();
        metrics.register(&mut registry);
        for reason in [Some("ServiceNotFound"), None, Some("FailedDiscoveryCheck")] {
            metrics.record("v1.a", reason);
        }
        metrics.record("v1.b", None);
        metrics.record("v1.c", None);
        metrics.forget("v1.c");
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).expect("text");
        let mut lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        lines.sort_unstable();
        let expect = [
            "aggregator_unavailable_apiservice_total{name=\"v1.a\",reason=\"FailedDiscoveryCheck\"} 1",
            "aggregator_unavailable_apiservice{name=\"v1.a\"} 1",
            "aggregator_unavailable_apiservice{name=\"v1.b\"} 0",
        ];
        assert_eq!(lines, expect);
    }
}
