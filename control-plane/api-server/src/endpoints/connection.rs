//! Holds the resources that last as long as a connection: its slot in the connection limit and, if it was upgraded to a stream, that
//! stream's flow control seat. They are tied to the socket and not to the connection's HTTP task, because `exec` and `port-forward` outlive
//! that task.

use std::sync::{Arc, OnceLock};

use component_metrics::{Gauge, GaugeGuard};
use flow_control::StreamSeat;
use tokio::sync::OwnedSemaphorePermit;

/// Holds the permits with which a connection counts towards the server's limits. The socket owns the guard, and each request on the
/// connection gets a clone.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionGuard(Arc<Permits>);

#[derive(Debug)]
struct Permits {
    _slot: OwnedSemaphorePermit,
    taken_over: OnceLock<StreamSeat>,
    counted: OnceLock<GaugeGuard<Arc<Gauge>>>,
}

impl ConnectionGuard {
    pub fn new(slot: OwnedSemaphorePermit) -> Self {
        Self(Arc::new(Permits { _slot: slot, taken_over: OnceLock::new(), counted: OnceLock::new() }))
    }

    /// Counts this connection in the metric of long-running requests until it is closed, by holding the gauge's guard `open`.
    pub fn count(&self, open: GaugeGuard<Arc<Gauge>>) {
        let _ = self.0.counted.set(open);
    }

    pub fn is_upgraded(&self) -> bool {
        self.0.taken_over.get().is_some()
    }

    /// Keeps the flow control `seat` of the streaming request that has upgraded this connection, until the connection is closed. A
    /// connection has at most one such request.
    pub fn keep(&self, seat: StreamSeat) {
        let _ = self.0.taken_over.set(seat);
    }
}
