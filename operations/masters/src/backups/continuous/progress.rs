//! The lag of the backup, for `xebec status` and the metrics. It is computed when it is read, so it grows while an upload hangs.

use std::sync::Arc;
use std::time::Instant;

use component_metrics::Kind::Gauge;
use component_metrics::{Collector, Component};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// What a master reports about the continuous backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    pub location: String,
    /// How long the oldest pending change has been waiting for its upload. Only the leader reports it.
    pub lag_seconds: Option<f64>,
}

#[derive(Debug)]
pub struct Progress {
    location: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_active: bool,
    waiting_since: Option<Instant>,
    /// The time since which the backup's current timeline, an unbroken history of the store, has had no snapshot. The changes uploaded for
    /// a timeline cannot be restored until it has a snapshot.
    without_snapshot_since: Option<Instant>,
}

impl Progress {
    pub fn new(location: String) -> Self {
        Self { location, state: Mutex::default() }
    }

    pub fn set_active(&self, is_active: bool) {
        *self.state.lock() = State { is_active, ..State::default() };
    }

    pub fn set_waiting_since(&self, since: Option<Instant>) {
        self.state.lock().waiting_since = since;
    }

    pub fn set_has_snapshot(&self, has_snapshot: bool) {
        let mut state = self.state.lock();
        let since = state.without_snapshot_since.or(state.waiting_since);
        state.without_snapshot_since = (!has_snapshot).then(|| since.unwrap_or_else(Instant::now));
    }

    pub fn status(&self) -> Status {
        let state = self.state.lock();
        let since = state.without_snapshot_since.or(state.waiting_since);
        let lag = since.map_or(0.0, |since| since.elapsed().as_secs_f64());
        Status { location: self.location.clone(), lag_seconds: state.is_active.then_some(lag) }
    }

    /// Exports the backup's metrics as long as the returned collector lives.
    #[rustfmt::skip]
    pub fn show(self: Arc<Self>) -> Collector {
        Component::Store.collect(move |page| {
            let lag = self.status().lag_seconds;
            for (name, help, value) in [
                ("xebec_backup_active", "Whether this master writes the continuous backup", f64::from(lag.is_some())),
                ("xebec_backup_lag_seconds", "For how long a change has been waiting for the continuous backup", lag.unwrap_or(0.0)),
            ] {
                page.single(name, Gauge, help, &[], value);
            }
        })
    }
}
