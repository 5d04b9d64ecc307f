//! The agent's interface to the container runtime: the CRI client, the agent's own containerd, images, container logs and garbage
//! collection. This crate must not depend on volumes, cgroups or the pod workers.

mod address_leases;
pub mod container_runtime;
pub mod containerd;
pub mod cri;
pub mod gc;
pub mod images;
pub mod log_rotation;
pub mod logs;
pub mod plugin_manager;
mod private_yaml;
