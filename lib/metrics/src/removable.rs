//! A metric whose label values name objects that can be deleted, such as CRDs. Its series can be removed. In exchange, each lookup of a
//! series takes a read lock.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::{Arc, OnceLock};

use foldhash::fast::RandomState;
use parking_lot::RwLock;

use crate::family::{Description, MAX_SERIES, OVERFLOW};
use crate::values::Value;
use crate::{Collector, Component, Page};

/// A metric with `N` labels, whose series can be removed.
pub struct Removable<V, const N: usize> {
    description: Description<N>,
    registered: OnceLock<(RandomState, Collector)>,
    /// The metric's series, keyed by the hash of their label values, so that a lookup allocates nothing.
    series: RwLock<BTreeMap<u64, Vec<Series<V, N>>>>,
}

type Series<V, const N: usize> = (Arc<[Box<str>; N]>, Arc<V>);

fn texts<const N: usize>(labels: &[Box<str>; N]) -> [&str; N] {
    labels.each_ref().map(|label| &**label)
}

impl<V: Value, const N: usize> Removable<V, N> {
    /// Declares a metric with removable series. `buckets` is empty unless the metric is a histogram.
    pub const fn new(
        component: Component,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
        buckets: &'static [f64],
    ) -> Self {
        Self {
            description: Description { component, name, help, labels, buckets },
            registered: OnceLock::new(),
            series: RwLock::new(BTreeMap::new()),
        }
    }

    /// Returns the series with these label values. It is created if it does not exist, and then appears in every scrape.
    pub fn with(&'static self, labels: [&str; N]) -> Arc<V> {
        let (hasher, _) = self.registered.get_or_init(|| {
            let component = self.description.component;
            (RandomState::default(), component.collect(move |page| self.write(page)))
        });
        let hash = hasher.hash_one(labels);
        let find = |all: &BTreeMap<u64, Vec<Series<V, N>>>| {
            let found = all.get(&hash)?.iter().find(|(own, _)| texts(own) == labels);
            found.map(|(_, value)| value.clone())
        };
        if let Some(value) = find(&self.series.read()) {
            return value;
        }
        let mut all = self.series.write();
        if let Some(value) = find(&all) {
            return value;
        }
        if all.len() >= MAX_SERIES && labels != [OVERFLOW; N] {
            drop(all);
            return self.with([OVERFLOW; N]);
        }
        let value = Arc::new(V::new(self.description.buckets));
        let series = (Arc::new(labels.map(Box::from)), value.clone());
        all.entry(hash).or_default().push(series);
        value
    }

    /// Frees the series that `keep` rejects. A series that is used again starts at zero.
    pub fn retain(&self, keep: impl Fn([&str; N]) -> bool) {
        self.series.write().retain(|_, series| {
            series.retain(|(labels, _)| keep(texts(labels)));
            !series.is_empty()
        });
    }

    fn write(&self, page: &mut Page) {
        // A copy, so that no request waits while the page is written.
        let all: Vec<_> = self.series.read().values().flatten().cloned().collect();
        let all = all.iter().map(|(labels, value)| (texts(labels), &**value));
        self.description.write(page, all.collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Counter;

    #[test]
    fn removed_metric_series_are_freed_and_no_longer_count_towards_the_series_limit() {
        static CALLS: Removable<Counter, 1> = Removable::new(Component::Store, "calls_total", "Calls", ["n"], &[]);
        (0..MAX_SERIES + 2).for_each(|n| CALLS.with([&n.to_string()]).inc());
        assert_eq!(CALLS.with([OVERFLOW]).get(), 2);
        let removed = Arc::downgrade(&CALLS.with(["8"]));
        CALLS.retain(|[n]| n == "7");
        assert_eq!(removed.strong_count(), 0);
        CALLS.with(["8"]);
        let mut page = Page::default();
        Component::Store.write(&mut page);
        let expected = "counter\ncalls_total{n=\"7\"} 1\ncalls_total{n=\"8\"} 0\n";
        assert!(page.finish().ends_with(expected));
    }
}
