//! Exponential backoff as in the kubelet: the delay doubles with each failure, and is reset after a long time without one. It does no I/O,
//! and the caller passes in the current time.
//!
//! Upstream: `staging/src/k8s.io/client-go/util/flowcontrol/backoff.go`.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::jiff;

/// First delay before a crashed container is started again; also for image pulls.
pub(crate) const INITIAL: SignedDuration = SignedDuration::from_secs(10);
/// The longest delay of the backoff.
pub const MAX: SignedDuration = SignedDuration::from_secs(300);
const DELAYS: health::Backoff = health::Backoff::new(INITIAL.unsigned_abs(), MAX.unsigned_abs());

/// The recent failures of one operation, from which its retry backoff follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    failures: u32,
    updated: Timestamp,
}

impl Backoff {
    /// Returns the backoff that follows `previous` when another attempt is made at `now`. `event` is the time of the failure that made the
    /// attempt necessary, such as a container's exit.
    pub fn next(previous: Option<Backoff>, event: Timestamp, now: Timestamp) -> Backoff {
        let recent = previous.filter(|previous| !previous.expired(event));
        Backoff { failures: recent.map_or(1, |recent| recent.failures.saturating_add(1)), updated: now }
    }

    /// Returns when the backoff ends for a failure that happened at the time `event`, or `None` if a retry need not wait.
    pub fn until(&self, event: Timestamp, now: Timestamp) -> Option<Timestamp> {
        // An event in the future means that the clock was set back.
        if self.expired(event) || event > now + INITIAL {
            return None;
        }
        let until = event + self.delay();
        (until > now).then_some(until)
    }

    /// Returns the current backoff delay.
    pub fn delay(&self) -> SignedDuration {
        SignedDuration::try_from(DELAYS.after(self.failures)).unwrap_or(MAX)
    }

    fn expired(&self, event: Timestamp) -> bool {
        event.duration_since(self.updated) > MAX * 2
    }
}

#[cfg(test)]
mod tests {
    use component_helpers::format_duration;

    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).expect("in range")
    }

    #[test]
    fn backoff_doubles_up_to_five_minutes_and_resets_after_ten_minutes_without_a_failure() {
        let mut backoff = Backoff::next(None, at(0), at(0));
        let mut seen = vec![format_duration(backoff.delay())];
        for i in 1..7 {
            backoff = Backoff::next(Some(backoff), at(i), at(i));
            seen.push(format_duration(backoff.delay()));
        }
        assert_eq!(seen, ["10s", "20s", "40s", "1m20s", "2m40s", "5m0s", "5m0s"]);
        assert_eq!(Backoff::next(Some(backoff), at(606), at(606)).delay(), MAX);
        assert_eq!(Backoff::next(Some(backoff), at(607), at(607)).delay(), INITIAL);
    }

    #[test]
    fn backoff_delay_counts_from_the_time_of_the_failure() {
        let backoff = Backoff::next(None, at(0), at(100));
        assert_eq!(backoff.until(at(105), at(106)), Some(at(115)));
        assert_eq!(backoff.until(at(105), at(115)), None);
        assert_eq!(backoff.until(at(105), at(5)), None, "the clock went back");
    }
}
