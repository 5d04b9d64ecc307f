//! The resources that are held for the life of a connection: its slot in the connection limit, and the seat of a stream that has upgraded
//! it. They are tied to the socket and not to its HTTP task, because `exec` and `port-forward` outlive that task.

use std::sync::{Arc, OnceLock};

use component_metrics::{Gauge, GaugeGuard};
use flow_control::StreamSeat;
use tokio::sync::OwnedSemaphorePermit;

/// Holds a connection's permits. The socket owns it, and each request gets a clone.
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
        Self(Arc::new(Permits {
            _slot: slot,
            taken_over: OnceLock::new(),
            counted: OnceLock::new(),
        }))
    }

    /// Counts the connection as a long-running request from now on.
    pub fn count(&self, open: GaugeGuard<Arc<Gauge>>) {
        let _ = self.0.counted.set(open);
    }

    /// Holds the seat of the stream that has upgraded the connection. A connection has at most one such stream.
    pub fn keep(&self, seat: StreamSeat) {
        let _ = self.0.taken_over.set(seat);
    }
}
