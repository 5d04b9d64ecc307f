//! The metrics `apiserver_flowcontrol_*` and `apiserver_current_inflight_requests`. Their values are read from the priority levels at each
//! scrape.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/metrics`.

use std::collections::BTreeMap;

use component_metrics::{Kind, Page};

use crate::FlowControl;
use crate::borrowing::Allocation;
use crate::queue_set::QueueSet;
use crate::stats::{Histogram, Load, Rejection, SchemaStats};

type Labels<'a> = [(&'static str, &'a str)];
type Series = (Vec<(&'static str, String)>, Sample);

enum Sample {
    Counter(u64),
    Gauge(f64),
    Histogram(Histogram),
}

/// The time series collected for one metrics scrape, grouped by metric. Each key is a metric's name and help text, written as `name: help`.
#[derive(Default)]
struct Samples(BTreeMap<&'static str, Vec<Series>>);

impl Samples {
    fn add(&mut self, metric: &'static str, labels: &Labels<'_>, sample: Sample) {
        let labels = labels.iter().map(|(key, value)| (*key, (*value).to_owned()));
        self.0.entry(metric).or_default().push((labels.collect(), sample));
    }

    fn histogram(&mut self, metric: &'static str, labels: &Labels<'_>, histogram: &Histogram) {
        if histogram.count() > 0 {
            self.add(metric, labels, Sample::Histogram(histogram.clone()));
        }
    }

    fn allocation(&mut self, level: &str, seats: &Allocation) {
        for (metric, value) in [
            ("nominal_limit_seats: Seats by shares", seats.nominal),
            ("request_concurrency_limit: Seats by shares", seats.nominal),
            ("lower_limit_seats: Seats that are never lent", seats.lower),
            ("upper_limit_seats: Most seats by borrowing", seats.upper),
            ("current_limit_seats: Seats after borrowing", seats.current),
            ("target_seats: Seats asked for in borrowing", seats.target()),
            ("demand_seats_smoothed: Smoothed demand", seats.smoothed),
            ("demand_seats_average: Mean demand in the last period", seats.demand.average),
            ("demand_seats_stdev: Deviation of demand in the last period", seats.demand.deviation),
            ("demand_seats_high_watermark: Peak demand in the last period", seats.demand.high_watermark),
        ] {
            self.add(metric, &[("priority_level", level)], Sample::Gauge(value));
        }
    }

    fn level(&mut self, name: &str, set: &QueueSet) {
        let (level, used) = (("priority_level", name), &set.utilization);
        let metric = "current_r: Virtual time of fair queuing, in seat-seconds";
        self.add(metric, &[level], Sample::Gauge(set.virtual_time));
        if !set.limits.is_exempt {
            let metric = "demand_seats: Demand over the limit, each nanosecond";
            self.histogram(metric, &[level], &used.demand);
            let metric = "priority_level_seat_utilization: Seats in use over the limit, each nanosecond";
            self.histogram(metric, &[("phase", "executing"), level], &used.seats);
            let metric = "priority_level_request_utilization: Requests over the limit, each nanosecond";
            self.histogram(metric, &[("phase", "executing"), level], &used.executing);
            self.histogram(metric, &[("phase", "waiting"), level], &used.waiting);
        }
        let mut loads = BTreeMap::<&str, [Load; 3]>::new();
        for (_, entry) in &set.entries {
            let by_phase = loads.entry(&entry.request.schema).or_default();
            by_phase[entry.phase as usize].add(&entry.request);
        }
        for (schema, stats) in &set.schemas {
            let loads = loads.remove(&**schema).unwrap_or_default();
            self.schema([("flow_schema", schema), level], stats, loads);
        }
    }

    fn schema(
        &mut self,
        labels: [(&'static str, &str); 2],
        stats: &SchemaStats,
        [waiting, executing, released]: [Load; 3],
    ) {
        let running = executing.requests() + released.requests();
        for (metric, value) in [
            ("current_inqueue_requests: Requests in queues", waiting.requests()),
            ("current_inqueue_seats: Seats waited for", waiting.seats),
            ("current_executing_requests: Requests that run", running),
            ("current_executing_seats: Seats in use", executing.seats),
            ("request_concurrency_in_use: Seats in use", executing.seats),
        ] {
            self.add(metric, &labels, Sample::Gauge(value as f64));
        }
        let with = |key, value| [labels[0], labels[1], (key, value)];
        let metric = "dispatched_requests_total: Requests that got their seats";
        self.add(metric, &labels, Sample::Counter(stats.wait.count()));
        for (reason, count) in Rejection::LABELS.into_iter().zip(stats.rejected) {
            let metric = "rejected_requests_total: Requests that got no seats";
            self.add(metric, &with("reason", reason), Sample::Counter(count));
        }
        let metric = "request_wait_duration_seconds: Time in a queue";
        self.histogram(metric, &with("execute", "true"), &stats.wait);
        self.histogram(metric, &with("execute", "false"), &stats.rejected_wait);
        let metric = "request_execution_seconds: Time from dispatch to the response";
        self.histogram(metric, &with("type", "regular"), &stats.execution[0]);
        self.histogram(metric, &with("type", "watch"), &stats.execution[1]);
        let metric = "request_queue_length_after_enqueue: Length of the queue that a request joined";
        self.histogram(metric, &labels, &stats.queue_length);
        let metric = "work_estimated_seats: Seats of a request";
        self.histogram(metric, &labels, &stats.seats);
    }

    fn write(&self, page: &mut Page) {
        for (metric, series) in &self.0 {
            let (name, help) = metric.split_once(": ").unwrap_or((metric, ""));
            let name = format!("apiserver_flowcontrol_{name}");
            let kind = match series[0].1 {
                Sample::Counter(_) => Kind::Counter,
                Sample::Gauge(_) => Kind::Gauge,
                Sample::Histogram(_) => Kind::Histogram,
            };
            page.family(&name, kind, help);
            for (labels, sample) in series {
                let labels: Vec<_> = labels.iter().map(|(k, v)| (*k, v.as_str())).collect();
                match sample {
                    Sample::Counter(count) => page.series(&name, &labels, *count as f64, None),
                    Sample::Gauge(value) => page.series(&name, &labels, *value, None),
                    Sample::Histogram(h) => page.histogram(&name, &labels, h.bounds, h.counts.iter().copied(), h.sum),
                }
            }
        }
    }
}

impl FlowControl {
    /// Writes the flow control metrics to a scrape's page.
    pub fn write_metrics(&self, page: &mut Page) {
        let (mut samples, mut inflight) = (Samples::default(), [0; 2]);
        let levels = self.levels.lock();
        let metric = "seat_fair_frac: Fraction of their targets that the levels get";
        samples.add(metric, &[], Sample::Gauge(levels.fair_fraction));
        for (name, configured) in &levels.by_name {
            samples.allocation(name, &configured.allocation);
            let set = configured.level.lock();
            samples.level(name, &set);
            inflight = [0, 1].map(|kind| inflight[kind] + set.utilization.last_second[kind]);
        }
        drop(levels);
        samples.write(page);
        let name = "apiserver_current_inflight_requests";
        page.family(name, Kind::Gauge, "Most requests at once in the last second");
        for (kind, count) in ["readOnly", "mutating"].into_iter().zip(inflight) {
            page.series(name, &[("request_kind", kind)], count as f64, None);
        }
    }
}
