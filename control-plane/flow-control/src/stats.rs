//! The statistics of a priority level. They are plain numbers guarded by the level's lock, so that a request takes no second lock.

use std::time::Duration;

use crate::borrowing::Demand;
use crate::request::Request;

const SECONDS: &[f64] = &[0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];
const QUEUE_LENGTHS: &[f64] = &[0.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1000.0];
const SEATS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 100.0];
const SEAT_RATIOS: &[f64] = &[0.0, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95, 0.99, 1.0];
const REQUEST_RATIOS: &[f64] = &[0.0, 0.001, 0.003, 0.01, 0.03, 0.1, 0.25, 0.5, 0.75, 1.0];
const DEMAND_RATIOS: &[f64] = &[0.2, 0.4, 0.6, 0.8, 1.0, 1.2, 1.4, 1.7, 2.0, 2.8, 4.0, 6.0];
const RETRY_AFTER_LIMIT_SECONDS: u16 = 32;

#[derive(Clone, Debug)]
pub(crate) struct Histogram {
    pub bounds: &'static [f64],
    /// The non-cumulative count of each bucket: one per bound, and one for values above the last bound.
    pub counts: Vec<u64>,
    pub sum: f64,
}

impl Histogram {
    fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, counts: vec![0; bounds.len() + 1], sum: 0.0 }
    }

    pub fn observe(&mut self, value: f64, weight: u64) {
        self.sum += value * weight as f64;
        self.counts[self.bounds.iter().take_while(|b| **b < value).count()] += weight;
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

/// Why a request did not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    ConcurrencyLimit,
    QueueFull,
    TimeOut,
    Cancelled,
}

impl Rejection {
    pub const LABELS: [&str; 4] = ["concurrency-limit", "queue-full", "time-out", "cancelled"];
}

/// The statistics of the requests of one FlowSchema.
#[derive(Clone, Debug)]
pub(crate) struct SchemaStats {
    /// The number of rejected requests, indexed by [`Rejection`].
    pub rejected: [u64; 4],
    /// The wait durations of the requests that were dispatched.
    pub wait: Histogram,
    pub rejected_wait: Histogram,
    /// The histograms of execution durations: the first for regular requests, and the second for watches.
    pub execution: [Histogram; 2],
    pub queue_length: Histogram,
    pub seats: Histogram,
}

impl Default for SchemaStats {
    fn default() -> Self {
        Self {
            rejected: [0; 4],
            wait: Histogram::new(SECONDS),
            rejected_wait: Histogram::new(SECONDS),
            execution: [SECONDS; 2].map(Histogram::new),
            queue_length: Histogram::new(QUEUE_LENGTHS),
            seats: Histogram::new(SEATS),
        }
    }
}

/// The number of requests, and of their seats, that are in one phase (waiting or executing).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// The number of read-only requests, followed by the number of mutating requests.
    pub by_kind: [usize; 2],
    pub seats: usize,
}

impl Load {
    pub fn add(&mut self, request: &Request) {
        self.by_kind[usize::from(request.is_mutating)] += 1;
        self.seats += request.seats;
    }

    pub fn remove(&mut self, request: &Request) {
        self.by_kind[usize::from(request.is_mutating)] -= 1;
        self.seats -= request.seats;
    }

    pub fn requests(&self) -> usize {
        self.by_kind[0] + self.by_kind[1]
    }
}

/// The load of a priority level over time. The histograms are weighted by time: they get one observation for each nanosecond.
#[derive(Clone, Debug)]
pub(crate) struct Utilization {
    pub seats: Histogram,
    pub executing: Histogram,
    pub waiting: Histogram,
    pub demand: Histogram,
    /// The peak numbers of concurrently executing read-only and mutating requests in the last whole second.
    pub last_second: [usize; 2],
    /// The peak numbers of concurrently executing read-only and mutating requests in the current second.
    this_second: [usize; 2],
    /// The integrals over the current borrowing period of three functions of time: the constant 1 (which gives the elapsed time), the seat
    /// demand, and the square of the seat demand.
    moments: [f64; 3],
    high_watermark: f64,
}

