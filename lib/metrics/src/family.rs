//! The series of one metric, keyed by their label values. They are stored in a hash trie from which nothing is ever removed, so that it can
//! be read without a lock.

use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use foldhash::fast::RandomState;

use crate::values::Value;
use crate::{Collector, Component, Counter, Gauge, Histogram, Page};

/// The maximum number of series per metric. Further label values share one series, whose labels are all [`OVERFLOW`].
pub(crate) const MAX_SERIES: usize = 20_000;
pub(crate) const OVERFLOW: &str = "other";

pub type CounterVec<const N: usize> = Family<Counter, N>;
pub type GaugeVec<const N: usize> = Family<Gauge, N>;
pub type HistogramVec<const N: usize> = Family<Histogram, N>;

/// The description of a metric, which all its series share.
pub(crate) struct Description<const N: usize> {
    pub component: Component,
    pub name: &'static str,
    pub help: &'static str,
    pub labels: [&'static str; N],
    pub buckets: &'static [f64],
}

impl<const N: usize> Description<N> {
    pub fn write<V: Value>(&self, page: &mut Page, mut series: Vec<([&str; N], &V)>) {
        series.sort_unstable_by_key(|(labels, _)| *labels);
        page.family(self.name, V::KIND, self.help);
        for (labels, value) in series {
            let labels: [_; N] = std::array::from_fn(|i| (self.labels[i], labels[i]));
            value.write(page, self.name, &labels);
        }
    }
}

/// A metric with `N` labels. It is created by a method of [`Component`].
pub struct Family<V, const N: usize> {
    description: Description<N>,
    registered: OnceLock<(RandomState, Collector)>,
    root: Slot<V, N>,
    len: AtomicUsize,
}

type Slot<V, const N: usize> = OnceLock<Box<Series<V, N>>>;

struct Series<V, const N: usize> {
    hash: u64,
    labels: [Box<str>; N],
    value: V,
    /// The child nodes of this series in the hash trie that stores a metric's series. Two bits of the hash of the label values select the
    /// child at each level.
    children: [Slot<V, N>; 4],
}

impl<V, const N: usize> Series<V, N> {
    fn labels(&self) -> [&str; N] {
        self.labels.each_ref().map(|label| &**label)
    }
}

impl<V: Value, const N: usize> Family<V, N> {
    pub(crate) const fn new(
        component: Component,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
        buckets: &'static [f64],
    ) -> Self {
        Self {
            description: Description { component, name, help, labels, buckets },
            registered: OnceLock::new(),
            root: OnceLock::new(),
            len: AtomicUsize::new(0),
        }
    }

    /// Returns the series with these label values, which is exported from then on. Hot paths should keep the result.
    pub fn with(&'static self, labels: [&str; N]) -> &'static V {
        let (hasher, _) = self.registered.get_or_init(|| {
            let write = move |page: &mut Page| self.description.write(page, self.series());
            let collector = self.description.component.collect(write);
            (RandomState::default(), collector)
        });
        let hash = hasher.hash_one(labels);
        let (mut slot, mut path) = (&self.root, hash);
        loop {
            let is_full = slot.get().is_none() && self.len.load(Relaxed) >= MAX_SERIES;
            if is_full && labels != [OVERFLOW; N] {
                return self.with([OVERFLOW; N]);
            }
            let series = slot.get_or_init(|| self.new_series(hash, labels));
            if series.hash == hash && series.labels() == labels {
                return &series.value;
            }
            slot = &series.children[(path & 3) as usize];
            path = path.rotate_right(2);
        }
    }

    fn new_series(&self, hash: u64, labels: [&str; N]) -> Box<Series<V, N>> {
        self.len.fetch_add(1, Relaxed);
        Box::new(Series {
            hash,
            labels: labels.map(Box::from),
            value: V::new(self.description.buckets),
            children: Default::default(),
        })
    }

    fn series(&self) -> Vec<([&str; N], &V)> {
        let (mut found, mut slots) = (Vec::new(), vec![&self.root]);
        while let Some(slot) = slots.pop() {
            let Some(series) = slot.get() else { continue };
            slots.extend(&series.children);
            found.push((series.labels(), &series.value));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(component: Component) -> String {
        let mut page = Page::default();
        component.write(&mut page);
        page.finish()
    }

    #[test]
    fn concurrent_counter_updates_lose_no_count_and_the_number_of_series_is_bounded() {
        static CALLS: CounterVec<1> = Component::Proxy.counter("calls_total", "Calls", ["n"]);
        const THREADS: usize = 4;
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| (0..2 * MAX_SERIES).for_each(|n| CALLS.with([&n.to_string()]).inc()));
            }
        });
        let all = CALLS.series();
        assert!(all.len() <= MAX_SERIES + THREADS);
        assert_eq!(CALLS.with(["7"]).get(), THREADS as u64);
        let sum: u64 = all.iter().map(|(_, value)| value.get()).sum();
        assert_eq!(sum, (THREADS * 2 * MAX_SERIES) as u64);
    }

    #[test]
    fn histogram_buckets_are_cumulative_and_include_their_upper_bound() {
        static SIZES: HistogramVec<1> = Component::Kubelet.histogram("s", "S", ["a"], &[1.0, 1e6]);
        for value in [1.0, 1.5, 2e6] {
            SIZES.with(["x"]).observe(value);
        }
        let expected = r#"# HELP s S
# TYPE s histogram
s_bucket{a="x",le="1"} 1
s_bucket{a="x",le="1e+06"} 2
s_bucket{a="x",le="+Inf"} 3
s_sum{a="x"} 2000002.5
s_count{a="x"} 3
"#;
        assert_eq!(text(Component::Kubelet), expected);
    }

    #[test]
    fn dropping_a_gauge_guard_decrements_it_and_dropping_a_collector_removes_its_metrics() {
        static OPEN: GaugeVec<1> = Component::Scheduler.gauge("open", "Open", ["a"]);
        let guard = OPEN.with(["x"]).track();
        let collector = Component::Scheduler.collect(|page| page.series("more", &[], 2.0, None));
        assert!(text(Component::Scheduler).ends_with("open{a=\"x\"} 1\nmore 2\n"));
        drop((guard, collector));
        assert!(text(Component::Scheduler).ends_with("open{a=\"x\"} 0\n"));
    }
}
