//! What a restore or reset decides: the new revision, and which masters are left out. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use raft_store::Member;
use serde::{Deserialize, Serialize};

/// The record's key in the store.
pub const KEY: &[u8] = b"/xebec/reset";
/// 2026-01-01 in microseconds. A clock that shows less was never set.
const EARLIEST_CLOCK: i64 = 1_767_225_600_000_000;
/// The least step where the clock cannot be used; etcd's documentation suggests it for a snapshot of a week ago.
const LEAST_STEP: i64 = 1_000_000_000;

/// The first revision of the new cluster, given the highest one that is known.
///
/// Nobody knows what clients saw after a snapshot, nor how often it was restored before. But no store writes a million
/// revisions in a second, so the time in microseconds is beyond them all. It stays below 2^53, which a float holds exactly.
pub fn next_revision(known: i64, now: Timestamp) -> i64 {
    let now = now.as_microsecond();
    if now > known.max(EARLIEST_CLOCK) {
        return now;
    }
    // This clock or an earlier one was wrong. A later restore of the same snapshot still gets further, if this one runs.
    known.saturating_add(LEAST_STEP + (now - EARLIEST_CLOCK).max(0))
}

/// The record of the last restore or reset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The cluster id that it made: random, so no earlier record names it.
    pub cluster: u64,
    /// The cluster ids that it ended.
    pub replaces: BTreeSet<u64>,
    /// Peer URLs of former members that have not seen it yet.
    pub unaware: BTreeSet<String>,
}

/// A cluster whose data a restore or reset uses or replaces.
pub struct Former {
    pub cluster: u64,
    pub members: Vec<Member>,
    /// Of the restore or reset that made it.
    pub record: Option<Record>,
}

impl Former {
    pub fn peer_urls(&self) -> Vec<String> {
        let members = self.members.iter();
        members
            .flat_map(|member| member.peer_urls.clone())
            .collect()
    }

    /// Whether this master takes a member's place. Otherwise it runs a copy, as in a test of a backup, and ends nothing.
    pub fn had(&self, own: &Member) -> bool {
        let at_own_url = |member: &Member| {
            member
                .peer_urls
                .iter()
                .any(|url| own.peer_urls.contains(url))
        };
        let mut members = self.members.iter();
        members.any(|member| member.name == own.name || at_own_url(member))
    }
}

impl Record {
    /// The record of the new `cluster`, whose only member is `own`.
    pub fn new(cluster: u64, own: &Member, formers: &[Former]) -> Self {
        let mut new = Self {
            cluster,
            ..Self::default()
        };
        for former in formers.iter().filter(|former| former.had(own)) {
            new.replaces.insert(former.cluster);
            new.unaware.extend(former.peer_urls());
            if let Some(earlier) = &former.record {
                new.replaces.extend(&earlier.replaces);
                new.unaware.extend(earlier.unaware.iter().cloned());
            }
        }
        new.unaware.retain(|url| !own.peer_urls.contains(url));
        new
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and texts are JSON")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_beyond_all_that_was_seen_whatever_the_clock() {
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

    #[test]
    fn former_members_are_left_out_unless_this_is_a_copy() {
        let member = |name: &str, url: &str| Member {
            name: name.to_owned(),
            peer_urls: vec![url.to_owned()],
            ..Member::default()
        };
        let formers = [Former {
            cluster: 2,
            members: vec![member("a", "A"), member("b", "B")],
            record: Some(Record {
                cluster: 2,
                replaces: [1].into(),
                unaware: ["C".to_owned()].into(),
            }),
        }];
        for (name, url, replaces, unaware) in [
            ("a", "A", &[1, 2][..], "BC"),
            ("a", "elsewhere", &[1, 2], "ABC"),
            ("renamed", "B", &[1, 2], "AC"),
            ("copy", "elsewhere", &[], ""),
        ] {
            let record = Record::new(3, &member(name, url), &formers);
            assert_eq!(Vec::from_iter(record.replaces), replaces, "{name}");
            assert_eq!(String::from_iter(record.unaware), unaware, "{name}");
        }
    }
}
