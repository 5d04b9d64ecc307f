//! How long a watch waits after an error. kube's default grows to a minute, for which a node would stay deaf after an outage.

use std::time::Duration;

use health::Backoff;
use tokio::time::Instant;

const FIRST: Duration = Duration::from_millis(400);
const LONGEST: Duration = Duration::from_secs(5);

/// Doubles, with jitter, so that the nodes of a cluster do not all come back at once.
#[derive(Debug)]
pub struct WatchBackoff {
    backoff: Backoff,
    last_failure: Instant,
}

impl Default for WatchBackoff {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(FIRST, LONGEST),
            last_failure: Instant::now(),
        }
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
    /// Only time resets it: a watcher reports the start of each list as a success, also if the list then fails.
    fn reset(&mut self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_grows_to_a_few_seconds_and_begins_again_after_a_quiet_time() {
        let mut backoff = WatchBackoff::default();
        let twentieth = backoff.nth(19).unwrap();
        assert!((LONGEST / 2..=LONGEST).contains(&twentieth));
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(backoff.next().unwrap() <= FIRST);
    }
}
