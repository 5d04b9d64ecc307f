//! Graceful node shutdown: when the machine shuts down, the node turns NotReady, admits no pods, and stops those that it has.
//!
//! Two things announce a shutdown: logind, which waits for an inhibitor lock (`logind`), and the stop of the service while the
//! system is stopping, which needs no D-Bus. Both go through `Shutdown`, so the second waits for what the first has begun.
//!
//! Upstream: `pkg/kubelet/nodeshutdown`.

mod logind;
pub(crate) mod manager;
mod metrics;
pub(crate) mod plan;

pub use manager::start;
