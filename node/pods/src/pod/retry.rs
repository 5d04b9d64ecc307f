//! Exponential backoff for retrying a step that failed. Pure.

use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// A delay that doubles up to a limit.
pub(super) struct Retry {
    first: SignedDuration,
    max: SignedDuration,
    last: Option<(Timestamp, SignedDuration)>,
}

impl Retry {
    pub(super) const fn new(first_millis: i64, max_seconds: i64) -> Retry {
        Retry {
            first: SignedDuration::from_millis(first_millis),
            max: SignedDuration::from_secs(max_seconds),
            last: None,
        }
    }

    /// Returns the time of the next try.
    pub(super) fn postpone(&mut self, now: Timestamp) -> Timestamp {
        let delay = self
            .last
            .map_or(self.first, |(_, last)| self.max.min(last * 2));
        self.last.insert((now + delay, delay)).0
    }

    /// Returns the time of the next retry, or `None` if a retry is already allowed.
    pub(super) fn pending(&self, now: Timestamp) -> Option<Timestamp> {
        self.last.map(|(at, _)| at).filter(|at| *at > now)
    }

    pub(super) fn reset(&mut self) {
        self.last = None;
    }
}
