//! The kubelet's metrics of evictions and preemptions. Its counters have no `_total`, which the registry would add.
//!
//! Upstream: `pkg/kubelet/metrics/metrics.go`.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

const BUCKETS: [f64; 11] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

type Counts = Mutex<BTreeMap<String, u64>>;
type Ages = Family<[(&'static str, &'static str); 1], Histogram>;

static EVICTIONS: Counts = Mutex::new(BTreeMap::new());
static PREEMPTIONS: Counts = Mutex::new(BTreeMap::new());
static STATS_AGES: LazyLock<Ages> =
    LazyLock::new(|| Ages::new_with_constructor(|| Histogram::new(BUCKETS)));

pub(super) fn evicted(signal: &str) {
    *EVICTIONS.lock().entry(signal.into()).or_default() += 1;
}

/// A pod was ended so that a critical pod has enough of `resource`.
pub(crate) fn preempted(resource: &str) {
    *PREEMPTIONS.lock().entry(resource.into()).or_default() += 1;
}

/// How old the measurement of the pods was when one of them was evicted.
pub(super) fn stats_used(signal: &'static str, age: Duration) {
    let ages = STATS_AGES.get_or_create(&[("eviction_signal", signal)]);
    ages.observe(age.as_secs_f64());
}

/// In Prometheus' text format.
pub(crate) fn text() -> String {
    let counter = |name: &str, help: &str, label: &str, counts: &Counts| {
        let mut text = format!("# HELP {name} {help}\n# TYPE {name} counter\n");
        for (value, count) in counts.lock().iter() {
            text += &format!("{name}{{{label}={value:?}}} {count}\n");
        }
        text
    };
    let help = "Pods that were evicted, by signal";
    let mut text = counter("kubelet_evictions", help, "eviction_signal", &EVICTIONS);
    let help = "Pods that were ended for a critical pod, by resource";
    text += &counter(
        "kubelet_preemptions",
        help,
        "preemption_signal",
        &PREEMPTIONS,
    );
    let mut registry = Registry::default();
    let help = "Age of the statistics by which a pod was evicted";
    registry.register(
        "kubelet_eviction_stats_age_seconds",
        help,
        STATS_AGES.clone(),
    );
    // Writing to a string does not fail.
    let _ = prometheus_client::encoding::text::encode_registry(&mut text, &registry);
    text
}
