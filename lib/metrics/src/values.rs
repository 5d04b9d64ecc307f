//! Counters, gauges and histograms, made of atomic numbers.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use crate::{Kind, Page};

/// The default histogram buckets of Prometheus' Go client, in seconds.
pub const DEFAULT_BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Returns `N` histogram bucket bounds that begin at `start` and grow by `factor`. Their floating-point rounding is the same as in
/// Prometheus' Go client, because alerting and recording rules select a bucket by the exact text of its bound.
pub const fn exponential_buckets<const N: usize>(start: f64, factor: f64) -> [f64; N] {
    let (mut bounds, mut i) = ([start; N], 1);
    while i < N {
        bounds[i] = bounds[i - 1] * factor;
        i += 1;
    }
    bounds
}

/// The value of one series: a counter, a gauge or a histogram.
pub trait Value: Send + Sync + 'static {
    const KIND: Kind;
    fn new(buckets: &'static [f64]) -> Self;
    fn write(&self, page: &mut Page, name: &str, labels: &[(&str, &str)]);
}

#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn inc(&self) {
        self.add(1);
    }

    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Value for Counter {
    const KIND: Kind = Kind::Counter;

    fn new(_: &[f64]) -> Self {
        Self::default()
    }

    fn write(&self, page: &mut Page, name: &str, labels: &[(&str, &str)]) {
        page.series(name, labels, self.get() as f64, None);
    }
}

/// An atomic gauge, which stores the bits of an `f64`.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    pub fn set(&self, value: f64) {
        self.0.store(value.to_bits(), Relaxed);
    }

    pub fn add(&self, value: f64) {
        let sum = |bits| (f64::from_bits(bits) + value).to_bits();
        let mut old = self.0.load(Relaxed);
        while let Err(newer) = self.0.compare_exchange_weak(old, sum(old), Relaxed, Relaxed) {
            old = newer;
        }
    }

    pub fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Relaxed))
    }

    /// Increments the gauge, and decrements it again when the returned guard is dropped.
    pub fn track(&'static self) -> GaugeGuard {
        GaugeGuard::new(self)
    }
}

#[derive(Debug)]
#[must_use]
pub struct GaugeGuard<G: Deref<Target = Gauge> = &'static Gauge>(G);

impl<G: Deref<Target = Gauge>> GaugeGuard<G> {
    /// Increments `gauge`, and decrements it again when this guard is dropped.
    pub fn new(gauge: G) -> Self {
        gauge.add(1.0);
        Self(gauge)
    }
}

impl<G: Deref<Target = Gauge>> Drop for GaugeGuard<G> {
    fn drop(&mut self) {
        self.0.add(-1.0);
    }
}

impl Value for Gauge {
    const KIND: Kind = Kind::Gauge;

    fn new(_: &[f64]) -> Self {
        Self::default()
    }

    fn write(&self, page: &mut Page, name: &str, labels: &[(&str, &str)]) {
        page.series(name, labels, self.get(), None);
    }
}

#[derive(Debug)]
pub struct Histogram {
    bounds: &'static [f64],
    /// The non-cumulative count of each bucket. The last is for values above all bounds.
    counts: Box<[Counter]>,
    sum: Gauge,
}

impl Histogram {
    pub fn observe(&self, value: f64) {
        let bucket = self.bounds.iter().position(|bound| value <= *bound);
        self.counts[bucket.unwrap_or(self.bounds.len())].inc();
        self.sum.add(value);
    }

    /// Runs `work`, and records its duration in seconds in this histogram.
    pub fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = work();
        self.observe_since(start);
        result
    }

    /// Records the seconds that have elapsed since `start` in this histogram.
    pub fn observe_since(&self, start: Instant) {
        self.observe(start.elapsed().as_secs_f64());
    }
}

impl Value for Histogram {
    const KIND: Kind = Kind::Histogram;

    fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, counts: (0..=bounds.len()).map(|_| Counter::default()).collect(), sum: Gauge::default() }
    }

    fn write(&self, page: &mut Page, name: &str, labels: &[(&str, &str)]) {
        let counts = self.counts.iter().map(Counter::get);
        page.histogram(name, labels, self.bounds, counts, self.sum.get());
    }
}
