//! The metrics of work queues. Each item holds a [`Queued`] guard while it waits and a [`Working`] guard while it is processed. So when a
//! queue is dropped, its items are no longer counted.
//!
//! Upstream: `staging/src/k8s.io/component-base/metrics/prometheus/workqueue`.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use crate::values::Value;
use crate::{
    Component, Counter, CounterVec, Family, Gauge, GaugeVec, Histogram, HistogramVec, Kind, Page, exponential_buckets,
};

const BUCKETS: [f64; 10] = exponential_buckets(1e-8, 10.0);

static API_SERVER: Families = Families::of(Component::ApiServer);
static CONTROLLERS: Families = Families::of(Component::ControllerManager);

struct Families {
    adds: CounterVec<1>,
    retries: CounterVec<1>,
    depth: GaugeVec<1>,
    waited: HistogramVec<1>,
    worked: HistogramVec<1>,
    unfinished: Family<Starts<false>, 1>,
    longest: Family<Starts<true>, 1>,
}

impl Families {
    #[rustfmt::skip]
    const fn of(on: Component) -> Self {
        let name = ["name"];
        Self {
            adds: on.counter("workqueue_adds_total", "Items that were queued", name),
            retries: on.counter("workqueue_retries_total", "Items that were queued again after a failure", name),
            depth: on.gauge("workqueue_depth", "Items that wait", name),
            waited: on.histogram("workqueue_queue_duration_seconds", "Time that items waited", name, &BUCKETS),
            worked: on.histogram("workqueue_work_duration_seconds", "Time of the work on an item", name, &BUCKETS),
            unfinished: Family::new(on, "workqueue_unfinished_work_seconds", "Time of all work in progress", name, &[]),
            longest: Family::new(on, "workqueue_longest_running_processor_seconds", "Time of the oldest work in progress", name, &[]),
        }
    }

    fn queue(&'static self, name: &str) -> Arc<QueueMetrics> {
        Arc::new(QueueMetrics {
            adds: self.adds.with([name]),
            retries: self.retries.with([name]),
            depth: self.depth.with([name]),
            waited: self.waited.with([name]),
            worked: self.worked.with([name]),
            starts: [&self.unfinished.with([name]).0, &self.longest.with([name]).0],
        })
    }
}

/// The start times of the items that a work queue's workers are processing. The exported metric is the sum of their ages or, if `LONGEST`
/// is set, the largest age.
struct Starts<const LONGEST: bool>(Mutex<Vec<Instant>>);

impl<const LONGEST: bool> Value for Starts<LONGEST> {
    const KIND: Kind = Kind::Gauge;

    fn new(_: &[f64]) -> Self {
        Self(Mutex::default())
    }

    fn write(&self, page: &mut Page, name: &str, labels: &[(&str, &str)]) {
        let starts = self.0.lock();
        let ages = starts.iter().map(Instant::elapsed);
        let age = if LONGEST { ages.max().unwrap_or_default() } else { ages.sum() };
        page.series(name, labels, age.as_secs_f64(), None);
    }
}

/// The metrics of one work queue.
pub struct QueueMetrics {
    adds: &'static Counter,
    retries: &'static Counter,
    depth: &'static Gauge,
    waited: &'static Histogram,
    worked: &'static Histogram,
    starts: [&'static Mutex<Vec<Instant>>; 2],
}

impl QueueMetrics {
    pub fn of_api_server(name: &str) -> Arc<Self> {
        API_SERVER.queue(name)
    }

    pub fn of_controller(name: &str) -> Arc<Self> {
        CONTROLLERS.queue(name)
    }

    pub fn queued(self: &Arc<Self>) -> Queued {
        self.adds.inc();
        self.depth.add(1.0);
        Queued(self.clone(), Instant::now())
    }

    pub fn retried(&self) {
        self.retries.inc();
    }
}

/// A guard that counts an item as waiting in a work queue.
pub struct Queued(Arc<QueueMetrics>, Instant);

impl Queued {
    pub fn start(self) -> Working {
        let now = Instant::now();
        self.0.waited.observe((now - self.1).as_secs_f64());
        for starts in self.0.starts {
            starts.lock().push(now);
        }
        Working(self.0.clone(), now)
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.0.depth.add(-1.0);
    }
}

/// A guard that counts an item of a work queue as being processed.
pub struct Working(Arc<QueueMetrics>, Instant);

impl Drop for Working {
    fn drop(&mut self) {
        self.0.worked.observe_since(self.1);
        for starts in self.0.starts {
            let mut starts = starts.lock();
            if let Some(own) = starts.iter().position(|start| *start == self.1) {
                starts.swap_remove(own);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_queue_metrics_stop_counting_items_that_are_dropped() {
        let queue = QueueMetrics::of_controller("a");
        let items = (queue.queued(), queue.queued().start());
        let state = || (queue.depth.get(), queue.starts.map(|all| all.lock().len()));
        assert_eq!(state(), (1.0, [1, 1]));
        drop(items);
        assert_eq!((queue.adds.get(), state()), (2, (0.0, [0, 0])));
    }
}
