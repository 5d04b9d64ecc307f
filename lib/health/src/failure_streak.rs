//! Tells a lasting failure of work that is retried from a short one, such as an election causes.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::LastFailure;

/// The failures since the last success. The streak also ends when nothing has been attempted for [`LastFailure::REPORTED_FOR`].
#[derive(Debug, Default)]
pub struct FailureStreak(Mutex<Option<Streak>>);

#[derive(Debug)]
struct Streak {
    first: Instant,
    last: Instant,
    cause: String,
}

impl Streak {
    fn is_current(&self) -> bool {
        self.last.elapsed() < LastFailure::REPORTED_FOR
    }
}

impl FailureStreak {
    /// How long all attempts must have failed before that is reported.
    pub const REPORTED_AFTER: Duration = Duration::from_secs(30);

    pub fn fail(&self, cause: String) {
        let mut streak = self.0.lock();
        let last = Instant::now();
        let first = streak.take().filter(Streak::is_current).map_or(last, |known| known.first);
        *streak = Some(Streak { first, last, cause });
    }

    pub fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Returns the cause of the last failure, if the streak is long enough to be reported.
    pub fn lasting_cause(&self) -> Option<String> {
        let guard = self.0.lock();
        let streak = guard.as_ref()?;
        (streak.is_current() && streak.last - streak.first >= Self::REPORTED_AFTER).then(|| streak.cause.clone())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_are_reported_only_while_they_last_and_repeat() {
        let streak = FailureStreak::default();
        for (pause_seconds, expected) in [(40, None), (59, Some("no")), (60, None), (30, None), (0, Some("no"))] {
            streak.fail("no".into());
            sleep(Duration::from_secs(pause_seconds)).await;
            assert_eq!(streak.lasting_cause().as_deref(), expected, "{pause_seconds}");
        }
        streak.clear();
        assert_eq!(streak.lasting_cause(), None);
    }
}
