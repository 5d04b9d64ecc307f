//! scheduler: decides on which node each pod runs, and binds it there through the API.
//!
//! The decision (`decision` and `plugins/`) does no I/O, except in `extenders`. It takes a pod and the cluster's state, and returns a node
//! or the reasons why none fits. `cache` mirrors the objects that the decision needs, `queue` holds the waiting pods, and `state` combines
//! both. I/O happens in `scheduler`, in `binding` and `failure`, which follow a decision, and in the tasks that plugins ask for. Each
//! plugin has one file and one entry in the table in `plugins.rs`, and `framework` defines the type of those entries. The crate accesses
//! the API only through `api-client`.
//!
//! One thread makes all decisions. Informers and bindings run on other threads, and send it their changes (`inbox`). No decision looks at
//! all pods: the number of pods that a selector matches on each node is kept current (`selections`), and the results of node-local plugins
//! are reused for equivalent pods until the node changes (`equivalence_cache`). An unschedulable pod waits for one of the cluster events
//! that the plugins which rejected it have registered (`cluster_events`).
//!
//! Upstream: `pkg/scheduler`.

mod affinity;
mod args;
mod binding;
mod cache;
mod changes;
mod cluster_events;
mod configuration;
mod decision;
mod devices;
mod equivalence_cache;
mod event_handlers;
mod extenders;
mod failure;
mod filters;
mod fit_error;
mod framework;
mod images;
mod inbox;
mod indexes;
mod metrics;
mod namespaces;
mod node_info;
mod plugins;
mod pod_info;
mod preemption;
mod profile;
mod queue;
mod ranking;
mod resize;
mod resources;
mod scheduler;
mod selections;
mod selector;
mod spread;
mod state;
mod storage;
mod topology;
mod workloads;

pub use configuration::{Configuration, ConfigurationError};
pub use scheduler::run;
