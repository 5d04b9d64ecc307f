//! Elections on slow disks: one candidate at a time, and votes that are on their way to the disk before they are asked for.
//!
//! A candidacy that has not succeeded within a fifth to a half of the election timeout is repeated in a later term. A
//! vote is answered once it is on the disk; where that takes longer, rivals would overtake each other forever. So whoever
//! grants a pre-vote begins at once to write down the vote that will follow, while the candidate writes its own: nobody
//! knows of it yet, and a promise that is kept too early is still kept. And for as long as the disk needs, no other pre-vote
//! is granted.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::types::{TypeConfig, Vote};
use crate::limits;

/// What of the log a candidacy needs.
pub trait Votes: Send + Sync {
    /// Begins to make the vote durable, if it is higher than all before it.
    fn promise(&self, vote: Vote);
    /// What a sync takes lately.
    fn sync_time(&self) -> Duration;
}

/// Whose candidacy is in progress, as far as this member knows.
pub struct Candidacy {
    votes: Arc<dyn Votes>,
    begun: Mutex<Option<Instant>>,
}

impl Candidacy {
    pub fn new(votes: Arc<dyn Votes>) -> Self {
        Self {
            votes,
            begun: Mutex::new(None),
        }
    }

    /// Supports the candidacy that will ask for this vote in a moment, unless another may still succeed: whether it does.
    pub fn support(&self, request: &VoteRequest<TypeConfig>) -> bool {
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

    /// Begins to write a vote that will be asked for.
    pub fn promise(&self, vote: Vote) {
        self.votes.promise(vote);
    }

    /// This member has given its vote, or is the candidate.
    pub fn begin(&self) {
        *self.begun.lock() = Some(Instant::now());
    }

    /// How long one may take that succeeds.
    fn needs(&self) -> Duration {
        let needs = limits::CANDIDACY_SYNCS * self.votes.sync_time();
        needs.min(limits::LONGEST_CANDIDACY)
    }
}

/// The vote of `peer`, as the member `me` must take it, which asked while it was in `term`.
///
/// A peer that restarts has the vote that it promised, also if the candidate never asked for it. openraft takes a later vote for
/// itself to be its own candidacy, so a leader would neither step down nor reach that peer again. Only the term is passed on,
/// as a vote for the peer, which can no longer stand in that term.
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
    async fn a_candidacy_is_left_alone_for_as_long_as_the_disk_needs() {
        let request = VoteRequest::<TypeConfig>::new(Vote::new(2, 1), None);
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
    fn a_vote_that_was_never_asked_for_passes_on_only_its_term() {
        let taken = |vote| reported_vote(vote, 1, 3, 2);
        assert_eq!(taken(Vote::new(4, 1)), Vote::new(4, 2));
        assert_eq!(taken(Vote::new_committed(4, 1)), Vote::new(4, 2));
        for vote in [Vote::new(3, 1), Vote::new_committed(3, 1), Vote::new(4, 5)] {
            assert_eq!(taken(vote), vote);
        }
    }
}