impl Default for Utilization {
    fn default() -> Self {
        Self {
            seats: Histogram::new(SEAT_RATIOS),
            executing: Histogram::new(REQUEST_RATIOS),
            waiting: Histogram::new(REQUEST_RATIOS),
            demand: Histogram::new(DEMAND_RATIOS),
            last_second: [0; 2],
            this_second: [0; 2],
            moments: [0.0; 3],
            high_watermark: 0.0,
        }
    }
}

impl Utilization {
    /// Records a priority level's utilization between the times `from` and `to`. The executing requests are measured against the level's
    /// limit on seats, and the waiting requests against the capacity of its queues.
    pub fn observe(
        &mut self,
        (from, to): (Duration, Duration),
        (executing, seats): (Load, usize),
        (waiting, queue_capacity): (Load, usize),
    ) {
        let nanoseconds = (to - from).as_nanos() as u64;
        let demand = executing.seats + waiting.seats;
        for (histogram, used, limit) in [
            (&mut self.seats, executing.seats, seats),
            (&mut self.executing, executing.requests(), seats),
            (&mut self.waiting, waiting.requests(), queue_capacity),
            (&mut self.demand, demand, seats),
        ] {
            histogram.observe(used as f64 / limit.max(1) as f64, nanoseconds);
        }
        let mut term = nanoseconds as f64;
        for moment in &mut self.moments {
            *moment += term;
            term *= demand as f64;
        }
        self.high_watermark = self.high_watermark.max(demand as f64);
        let now = executing.by_kind;
        let most = [0, 1].map(|kind| self.this_second[kind].max(now[kind]));
        (self.last_second, self.this_second) = match to.as_secs() - from.as_secs() {
            0 => (self.last_second, most),
            1 => (most, now),
            _ => (now, now),
        };
    }

    /// Ends the current borrowing period and returns the seat demand during it.
    pub fn take_demand(&mut self) -> Demand {
        let [time, sum, squares] = std::mem::take(&mut self.moments);
        let average = sum / time.max(1.0);
        Demand {
            high_watermark: std::mem::take(&mut self.high_watermark),
            average,
            deviation: (squares / time.max(1.0) - average * average).max(0.0).sqrt(),
        }
    }
}

/// The state from which a priority level computes the `Retry-After` header of its rejections. The header's value doubles while the level
/// rejects at least three requests a second, and shrinks while it rejects fewer than one a second.
#[derive(Clone, Debug, Default)]
pub(crate) struct RetryAfter {
    seconds: u16,
    since: Duration,
    rejected: u64,
}

impl RetryAfter {
    /// Records a rejection and returns the seconds for its `Retry-After` header.
    pub fn after_rejection(&mut self, now: Duration) -> u16 {
        let elapsed = (now - self.since).as_secs();
        if elapsed >= u64::from(self.seconds) {
            let seconds = match self.rejected / elapsed.max(1) {
                0 => u64::from(self.seconds).saturating_sub(elapsed / 2) as u16,
                1 | 2 => self.seconds,
                _ => self.seconds * 2,
            };
            *self = Self { seconds: seconds.clamp(1, RETRY_AFTER_LIMIT_SECONDS), since: now, rejected: 0 };
        }
        self.rejected += 1;
        self.seconds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_doubles_while_requests_are_rejected_and_resets_after_a_quiet_period() {
        let mut retry = RetryAfter::default();
        let times = (0..1000).map(|n| Duration::from_millis(100 * n));
        let mut told: Vec<_> = times.map(|now| retry.after_rejection(now)).collect();
        told.dedup();
        assert_eq!(told, [1, 2, 4, 8, 16, 32]);
        assert_eq!(retry.after_rejection(Duration::from_secs(300)), 1);
    }
}
