//! The clock that times nodes. It stands still while no node could renew its Lease: while the store commits nothing, and while this process
//! does not run, as under SIGSTOP or in a paused virtual machine.
//!
//! Upstream's controller manager loses its own Lease in such a time, and starts again. A restart would come too late here, because all
//! overdue timers fire as soon as the process runs.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_secs(1);
/// The most that the clock advances between two readings.
const MAX_STEP: Duration = Duration::from_secs(2);

pub(super) struct RunningClock {
    /// Returns whether the store would commit a renewal now.
    commits: Box<dyn Fn() -> bool + Send + Sync>,
    last: Mutex<Reading>,
}

struct Reading {
    taken_at: Instant,
    /// The time in which nodes could renew their Leases since the clock was created.
    running: Duration,
}

impl RunningClock {
    pub(super) fn new(commits: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            commits: Box::new(commits),
            last: Mutex::new(Reading { taken_at: Instant::now(), running: Duration::ZERO }),
        }
    }

    /// Returns the time in which nodes could renew their Leases since the clock was created. [`Self::keep_ticking`] must be running.
    pub(super) fn now(&self) -> Duration {
        let longest = if (self.commits)() { MAX_STEP } else { Duration::ZERO };
        let mut last = self.last.lock();
        let taken_at = Instant::now();
        *last = Reading { taken_at, running: last.running + (taken_at - last.taken_at).min(longest) };
        last.running
    }

    /// Returns the real time after which it is worth looking whether `left` has passed on this clock.
    pub(super) fn delay_for(&self, left: Duration) -> Duration {
        if (self.commits)() { left } else { left.max(TICK) }
    }

    /// Reads the clock so often that only a pause leaves a long gap between two readings.
    pub(super) async fn keep_ticking(&self) -> Infallible {
        loop {
            sleep(TICK).await;
            self.now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clock_stands_still_while_the_store_commits_nothing() {
        let (store, commits) = tokio::sync::watch::channel(true);
        let clock = RunningClock::new(move || *commits.borrow());
        for (commits, expected, delay) in [(true, 60, TICK / 10), (false, 60, TICK), (true, 120, TICK / 10)] {
            store.send_replace(commits);
            let _ = tokio::time::timeout(Duration::from_secs(60), clock.keep_ticking()).await;
            assert_eq!((clock.now().as_secs(), clock.delay_for(TICK / 10)), (expected, delay));
        }
    }
}
