//! component-metrics: Prometheus metrics of the components that share a process, each with a page of its own.
//!
//! A metric is a `static`, and appears on its component's page when it is first used. Recording in a series that exists takes no lock
//! and allocates nothing.
//!
//! ```
//! use component_metrics::{Component::Scheduler, CounterVec};
//!
//! static ATTEMPTS: CounterVec<1> = Scheduler.counter("attempts_total", "Attempts", ["result"]);
//!
//! ATTEMPTS.with(["scheduled"]).inc();
//! assert!(Scheduler.page().finish().contains("attempts_total{result=\"scheduled\"} 1\n"));
//! ```
//!
//! Such series are never freed. Those of objects that come and go are [`Removable`], or are written at each scrape: see
//! [`Component::collect`].
//!
//! Upstream: `staging/src/k8s.io/component-base/metrics`.

mod component;
mod family;
mod page;
mod process;
mod removable;
mod slis;
mod values;
mod workqueue;

pub use component::{Collector, Component};
pub use family::{CounterVec, Family, GaugeVec, HistogramVec};
pub use page::{CONTENT_TYPE, Kind, Page};
pub use process::{count_panic, panics};
pub use removable::Removable;
pub use slis::HealthChecks;
pub use values::{Counter, DEFAULT_BUCKETS, Gauge, GaugeGuard, Histogram, exponential_buckets};
pub use workqueue::{QueueMetrics, Queued, Working};
