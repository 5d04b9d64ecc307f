//! Compacts the store ahead of the API server's schedule when old revisions make its quota scarce. They would otherwise stop the journal,
//! and then all writes.
//!
//! The latest writes are kept, because watches, the continuous backup and a starting master's caches read them. So a store that is full of
//! current objects and writes little keeps its usual history.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::time::Duration;

use history::Space;
use raft_store::Store;

use crate::alarms::has_space;
use crate::journal::quota_space;

const PERIOD: Duration = Duration::from_secs(1);
/// The number of periods whose revisions are always kept.
const PERIODS_KEPT: usize = 3;
/// The number of periods with a critical quota after which all old revisions go, once. The journal would be shrunk a little later.
const LAST_RESORT_PERIOD: u32 = 10;
/// The most positions that are remembered. The API server's compactions leave far fewer.
const POSITIONS_LIMIT: usize = 3600;

/// The store's revision at the beginning of a period, and its count of written bytes then.
#[derive(Clone, Copy, Debug)]
struct Position {
    revision: i64,
    written: u64,
}

fn compacts_early(used: u64, quota: u64) -> bool {
    quota_space(used + quota / 10, quota) != Space::Enough
}

/// Returns the rate of rewrites with which early compaction keeps up, or `None` while the quota is far from scarce.
pub(crate) fn bulk_bytes_per_second(used: u64, quota: u64) -> Option<NonZeroU64> {
    NonZeroU64::new(quota / 100).filter(|_| compacts_early(used, quota))
}

/// Returns how many bytes of the latest writes a compaction keeps, or `None` if the quota is far from scarce.
fn bytes_to_keep(used: u64, quota: u64, is_out_of_space: bool, critical_periods: u32) -> Option<u64> {
    if critical_periods == LAST_RESORT_PERIOD || (is_out_of_space && !has_space(used, quota)) {
        // Deleted objects count until their history is compacted, and deletions write next to nothing.
        Some(0)
    } else if critical_periods > 0 {
        Some(quota / 100)
    } else {
        compacts_early(used, quota).then_some(quota / 20)
    }
}

/// Returns the revision to which to compact so that `keep` of the `written` bytes stay, if that drops at least as many. The `positions` are
/// those after the last compaction, oldest first.
fn target(positions: &[Position], written: u64, keep: u64) -> Option<i64> {
    let since = |position: &Position| written.saturating_sub(position.written);
    let old = &positions[..(positions.len() + 1).saturating_sub(PERIODS_KEPT)];
    let newest = old.iter().rfind(|position| since(position) >= keep)?;
    (since(old.first()?) >= 2 * keep).then_some(newest.revision)
}

/// Compacts the store whenever its quota needs that. Never returns.
pub(crate) async fn keep_compacting(store: &Store) {
    let (mut positions, mut critical_periods) = (VecDeque::new(), 0_u32);
    loop {
        positions.push_back(Position { revision: store.revision(), written: store.written_bytes() });
        health::tick(PERIOD).await;
        let compacted = store.compacted_revision();
        while positions.front().is_some_and(|first| first.revision <= compacted || positions.len() > POSITIONS_LIMIT) {
            positions.pop_front();
        }
        let (used, quota) = (store.used_bytes(), store.quota_bytes());
        critical_periods =
            if quota_space(used, quota) == Space::Critical { critical_periods.saturating_add(1) } else { 0 };
        if let Some(keep) = bytes_to_keep(used, quota, store.is_out_of_space(), critical_periods)
            && let Some(revision) = target(positions.make_contiguous(), store.written_bytes(), keep)
            && let Err(error) = store.compact(revision, false).await
        {
            tracing::debug!(%error, "failed to compact the store; retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// history.md: "compacts its old revisions early".
    #[test]
    fn fuller_store_keeps_fewer_of_its_latest_writes() {
        for (used, quota, has_alarm, critical_periods, expected) in [
            (690, 1000, false, 0, None),
            (700, 1000, false, 0, Some(50)),
            (900, 1000, false, 1, Some(10)),
            (900, 1000, false, LAST_RESORT_PERIOD, Some(0)),
            (900, 1000, false, LAST_RESORT_PERIOD + 1, Some(10)),
            (990, 1000, true, 1, Some(0)),
            (100, 1000, true, 0, None),
            (9000, 0, false, 0, None),
        ] {
            let keep = bytes_to_keep(used << 20, quota << 20, has_alarm, critical_periods);
            assert_eq!(keep, expected.map(|mebibytes| mebibytes << 20), "{used} of {quota}");
        }
    }

    #[test]
    fn rewrites_are_paced_only_near_the_quota() {
        let rate = |used: u64, quota: u64| bulk_bytes_per_second(used << 20, quota << 20).map(|rate| rate.get() >> 20);
        assert_eq!([rate(690, 1000), rate(700, 1000), rate(9000, 0)], [None, Some(10), None]);
    }

    #[test]
    fn compaction_keeps_the_latest_writes_and_seconds_and_waits_until_it_drops_as_much() {
        for (seconds, bytes_a_second, keep, expected) in
            [(9, 10, 50, None), (10, 10, 50, Some(5)), (10, 1000, 50, Some(7)), (2, 1000, 50, None), (5, 0, 0, Some(2))]
        {
            let position = |second| Position { revision: second as i64, written: second * bytes_a_second };
            let positions = Vec::from_iter((0..seconds).map(position));
            assert_eq!(target(&positions, seconds * bytes_a_second, keep), expected, "{seconds} s of {bytes_a_second}");
        }
    }
}
