//! Graceful node shutdown: when the machine shuts down, the node becomes NotReady, admits no new pods, and stops its running pods.
//!
//! The agent learns of a shutdown in two ways. logind announces it and waits for the agent's inhibitor lock (`logind`). Or Xebec's service
//! is stopped while the system is stopping, which works without D-Bus. Both go through `Shutdown`, so whichever comes second waits for the
//! work that the first has begun.
//!
//! Upstream: `pkg/kubelet/nodeshutdown`.

mod logind;
pub(crate) mod manager;
mod metrics;
pub(crate) mod plan;

pub use manager::start;
