//! Exponential backoff for retrying a failed operation of a pod worker. It does no I/O.

use std::time::Duration;

use health::Backoff;
use k8s_openapi::jiff::Timestamp;

/// A backoff, and the time at which its last delay ends.
pub(super) struct Retry {
    backoff: Backoff,
    at: Option<Timestamp>,
}

impl Retry {
    pub(super) const fn new(first_millis: u64, max_seconds: u64) -> Retry {
        Retry { backoff: Backoff::new(Duration::from_millis(first_millis), Duration::from_secs(max_seconds)), at: None }
    }

    /// Schedules the next attempt after the next backoff delay, and returns its time.
    pub(super) fn postpone(&mut self, now: Timestamp) -> Timestamp {
        *self.at.insert(now + self.backoff.next_delay())
    }

    /// Returns the time of the next retry, or `None` if a retry is already allowed.
    pub(super) fn pending(&self, now: Timestamp) -> Option<Timestamp> {
        self.at.filter(|at| *at > now)
    }

    pub(super) fn reset(&mut self) {
        self.backoff.reset();
        self.at = None;
    }
}
