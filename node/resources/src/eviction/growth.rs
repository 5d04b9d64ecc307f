//! Detects pods that write so fast that the node cannot wait for garbage collection, or for an evicted pod's cleanup. Pure.

use std::time::Instant;

use super::rank::negligible;
use super::rules::Shortage;
use super::trend::Trend;

/// The growth of the pods' disk usage during one wait for garbage collection or for a cleanup.
#[derive(Debug, Default)]
pub(super) struct Growth {
    trend: Trend,
    lowest: Option<u64>,
}

impl Growth {
    /// Records the pods' current disk usage. Returns true if they are about to use up half of the threshold.
    pub(super) fn is_too_fast(&mut self, now: Instant, used: u64, shortage: &Shortage) -> bool {
        self.trend.observe(now, u64::MAX - used);
        let lowest = self.lowest.map_or(used, |lowest| lowest.min(used));
        self.lowest = Some(lowest);
        let left = shortage.available.saturating_sub(shortage.threshold / 2);
        used - lowest >= negligible(shortage.signal.resource()) && self.trend.exhausts(left)
    }
}
