//! The backoff of a watch after an error. kube's default grows to a minute, during which a node would miss changes after an outage.

use std::time::Duration;

use health::Backoff;
use tokio::time::Instant;

const FIRST: Duration = Duration::from_millis(400);
const LONGEST: Duration = Duration::from_secs(5);

/// A watch backoff that doubles, with jitter, so that the nodes of a cluster do not all reconnect at once.
#[derive(Debug)]
pub(crate) struct WatchBackoff {
    backoff: Backoff,
    last_failure: Instant,
}

impl Default for WatchBackoff {
    fn default() -> Self {
        Self { backoff: Backoff::new(FIRST, LONGEST), last_failure: Instant::now() }
    }
}

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        if self.last_failure.elapsed() >= 4 * LONGEST {
            self.backoff.reset();
        }
        self.last_failure = Instant::now();
        let wait = self.backoff.next_delay();
        Some(wait.mul_f64(rand::random_range(0.5..1.0)))
    }
}

impl kube::runtime::utils::Backoff for WatchBackoff {
    /// Does nothing, because only elapsed time resets this backoff. A watcher calls this method at the start of each list, which it treats
    /// as a success even if the list then fails.
    fn reset(&mut self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn watch_backoff_grows_to_a_few_seconds_and_resets_after_a_quiet_period() {
        let mut backoff = WatchBackoff::default();
        let twentieth = backoff.nth(19).unwrap();
        assert!((LONGEST / 2..=LONGEST).contains(&twentieth));
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(backoff.next().unwrap() <= FIRST);
    }
}
