//! Tracks how fast an eviction signal falls, to decide when to observe it again and whether a pod can be given time to terminate. It does
//! no I/O.
//!
//! The kubelet observes the signals only every 10 s, which is enough time for one process to exhaust a small machine.

use std::time::{Duration, Instant};

use node_core::thresholds::Resource;

/// The observation interval when no threshold is near, the same as the kubelet's.
pub(super) const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between two measurements of the eviction signals, as long as no signal is falling towards its threshold.
pub(super) const STEADY_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// An eviction signal, such as available memory, counts as falling if it would reach its threshold within this number of seconds.
const FALLING_SECONDS: u64 = 60;
/// The time in seconds that the shortest graceful termination of a pod takes.
const TERMINATION_SECONDS: u64 = 3;

/// Returns the amount of a resource that one pod is assumed to be able to consume per second.
fn assumed_rate(resource: Resource) -> u64 {
    match resource {
        Resource::Memory | Resource::Disk => 1 << 30,
        Resource::Inodes => 20_000,
        Resource::Processes => 2_500,
    }
}

/// The earliest and the latest time from now at which the eviction signals, such as available memory, should be measured again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Interval {
    /// The shortest time from now in which an eviction threshold could be reached.
    pub(super) earliest: Duration,
    /// The time until the next observation of the eviction signals, unless the kernel sends a notification first.
    pub(super) latest: Duration,
}

impl Interval {
    pub(super) const fn of(duration: Duration) -> Interval {
        Interval { earliest: duration, latest: duration }
    }

    pub(super) fn shorter(self, other: Interval) -> Interval {
        Interval { earliest: self.earliest.min(other.earliest), latest: self.latest.min(other.latest) }
    }
}

/// The recent trend of a resource's free amount.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Trend {
    last: Option<(Instant, u64)>,
    /// The estimated consumption rate in units per second. Each observation sets it to the observed rate, but it falls by at most half per
    /// observation.
    rate: u64,
}

impl Trend {
    pub(super) fn observe(&mut self, now: Instant, free: u64) {
        if let Some((at, before)) = self.last {
            let elapsed = now.saturating_duration_since(at);
            if elapsed < MIN_INTERVAL / 2 {
                return;
            }
            let rate = before.saturating_sub(free) as f64 / elapsed.as_secs_f64();
            self.rate = (rate as u64).max(self.rate / 2);
        }
        self.last = Some((now, free));
    }

    /// Returns the earliest and the latest delay after which an eviction signal should be measured again. `headroom` is how far the signal
    /// is above its threshold.
    pub(super) fn interval(&self, resource: Resource, headroom: u64) -> Interval {
        let fastest = assumed_rate(resource).max(self.rate.saturating_mul(2));
        let seconds = (headroom as f64 / fastest as f64).min(MAX_INTERVAL.as_secs_f64());
        let earliest = Duration::from_secs_f64(seconds).max(MIN_INTERVAL);
        let latest =
            if self.rate.saturating_mul(FALLING_SECONDS) > headroom { earliest } else { earliest.max(STEADY_INTERVAL) };
        Interval { earliest, latest }
    }

    /// Returns whether, at the current rate, the amount `left` will be used up before a pod can terminate gracefully.
    pub(super) fn exhausts(&self, left: u64) -> bool {
        self.rate.saturating_mul(TERMINATION_SECONDS) > left
    }
}
