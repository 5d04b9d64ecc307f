//! Tracks the evicted pods whose cleanup is still pending, and the resources that their cleanup will free. It does no I/O.

use std::collections::BTreeMap;
use std::time::Instant;

use node_core::thresholds::Signal;

use super::rules::Shortage;

#[derive(Debug)]
pub(super) struct Cleanup {
    pub(super) signal: Signal,
    pub(super) used: u64,
    /// The time from which the cleanup of the evicted pod counts as stuck.
    pub(super) deadline: Instant,
}

/// The pending cleanups of evicted pods, keyed by pod uid.
pub(super) type Cleanups = BTreeMap<String, Cleanup>;

/// Returns whether the pending cleanups of evicted pods will free enough to end the shortage.
pub(super) fn will_end(
    cleanups: &Cleanups,
    shortage: &Shortage,
    now: Instant,
    is_running: impl Fn(&str) -> bool,
) -> bool {
    let running =
        cleanups.iter().filter(|(uid, one)| one.signal == shortage.signal && now < one.deadline && is_running(uid));
    let pending: u64 = running.map(|(_, one)| one.used).sum();
    pending > 0 && shortage.available.saturating_add(pending) >= shortage.threshold
}
