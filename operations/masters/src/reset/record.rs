//! The record of a restore or reset: the new revision, and which masters are left out of the new cluster. It does no I/O.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The key under which the record of a cluster reset is stored.
pub const KEY: &[u8] = b"/xebec/reset";
/// The earliest plausible time, 2026-01-01, in microseconds since the Unix epoch. A clock that shows an earlier time was never set.
const EARLIEST_CLOCK: i64 = 1_767_225_600_000_000;
/// The minimum amount by which a restore or reset raises the revision if the new revision cannot be derived from the clock. etcd's
/// documentation suggests this value for a week-old snapshot.
const LEAST_STEP: i64 = 1_000_000_000;

/// Returns the first revision of a restored or reset cluster, given the highest revision `known` from the old one.
///
/// The revision must exceed all that clients have seen. It is unknown which revisions they saw after the snapshot was taken, or how often
/// the snapshot was restored before. But no store writes a million revisions in a second, so the current Unix time in microseconds exceeds
/// them all. That value stays below 2^53, so a float holds it exactly.
pub fn next_revision(known: i64, now: Timestamp) -> i64 {
    let now = now.as_microsecond();
    if now > known.max(EARLIEST_CLOCK) {
        return now;
    }
    // This clock or an earlier one was wrong. A later restore of the same snapshot still gets further, if this one runs.
    known.saturating_add(LEAST_STEP + (now - EARLIEST_CLOCK).max(0))
}

/// The record of the last restore from a snapshot, or reset of the cluster. It names the new cluster and the clusters that it replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The id of the cluster that the restore or reset has created. It is random, so the record of no earlier restore or reset contains it.
    pub cluster: u64,
    /// The ids of the clusters that the restore or reset replaced.
    pub replaces: BTreeSet<u64>,
    /// The peer URLs of the former members that have not been notified of the restore or reset yet.
    pub unaware: BTreeSet<String>,
    /// The ids of the clusters that this one is, or was, a copy of.
    #[serde(default)]
    pub spared: BTreeSet<u64>,
}

impl Record {
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and texts are JSON")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_after_a_restore_exceeds_all_earlier_revisions_even_if_the_clock_is_wrong() {
        let day = 86_400_000_000;
        let at = |micros| Timestamp::from_microsecond(micros).unwrap();
        let today = EARLIEST_CLOCK + 400 * day;
        // A new cluster, one that was restored before, and one that was restored by a clock years ahead.
        for snapshot in [5_000, today - day, today + 3_000 * day] {
            let first = next_revision(snapshot, at(today));
            assert!(first > snapshot + 100_000_000 && first < 1 << 53);
            // The same snapshot again, after ten seconds of 100,000 writes each.
            assert!(next_revision(snapshot, at(today + 10_000_000)) > first + 1_000_000);
            // A machine without a battery, which knows the store that it replaces.
            assert!(next_revision(first, at(day)) >= first + LEAST_STEP);
        }
        assert_eq!(next_revision(5_000, at(60_000_000)), 5_000 + LEAST_STEP);
    }
}
