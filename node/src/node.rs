//! The node's own object: registration, status updates and Lease renewal.
//!
//! Upstream: `pkg/kubelet/kubelet_node_status.go`.

mod disk;
mod heartbeat;
pub(crate) mod kernel_settings;
mod lasting;
mod lease;
mod readiness;
mod registration;
pub(crate) mod self_fence;
mod status;

pub(crate) use disk::probe_disk;
pub(crate) use heartbeat::Heartbeat;
pub(crate) use lease::LeaseHolder;
pub use readiness::{NETWORK_CHECKS, RUNTIME_CHECKS};
pub(crate) use registration::Registrar;
pub use status::declared_features;
