//! What all parts of the node agent share: configuration, tasks, the API client, Events, metrics, accessors of a pod's spec, and mounts.
//! This crate must not depend on the container runtime.

pub mod api;
pub mod backoff;
pub mod config;
pub mod dir_watch;
pub mod error;
pub mod events;
pub mod fieldref;
pub mod labels;
pub mod metrics;
pub mod mounts;
pub mod objects;
pub mod path_calls;
pub mod pod_set;
pub mod removal;
pub mod requirements;
pub mod self_fence;
pub mod selinux;
pub mod shutdown;
pub mod spec;
pub mod sysctls;
pub mod tasks;
pub mod termination;
pub mod thresholds;
pub mod tls;
pub mod waiting;
