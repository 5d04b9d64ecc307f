//! The node's own object: registration, status updates and Lease renewal.
//!
//! Upstream: `pkg/kubelet/kubelet_node_status.go`.

mod disk;
mod heartbeat;
pub(crate) mod kernel_settings;
mod key;
mod lease;
mod machine;
mod readiness;
mod registration;
mod status;

pub(crate) use disk::probe_disk;
pub(crate) use heartbeat::{Heartbeat, REPORT_PERIOD, STATUS_UPDATE_PERIOD};
pub use key::{NameTaken, NodeKey};
pub(crate) use lease::{DURATION_SECONDS, LeaseHolder};
pub(crate) use machine::{Machine, allocatable};
pub(crate) use registration::Registrar;
pub(crate) use status::KUBELET_VERSION;
