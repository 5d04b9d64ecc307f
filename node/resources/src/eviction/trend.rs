//! How fast a signal falls, and what follows from that: when to look again, and whether a pod can be given time to end. Pure.
//!
//! The kubelet looks every 10 s, in which one process can fill a small machine.

use std::time::{Duration, Instant};

use node_core::thresholds::Resource;

/// The interval far from every threshold, as the kubelet's.
pub(super) const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest interval while nothing falls.
pub(super) const STEADY_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// A signal falls if it would reach its threshold within so many seconds.
const FALLING_SECONDS: u64 = 60;
/// What the shortest graceful termination takes, in seconds.
const TERMINATION_SECONDS: u64 = 3;

/// What one pod is assumed to be able to take in a second.
fn assumed_rate(resource: Resource) -> u64 {
    match resource {
        Resource::Memory | Resource::Disk => 1 << 30,
        Resource::Inodes => 20_000,
        Resource::Processes => 2_500,
    }
}

/// When to look again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Interval {
    /// No threshold can be reached before.
    pub(super) earliest: Duration,
    /// Unless the kernel gives notice.
    pub(super) latest: Duration,
}

impl Interval {
    pub(super) const fn of(duration: Duration) -> Interval {
        Interval {
            earliest: duration,
            latest: duration,
        }
    }

    pub(super) fn shorter(self, other: Interval) -> Interval {
        Interval {
            earliest: self.earliest.min(other.earliest),
            latest: self.latest.min(other.latest),
        }
    }
}

/// The recent course of what is free.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Trend {
    last: Option<(Instant, u64)>,
    /// Units a second. It halves with each look at which less was taken.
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

    /// For a signal that is `headroom` above its threshold.
    pub(super) fn interval(&self, resource: Resource, headroom: u64) -> Interval {
        let fastest = assumed_rate(resource).max(self.rate.saturating_mul(2));
        let seconds = (headroom as f64 / fastest as f64).min(MAX_INTERVAL.as_secs_f64());
        let earliest = Duration::from_secs_f64(seconds).max(MIN_INTERVAL);
        let latest = if self.rate.saturating_mul(FALLING_SECONDS) > headroom {
            earliest
        } else {
            earliest.max(STEADY_INTERVAL)
        };
        Interval { earliest, latest }
    }

    /// Whether `left` will be gone before a pod has ended gracefully.
    pub(super) fn exhausts(&self, left: u64) -> bool {
        self.rate.saturating_mul(TERMINATION_SECONDS) > left
    }
}
