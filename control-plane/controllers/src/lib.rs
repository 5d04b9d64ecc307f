//! controllers: the control loops that bring the cluster's state closer to what its objects specify.
//!
//! Each controller has its own module, and a row in the module `table`. A controller's only input is the state that the shared informers
//! show. It decides in a pure function, and writes through the API as its own user. This crate depends on neither the API server's code nor
//! the store.
//!
//! Upstream: `cmd/kube-controller-manager`.

mod autoscaling;
mod bootstrap;
mod certificates;
mod context;
mod cron_job;
mod daemon_set;
mod deployment;
mod devices;
mod disruption;
mod error;
mod garbage_collector;
mod job;
mod load_balancer;
mod metrics;
mod names;
mod namespace;
mod node_ipam;
mod node_lifecycle;
mod options;
mod pod_gc;
mod policy_types;
mod replicas;
mod resources;
mod root_ca;
mod runtime;
mod runtime_class;
mod service_account;
mod service_cidr;
mod services;
mod stateful_set;
mod storage_migration;
mod support;
mod table;
mod taint_eviction;
mod ttl;
mod ttl_after_finished;
mod volumes;

pub use certificates::MASTER_NAMES;
pub use names::{ControllerList, InvalidControllerList};
pub use options::{
    AddressBlock, AutoscalingOptions, DEFAULT_SIGNING_DURATION, InvalidAddressBlock, NodeLifecycleOptions, Options,
    SignAccountToken, SigningAuthority, SigningError,
};
pub use runtime::run_all;
