//! Defines the Kubernetes components that have their own metrics page, and which metrics appear on each page.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::{CounterVec, Family, GaugeVec, HistogramVec, Page};

/// An upstream Kubernetes component whose metrics Prometheus scrapes as a separate job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Component {
    ApiServer,
    Scheduler,
    /// The resource metrics of pods, which the scheduler serves at `/metrics/resources`.
    PodResources,
    ControllerManager,
    Kubelet,
    Proxy,
    /// The metrics of a master's datastore.
    Store,
}

type Write = dyn Fn(&mut Page) + Send + Sync;

static COLLECTORS: Mutex<Vec<(Component, Weak<Write>)>> = Mutex::new(Vec::new());

/// The guard of a registered metrics callback. Its metrics are no longer exported once it is dropped.
#[must_use]
pub struct Collector {
    _write: Arc<Write>,
}

impl Component {
    /// Declares a counter of this component. `name` is the full name, including `_total`.
    pub const fn counter<const N: usize>(
        self,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
    ) -> CounterVec<N> {
        Family::new(self, name, help, labels, &[])
    }

    pub const fn gauge<const N: usize>(
        self,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
    ) -> GaugeVec<N> {
        Family::new(self, name, help, labels, &[])
    }

    /// Declares a histogram of this component. `buckets` are the upper bounds in ascending order, without infinity.
    pub const fn histogram<const N: usize>(
        self,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
        buckets: &'static [f64],
    ) -> HistogramVec<N> {
        Family::new(self, name, help, labels, buckets)
    }

    /// Registers a callback that writes metrics at each scrape, until the returned `Collector` is dropped.
    pub fn collect(self, write: impl Fn(&mut Page) + Send + Sync + 'static) -> Collector {
        let write: Arc<Write> = Arc::new(write);
        let mut all = COLLECTORS.lock();
        all.retain(|(_, write)| write.strong_count() > 0);
        all.push((self, Arc::downgrade(&write)));
        Collector { _write: write }
    }

    /// Renders this component's metrics, together with those of the process.
    pub fn page(self) -> Page {
        let mut page = Page::default();
        self.write(&mut page);
        page.process();
        page
    }

    /// Writes this component's metrics to a page.
    pub fn write(self, page: &mut Page) {
        // A copy: a collector may use a metric for the first time.
        let all = COLLECTORS.lock().clone();
        let own = all.iter().filter(|(component, _)| *component == self);
        own.filter_map(|(_, write)| write.upgrade()).for_each(|write| write(page));
    }
}
