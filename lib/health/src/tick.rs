//! A shared beat for periodic checks, so that an idle process wakes once for all of them.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Sleeps for at most `period`, until its next multiple since the process's first tick. Loops whose periods are multiples of each other
/// therefore wake together.
pub async fn tick(period: Duration) {
    static FIRST: OnceLock<Instant> = OnceLock::new();
    let now = Instant::now();
    let phase = now.duration_since(*FIRST.get_or_init(|| now)).as_nanos() % period.as_nanos();
    sleep_until(now + (period - Duration::from_nanos(phase as u64))).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn loops_that_begin_apart_wake_together() {
        let second = Duration::from_secs(1);
        let first = async {
            tick(second).await;
            let begun = Instant::now();
            tick(second).await;
            assert_eq!(begun.elapsed(), second);
            Instant::now()
        };
        let later = async {
            tick(second).await;
            tokio::time::sleep(second / 3).await;
            tick(second).await;
            Instant::now()
        };
        tokio::time::sleep(Duration::from_secs(86_400)).await;
        let (first, later) = tokio::join!(first, later);
        assert_eq!(first, later);
    }
}
