//! scheduler: decides on which node each pod runs, and binds it there through the API.
//!
//! The decision is pure (`decision` and `plugins/`: pod and cluster in, node or reasons out). `cache` mirrors what the
//! decision needs, `queue` holds what waits, `state` has both. Effects are in `scheduler`, in `binding` and `failure`
//! (what follows a decision), and in the tasks that plugins ask for. A plugin is one file and one row in `plugins.rs`;
//! `framework` says what a row is. It knows the API through `api-client` only. Only `extenders` has effects within a decision.
//!
//! One thread decides. Informers and bindings run elsewhere, and send it their changes (`inbox`).
//! No decision looks at all pods: the number of pods that a selector
//! matches on each node is kept current (`selections`), and the results of node-local plugins are reused for equivalent pods until
//! the node changes (`equivalence_cache`). An unschedulable pod waits for an event that a rejecting plugin has registered
//! (`cluster_events`).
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
