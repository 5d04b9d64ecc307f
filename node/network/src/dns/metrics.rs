//! The metrics of the cluster DNS, with CoreDNS's names.
//!
//! A DNS process counts and hands its counts to the agent, which adds them up and shows them with the node's other metrics.

use std::collections::BTreeMap;
use std::fmt::Write;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const SECONDS: &[f64] = &[
    0.00025, 0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024,
    2.048, 4.096, 8.192,
];
const BYTES: &[f64] = &[
    0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16e3, 32e3, 48e3, 64e3,
];

/// In a DNS process what was not handed over yet; in the agent the sums.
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
    /// Its name, its help, and the bounds of its buckets if it is a histogram.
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

    pub(super) fn count(self, labels: String) {
        self.observe(labels, 0.0);
    }

    pub(super) fn observe(self, labels: String, value: f64) {
        let mut counts = COUNTS.lock();
        let series = counts.series(self, labels);
        series.count += 1;
        series.sum += value;
        let buckets = series.buckets.iter_mut().zip(self.describe().2);
        buckets.for_each(|(count, bound)| *count += u64::from(value <= *bound));
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Series {
    count: u64,
    sum: f64,
    buckets: Vec<u64>,
}

/// Series by metric and labels.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Counts(BTreeMap<Metric, BTreeMap<String, Series>>);

impl Counts {
    fn series(&mut self, metric: Metric, labels: String) -> &mut Series {
        let series = self.0.entry(metric).or_default().entry(labels);
        series.or_insert_with(|| Series {
            buckets: vec![0; metric.describe().2.len()],
            ..Series::default()
        })
    }
}

/// What was counted since the last call, as JSON; nothing if nothing was.
pub(super) fn take() -> Option<String> {
    let counts = std::mem::take(&mut *COUNTS.lock());
    serde_json::to_string(&counts)
        .ok()
        .filter(|_| !counts.0.is_empty())
}

/// Adds what [`take`] gave in another process.
pub(super) fn add(json: &str) {
    let more: Counts = serde_json::from_str(json).unwrap_or_default();
    let mut counts = COUNTS.lock();
    for (metric, all) in more.0 {
        for (labels, more) in all {
            let series = counts.series(metric, labels);
            series.count += more.count;
            series.sum += more.sum;
            let buckets = series.buckets.iter_mut().zip(more.buckets);
            buckets.for_each(|(count, more)| *count += more);
        }
    }
}

/// The metrics of this node's cluster DNS, in Prometheus' text format.
pub fn cluster_dns_metrics() -> String {
    let mut page = String::new();
    for (metric, all) in &COUNTS.lock().0 {
        let (name, help, bounds) = metric.describe();
        let kind = if bounds.is_empty() {
            "counter"
        } else {
            "histogram"
        };
        let name = format!("coredns_{name}");
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, series) in all {
            let Series {
                count,
                sum,
                buckets,
            } = series;
            if bounds.is_empty() {
                let _ = writeln!(page, "{name}{{{labels}}} {count}");
                continue;
            }
            for (bound, count) in bounds.iter().zip(buckets) {
                let _ = writeln!(page, "{name}_bucket{{{labels},le=\"{bound}\"}} {count}");
            }
            let _ = writeln!(page, "{name}_bucket{{{labels},le=\"+Inf\"}} {count}");
            let _ = writeln!(
                page,
                "{name}_sum{{{labels}}} {sum}\n{name}_count{{{labels}}} {count}"
            );
        }
    }
    page
}

/// The label `server`, as in CoreDNS's usual configuration.
pub(super) const SERVER: &str = r#"server="dns://:53""#;

/// The label `rcode` of a response's bytes.
pub(super) fn code_label(response: &[u8]) -> &'static str {
    match response
        .get(3)
        .map(|flags| ResponseCode::from_low(flags & 0xf))
    {
        Some(ResponseCode::NoError) => "NOERROR",
        Some(ResponseCode::FormErr) => "FORMERR",
        Some(ResponseCode::ServFail) => "SERVFAIL",
        Some(ResponseCode::NXDomain) => "NXDOMAIN",
        Some(ResponseCode::NotImp) => "NOTIMP",
        Some(ResponseCode::Refused) => "REFUSED",
        _ => "other",
    }
}

/// The label `type`. Clients cannot make more series than there are known types.
pub(super) fn type_label(kind: Option<RecordType>) -> &'static str {
    match kind {
        None | Some(RecordType::Unknown(_)) => "other",
        Some(known) => known.into(),
    }
}
