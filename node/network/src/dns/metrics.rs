//! The metrics of the cluster DNS, with CoreDNS's names.
//!
//! A DNS process sends its counts to the agent, which adds them up and exports them with the node's other metrics.

use std::collections::BTreeMap;

use component_metrics::{Kind, Page};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const SECONDS: &[f64] = &[
    0.00025, 0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192,
];
const BYTES: &[f64] = &[0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16e3, 32e3, 48e3, 64e3];

/// The DNS metrics: in a DNS process, the counts not yet sent to the agent; in the agent, the totals.
static COUNTS: Mutex<Counts> = Mutex::new(Counts(BTreeMap::new()));

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Metric {
    Requests,
    Responses,
    RequestDuration,
    RequestSize,
    ResponseSize,
    CacheHits,
    CacheMisses,
    ForwardDuration,
    HealthCheckFailures,
    AllResolversDown,
    ForwardRejects,
}

impl Metric {
    /// Returns the metric's name, its help text, and its bucket bounds if it is a histogram.
    #[rustfmt::skip]
    fn describe(self) -> (&'static str, &'static str, &'static [f64]) {
        match self {
            Metric::Requests => ("dns_requests_total", "Queries received.", &[]),
            Metric::Responses => ("dns_responses_total", "Responses sent.", &[]),
            Metric::RequestDuration => ("dns_request_duration_seconds", "Time to respond.", SECONDS),
            Metric::RequestSize => ("dns_request_size_bytes", "Size of queries.", BYTES),
            Metric::ResponseSize => ("dns_response_size_bytes", "Size of responses.", BYTES),
            Metric::CacheHits => ("cache_hits_total", "Forwarded queries found in the cache.", &[]),
            Metric::CacheMisses => ("cache_misses_total", "Forwarded queries not in the cache.", &[]),
            Metric::ForwardDuration => ("proxy_request_duration_seconds", "Time that resolvers took.", SECONDS),
            Metric::HealthCheckFailures => ("proxy_healthcheck_failures_total", "Failed checks of resolvers.", &[]),
            Metric::AllResolversDown => ("forward_healthcheck_broken_total", "Queries while all resolvers were down.", &[]),
            Metric::ForwardRejects => ("forward_max_concurrent_rejects_total", "Queries refused because too many waited.", &[]),
        }
    }

    fn labels(self) -> &'static [&'static str] {
        match self {
            Metric::Requests => &["server", "zone", "proto", "family", "type"],
            Metric::Responses => &["server", "zone", "rcode"],
            Metric::RequestDuration => &["server", "zone"],
            Metric::RequestSize | Metric::ResponseSize => &["server", "zone", "proto"],
            Metric::CacheHits => &["server", "type", "zones"],
            Metric::CacheMisses => &["server", "zones"],
            Metric::ForwardDuration => &["proxy_name", "to", "rcode"],
            Metric::HealthCheckFailures => &["proxy_name", "to"],
            Metric::AllResolversDown | Metric::ForwardRejects => &[],
        }
    }

    /// Increments the metric. `labels` are the values of [`Metric::labels`].
    pub(super) fn count(self, labels: &[&str]) {
        self.observe(labels, 0.0);
    }

    pub(super) fn observe(self, labels: &[&str], value: f64) {
        let mut counts = COUNTS.lock();
        let series = counts.series(self, labels.join("\n"));
        series.sum += value;
        series.buckets[self.describe().2.partition_point(|bound| *bound < value)] += 1;
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Series {
    sum: f64,
    /// The count in each histogram bucket of a DNS metric, not cumulative. The last bucket is for values above all bounds. A counter has
    /// only that one bucket.
    buckets: Vec<u64>,
}

/// The DNS metrics' series, keyed by metric and then by their label values joined as lines.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Counts(BTreeMap<Metric, BTreeMap<String, Series>>);

impl Counts {
    fn series(&mut self, metric: Metric, labels: String) -> &mut Series {
        let series = self.0.entry(metric).or_default().entry(labels);
        series.or_insert_with(|| Series { buckets: vec![0; metric.describe().2.len() + 1], ..Series::default() })
    }
}

/// Returns the DNS metrics that were counted since the last call, as JSON, and resets them. Returns `None` if nothing was counted.
pub(super) fn take() -> Option<String> {
    let counts = std::mem::take(&mut *COUNTS.lock());
    serde_json::to_string(&counts).ok().filter(|_| !counts.0.is_empty())
}

/// Adds the DNS metrics of another process to those of this process. `json` is what [`take`] returned in the other process.
pub(super) fn add(json: &str) {
    let more: Counts = serde_json::from_str(json).unwrap_or_default();
    let mut counts = COUNTS.lock();
    for (metric, all) in more.0 {
        for (labels, more) in all {
            let series = counts.series(metric, labels);

            series.sum += more.sum;
            let buckets = series.buckets.iter_mut().zip(more.buckets);
            buckets.for_each(|(count, more)| *count += more);
        }
    }
}

/// The metrics of this node's cluster DNS, in Prometheus' text format.
pub fn cluster_dns_metrics() -> String {
    let mut page = Page::default();
    for (metric, all) in &COUNTS.lock().0 {
        let (name, help, bounds) = metric.describe();
        let (name, is_counter) = (format!("coredns_{name}"), bounds.is_empty());
        page.family(&name, if is_counter { Kind::Counter } else { Kind::Histogram }, help);
        for (values, Series { sum, buckets }) in all {
            let labels: Vec<_> = metric.labels().iter().copied().zip(values.lines()).collect();
            if is_counter {
                page.series(&name, &labels, buckets[0] as f64, None)
            } else {
                page.histogram(&name, &labels, bounds, buckets.iter().copied(), *sum)
            }
        }
    }
    page.finish()
}

/// The value of the label `server` in the DNS metrics. It is the same as with CoreDNS's usual configuration.
pub(super) const SERVER: &str = "dns://:53";

/// Returns the value of the metric label `rcode` for a raw DNS response.
pub(super) fn code_label(response: &[u8]) -> &'static str {
    match response.get(3).map(|flags| ResponseCode::from_low(flags & 0xf)) {
        Some(ResponseCode::NoError) => "NOERROR",
        Some(ResponseCode::FormErr) => "FORMERR",
        Some(ResponseCode::ServFail) => "SERVFAIL",
        Some(ResponseCode::NXDomain) => "NXDOMAIN",
        Some(ResponseCode::NotImp) => "NOTIMP",
        Some(ResponseCode::Refused) => "REFUSED",
        _ => "other",
    }
}

/// Returns the value of the label `type` for a query. Only known types have their own value, so clients cannot create more series than
/// that.
pub(super) fn type_label(kind: Option<RecordType>) -> &'static str {
    match kind {
        None | Some(RecordType::Unknown(_)) => "other",
        Some(known) => known.into(),
    }
}
