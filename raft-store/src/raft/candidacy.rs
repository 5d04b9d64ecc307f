//! Elections on slow disks: only one candidate is supported at a time, and votes are written to disk before they are requested.
//!
//! A candidacy that has not succeeded within a fifth to a half of the election timeout is repeated in a later term. A vote request is
//! answered only once the vote is on disk, so where that takes longer, rival candidates would overtake each other forever. A member that
//! grants a pre-vote therefore starts writing the vote that will follow at once, while the candidate writes its own. That is safe, because
//! nobody knows of the vote yet, and a vote that is stored early is still honoured. For as long as the disk needs, no other pre-vote is
//! granted.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::messages::VoteRequest;
use super::types::Vote;
use crate::limits;

/// The operations on the Raft log that the handling of elections needs: storing a vote on disk, and reporting how long a sync takes.
pub trait Votes: Send + Sync {
    /// Starts writing `vote` to disk, if it is higher than all earlier votes.
    fn promise(&self, vote: Vote);
    /// Returns the recent duration of a log sync.
    fn sync_time(&self) -> Duration;
}

/// Tracks the Raft election that this member knows to be in progress, so that it supports only one candidate at a time.
pub struct Candidacy {
    votes: Arc<dyn Votes>,
    begun: Mutex<Option<Instant>>,
}

impl Candidacy {
    pub fn new(votes: Arc<dyn Votes>) -> Self {
        Self { votes, begun: Mutex::new(None) }
    }

    /// Starts writing this member's vote to disk in advance, for the candidate that is about to send the vote request `request`. It does
    /// nothing while an earlier candidacy may still succeed. Returns whether the write was started.
    pub fn support(&self, request: &VoteRequest) -> bool {
        {
            let mut begun = self.begun.lock();
            if begun.is_some_and(|begun| begun.elapsed() < self.needs()) {
                return false;
            }
            *begun = Some(Instant::now());
        }
        self.promise(request.vote);
        true
    }

    /// Starts writing `vote` to disk when this member grants a pre-vote, before the candidate requests the real vote. A slow disk then
    /// delays the election less.
    pub fn promise(&self, vote: Vote) {
        self.votes.promise(vote);
    }

    /// Records that an election has just begun, in which this member is the candidate or has granted its vote to the candidate.
    pub fn begin(&self) {
        *self.begun.lock() = Some(Instant::now());
    }

    /// Returns how much time this member needs to win an election as a candidate. It is estimated from the duration of a log sync, up to a
    /// fixed maximum.
    fn needs(&self) -> Duration {
        let needs = limits::CANDIDACY_SYNCS * self.votes.sync_time();
        needs.min(limits::LONGEST_CANDIDACY)
    }
}

/// Converts the vote that `peer` reported in a response into the vote that this member, `me`, must pass to Raft. `term` is the term of the
/// request that was answered.
///
/// A peer that grants a pre-vote writes its vote for the next term to disk in advance. After a restart it has that vote, even if the
/// candidate never requested it. openraft treats a later-term vote for itself as its own candidacy, so a leader that received such a vote
/// would neither step down nor reach that peer again. A vote for `me` in a later term is therefore replaced by a vote for the peer in the
/// same term. That passes on only the term, and is safe because the peer can no longer be a candidate in that term.
pub fn reported_vote(vote: Vote, me: u64, term: u64, peer: u64) -> Vote {
    if vote.leader_id.voted_for == me && vote.leader_id.term > term {
        Vote::new(vote.leader_id.term, peer)
    } else {
        vote
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Disk(Duration);

    impl Votes for Disk {
        fn promise(&self, _: Vote) {}

        fn sync_time(&self) -> Duration {
            self.0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn member_grants_no_second_pre_vote_while_its_vote_is_being_synced_to_disk() {
        let request = VoteRequest { vote: Vote::new(2, 1), last_log_id: None, leadership_transfer: false };
        let candidacy = |sync| Candidacy::new(Arc::new(Disk(sync)));
        let slow = candidacy(Duration::from_millis(200));
        assert!(slow.support(&request));
        tokio::time::advance(Duration::from_millis(790)).await;
        assert!(!slow.support(&request));
        tokio::time::advance(Duration::from_millis(20)).await;
        assert!(slow.support(&request), "another may have its turn");
        let stalled = candidacy(Duration::from_secs(100));
        stalled.begin();
        assert!(!stalled.support(&request));
        tokio::time::advance(limits::LONGEST_CANDIDACY).await;
        assert!(stalled.support(&request));
    }

    #[test]
    fn unrequested_vote_for_this_member_in_a_later_term_is_treated_as_a_vote_for_the_peer() {
        let taken = |vote| reported_vote(vote, 1, 3, 2);
        assert_eq!(taken(Vote::new(4, 1)), Vote::new(4, 2));
        assert_eq!(taken(Vote::new_committed(4, 1)), Vote::new(4, 2));
        for vote in [Vote::new(3, 1), Vote::new_committed(3, 1), Vote::new(4, 5)] {
            assert_eq!(taken(vote), vote);
        }
    }
}
