//! A clock that stands still while this process does not run, as under SIGSTOP or in a paused virtual machine.
//!
//! Nodes cannot renew their Leases during such a pause, so it must not count as their silence. Upstream's controller manager loses its
//! Lease in a pause and starts again. A restart would come too late here, because all overdue timers fire as soon as the process runs.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_secs(1);
/// The most that the clock advances between two readings.
const MAX_STEP: Duration = Duration::from_secs(2);

pub(super) struct RunningClock(Mutex<Reading>);

struct Reading {
    taken_at: Instant,
    /// The time for which the process has run since the clock was created.
    running: Duration,
}

impl Default for RunningClock {
    fn default() -> Self {
        Self(Mutex::new(Reading { taken_at: Instant::now(), running: Duration::ZERO }))
    }
}

impl RunningClock {
    /// Returns the time for which the process has run since the clock was created. [`Self::keep_ticking`] must be running.
    pub(super) fn now(&self) -> Duration {
        let mut last = self.0.lock();
        let taken_at = Instant::now();
        *last = Reading { taken_at, running: last.running + (taken_at - last.taken_at).min(MAX_STEP) };
        last.running
    }

    /// Reads the clock so often that only a pause leaves a long gap between two readings.
    pub(super) async fn keep_ticking(&self) -> Infallible {
        loop {
            sleep(TICK).await;
            self.now();
        }
    }
}
