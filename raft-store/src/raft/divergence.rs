//! Checks whether a follower's log is consistent with the leader's, meaning that correct Raft operation could have produced both. It does
//! no I/O.

use super::query::{Condition, Durable, LogSummary};
use super::types::{LogId, Vote};
use crate::log::EntryMark;
use crate::planted::{Bug, planted};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Finding {
    /// The follower's log is shorter than what the follower had acknowledged, but none of its entries conflicts with the leader's log. This
    /// finding is reliable even if the leader has since been deposed.
    #[error(
        "the data went back in time: the log ends at entry {last}, but the member had acknowledged entry {acknowledged}"
    )]
    Reverted { last: u64, acknowledged: u64 },
    /// The follower's log contradicts the leader's at `index`. This result can be trusted only if a majority confirms afterwards that the
    /// leader is still the leader. Otherwise the leader may have been deposed, and may itself be the member that lacks committed entries.
    #[error("the data has diverged: the member holds an entry {index} that is not in the leader's history")]
    Diverged { index: u64 },
}

/// The log indexes that a follower had acknowledged before the leader requested a summary of the follower's log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Acknowledged {
    /// The highest log index that the follower has acknowledged to this leader in this leader's term.
    pub matched: u64,
    /// The index up to which the follower has reported its log as durable on disk, in a response to a probe. The report may have been made
    /// under an earlier leader.
    pub durable: Durable,
}

/// Compares a follower's log summary with the leader's log, and returns a finding if the follower's log has lost acknowledged entries or
/// has diverged.
///
/// `vote`, `purged`, `last` and `entry` describe the leader's log. `entry` returns `None` for purged entries, and `purged` has the log ids
/// that the leader still remembers from the purged part. `known` is what the follower had acknowledged.
pub fn compare(
    vote: Vote,
    purged: &[LogId],
    last: u64,
    entry: impl Fn(u64) -> Option<EntryMark>,
    known: Acknowledged,
    follower: &LogSummary,
) -> Option<Finding> {
    let term = vote.leader_id.term;
    let their_last = follower.last.map_or(0, |mark| mark.id.index);
    // A later leader may have truncated what this one has matched.
    let matched = (follower.term() <= term).then_some(known.matched);
    let durable = (known.durable.repair_number == follower.repair_number).then_some(known.durable.index);
    let acknowledged = matched.max(durable).unwrap_or(0);
    let is_reverted =
        follower.condition == Condition::Normal && their_last < acknowledged && !planted(Bug::IgnoreReversion);
    let reverted = is_reverted.then_some(Finding::Reverted { last: their_last, acknowledged });
    let differs = |theirs: &EntryMark, must_have: bool| match entry(theirs.id.index) {
        Some(ours) if ours.id == theirs.id => theirs.origin.is_some() && theirs.origin != ours.origin,
        Some(_) => must_have,
        None => must_have && (theirs.id.index > last || purged.iter().any(|ours| contradicts(theirs.id, *ours))),
    };
    let second_leader =
        follower.vote.is_some_and(|theirs| theirs.committed && follower.term() == term && theirs != vote);
    let committed = follower.committed.filter(|mark| differs(mark, true));
    let tail = follower.last.filter(|mark| second_leader || differs(mark, mark.id.leader_id.term == term));
    let wrong = committed.or(tail).filter(|_| !planted(Bug::KeepDiverged));
    let diverged = wrong.map(|mark| Finding::Diverged { index: mark.id.index });
    diverged.or(reverted)
}

/// Returns whether the log ids `committed` and `other` cannot belong to the same Raft log, because the term would have to decrease along
/// that log.
pub fn contradicts(committed: LogId, other: LogId) -> bool {
    let (term, other_term) = (committed.leader_id.term, other.leader_id.term);
    let impossible =
        (other.index <= committed.index && other_term > term) || (other.index >= committed.index && other_term < term);
    impossible && !planted(Bug::KeepDiverged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    fn mark((term, index, boot): (u64, u64, u64)) -> EntryMark {
        EntryMark { id: log_id(term, index), origin: Some((boot, index)) }
    }

    /// Checks which follower logs are reported as reverted (they lack entries that the follower had acknowledged) or as diverged (they
    /// contradict the leader's log).
    ///
    /// In this test the leader is in term 4. Its log has the entries 5 to 10 from term 2, and the entries 11 to 20 from term 4. All of them
    /// were proposed by the process with the id 7.
    #[test]
    fn follower_log_is_reported_as_reverted_or_diverged_only_if_raft_cannot_have_produced_it() {
        let entry = |index| (5..=20).contains(&index).then(|| mark((if index > 10 { 4 } else { 2 }, index, 7)));
        let reverted = Some(Finding::Reverted { last: 9, acknowledged: 15 });
        let diverged = |index| Some(Finding::Diverged { index });
        #[rustfmt::skip]
        let cases = [
            ("equal", 4, (4, 19, 7), (4, 20, 7), 20, None),
            ("far behind", 1, (1, 2, 7), (1, 3, 7), 0, None),
            ("an uncommitted tail", 3, (2, 9, 7), (3, 30, 8), 0, None),
            ("truncated since", 5, (2, 9, 7), (5, 12, 8), 15, None),
            ("reverted", 2, (2, 8, 7), (2, 9, 7), 15, reverted),
            ("both", 2, (2, 12, 7), (2, 12, 7), 15, diverged(12)),
            ("another term", 2, (2, 12, 7), (2, 12, 7), 0, diverged(12)),
            ("a later term than what is purged", 3, (3, 2, 7), (3, 2, 7), 0, diverged(2)),
            ("more of a purged term", 1, (1, 4, 7), (1, 4, 7), 0, diverged(4)),
            ("a purged term too early", 2, (2, 3, 7), (2, 3, 7), 0, diverged(3)),
            ("ahead", 2, (2, 25, 7), (2, 25, 7), 0, diverged(25)),
            ("the same id again", 4, (4, 12, 8), (4, 12, 8), 0, diverged(12)),
            ("more of the leader's term", 4, (2, 9, 7), (4, 25, 8), 0, diverged(25)),
        ];
        for (case, term, committed, last, matched, expected) in cases {
            let follower = LogSummary {
                vote: Some(Vote::new_committed(term, 1)),
                committed: Some(mark(committed)),
                last: Some(mark(last)),
                ..LogSummary::default()
            };
            let known = Acknowledged { matched, ..Acknowledged::default() };
            assert_eq!(
                compare(Vote::new_committed(4, 1), &[log_id(1, 3), log_id(2, 4)], 20, entry, known, &follower),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn two_log_ids_conflict_if_terms_differ_at_one_index_or_the_later_index_has_a_lower_term() {
        for (term, index, expected) in
            [(2, 9, false), (3, 10, false), (4, 11, false), (4, 10, true), (4, 9, true), (2, 10, true), (2, 11, true)]
        {
            assert_eq!(contradicts(log_id(3, 10), log_id(term, index)), expected, "{term} {index}");
        }
    }
}
