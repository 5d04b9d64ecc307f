//! The node's resources: what pods are allocated, their cgroups, CPUs and devices, their usage, and eviction. It knows the pod workers
//! only as a `PodSet`.

pub mod allocation;
pub mod cgroups;
pub mod cpu_manager;
mod cpu_reconcile;
pub mod devices;
pub mod enforcement;
pub mod eviction;
pub mod host;
pub mod machine;
pub mod stats;
