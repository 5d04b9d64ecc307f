//! Detects when pods fill the disk so fast that the node cannot wait for garbage collection, or for an evicted pod's cleanup. It does no
//! I/O.

use std::time::Instant;

use super::rank::negligible;
use super::rules::Shortage;
use super::trend::Trend;

/// Tracks how the pods' disk usage grows while eviction waits for one garbage collection or cleanup to finish.
#[derive(Debug, Default)]
pub(super) struct Growth {
    trend: Trend,
    lowest: Option<u64>,
}

impl Growth {
    /// Records `used`, the pods' current disk usage. Returns true if it grows so fast that the available amount will soon fall below half
    /// of the eviction threshold.
    pub(super) fn is_too_fast(&mut self, now: Instant, used: u64, shortage: &Shortage) -> bool {
        self.trend.observe(now, u64::MAX - used);
        let lowest = self.lowest.map_or(used, |lowest| lowest.min(used));
        self.lowest = Some(lowest);
        let left = shortage.available.saturating_sub(shortage.threshold / 2);
        used - lowest >= negligible(shortage.signal.resource()) && self.trend.exhausts(left)
    }
}
