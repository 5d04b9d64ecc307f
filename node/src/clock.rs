//! Notices steps of the wall clock. Timers run on the monotonic clock, so whoever sleeps until a time of day misses them.

use std::time::{Duration, Instant, SystemTime};

const PERIOD: Duration = Duration::from_secs(2);
/// Smaller steps harm nothing that waits for minutes or hours.
const LEAST_STEP: Duration = Duration::from_secs(10);

/// One moment on both clocks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    wall: SystemTime,
    monotonic: Instant,
}

impl Moment {
    pub(crate) fn now() -> Self {
        Self {
            wall: SystemTime::now(),
            monotonic: Instant::now(),
        }
    }

    /// Whether the wall clock has been set since, or the machine has been suspended.
    pub(crate) fn clock_has_stepped(self) -> bool {
        let expected = self.wall + self.monotonic.elapsed();
        let off = SystemTime::now().duration_since(expected);
        off.unwrap_or_else(|back| back.duration()) >= LEAST_STEP
    }

    /// Returns soon after [`Self::clock_has_stepped`].
    pub(crate) async fn next_step(self) {
        while !self.clock_has_stepped() {
            tokio::time::sleep(PERIOD).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_in_both_directions_are_noticed() {
        let (now, hour) = (Moment::now(), Duration::from_secs(3600));
        assert!(!now.clock_has_stepped());
        for wall in [now.wall - hour, now.wall + hour] {
            assert!(Moment { wall, ..now }.clock_has_stepped());
        }
    }
}
