//! Manages the node's resources: the resources allocated to pods, their cgroups, CPUs and devices, their usage, and eviction. This crate
//! accesses the pod workers only through `PodSet`.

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
