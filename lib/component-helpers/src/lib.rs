//! component-helpers: rules that the control plane and the node must apply identically, as pure functions.
//!
//! It has quantities, Go's durations, cron schedules, the operators of selectors, and a pod's requests, limits and QoS class. The API
//! server's crates wait for this one to compile, so it does not depend on `k8s-openapi`. The helpers that need those types are in
//! `corev1-helpers`.
//!
//! Upstream: `staging/src/k8s.io/component-helpers`.

mod boolean;
mod cron;
mod duration;
mod lru;
mod nulls;
mod operator;
mod pod_phase;
mod qos;
mod quantity;
mod quote;
pub mod resource;
mod resource_names;
mod token_bucket;

pub use boolean::{parse_bool, query_bool};
pub use cron::{Schedule, ScheduleError, is_time_zone};
pub use duration::{DurationError, format_duration, parse_duration, parse_duration_with_days, parse_strfmt_duration};
pub use lru::Lru;
pub use nulls::drop_null_members;
pub use operator::Operator;
pub use pod_phase::{is_pod_phase_terminal, is_pod_terminal};
pub use qos::{QosClass, compute_pod_qos, pod_qos};
pub use quantity::{Quantity, QuantityError, QuantityFormat, canonical_quantity};
pub use quote::go_quote;
pub use resource_names::is_extended_resource_name;
pub use token_bucket::{Rate, TokenBucket};
