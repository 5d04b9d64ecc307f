//! What lasts as long as a connection: its slot among all connections, and the seats of streams that took it over. It goes
//! with the socket, not with the task that speaks HTTP on it: `exec` and `port-forward` go on when that has ended.

use std::sync::{Arc, OnceLock};

use component_metrics::{Gauge, GaugeGuard};
use flow_control::StreamSeat;
use tokio::sync::OwnedSemaphorePermit;

/// Kept by the socket; requests get a clone.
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

    /// Keeps the seat of the stream that the connection is from now on: there is one at most.
    pub fn keep(&self, seat: StreamSeat) {
        let _ = self.0.taken_over.set(seat);
    }
}
