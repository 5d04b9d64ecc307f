//! Each member compares the hash of its data with those of the voters, at its start and periodically (ADR 0095). A member decides only
//! whether its own data is wrong, so a leader with wrong data is detected like any other member.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::prober::Prober;
use super::query::Query;
use super::service::hash_kv;
use super::state_machine::Applied;
use crate::mvcc::engine::{Family, Step};
use crate::peer::Lane;
use crate::planted::{Bug, planted};
use crate::repair::Defect;
use crate::store::read_index::ReadIndex;
use crate::threads::spawn_blocking;
use crate::{Error, limits};

/// The delay after an inconclusive comparison of hashes. It doubles up to the check interval.
const FIRST_RETRY: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Digest {
    Hash {
        compacted: i64,
        hash: u32,
    },
    /// The member could not compute the requested hash. It has applied the same log entries as the caller, but its store has not reached
    /// the requested revision.
    FewerRevisions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// A majority of the voters computed the same hash of their data as this member did.
    Confirmed,
    /// A majority of the voters agrees on a different hash than this member's.
    Outvoted,
    Disputed,
    Unknown,
}

/// Decides whether a majority of the voters agrees with this member's hash `own`, or agrees on a different hash. `digests` are the voters'
/// hashes, including this member's if it is a voter, and `voters` is the total number of voters.
fn decide(own: Digest, digests: &[Digest], voters: usize) -> Outcome {
    let has_majority = |digest: &Digest| 2 * digests.iter().filter(|other| *other == digest).count() > voters;
    let differs = |other: &Digest| match (own, *other) {
        // Another member may have compacted since. It has applied as much, so it cannot have compacted less.
        (Digest::Hash { compacted, .. }, Digest::Hash { compacted: theirs, .. }) if theirs > compacted => false,
        _ => own != *other,
    };
    match digests.iter().find(|digest| has_majority(digest)) {
        Some(agreed) if *agreed == own => Outcome::Confirmed,
        Some(agreed) if differs(agreed) => Outcome::Outvoted,
        _ if digests.iter().any(differs) => Outcome::Disputed,
        _ => Outcome::Unknown,
    }
}

pub struct HashCheck {
    pub prober: Arc<Prober>,
    pub view: Arc<ArcSwap<Applied>>,
    pub applied: watch::Receiver<u64>,
    pub reads: ReadIndex,
}

impl HashCheck {
    /// Compares this member's data hash with those of the voters, at its start and then every `interval`. If `interval` is `None`, no
    /// comparisons are made. Never returns.
    pub async fn run(&self, interval: Option<Duration>) {
        let own = &self.prober.integrity;
        let Some(interval) = interval else {
            own.set_disputed(false).await;
            own.verified.send_replace(true);
            return std::future::pending().await;
        };
        if self.prober.peers.roster().incarnations.len() == 1 {
            own.set_disputed(false).await;
            own.verified.send_replace(true);
            sleep(interval).await;
        }
        let mut retry = FIRST_RETRY;
        loop {
            while own.repairs.is_pending() || self.reads.wait().await.is_err() {
                sleep(limits::HEARTBEAT).await;
            }
            let voters = self.prober.voters();
            let is_confirmed = self.check().await;
            own.verified.send_replace(!own.is_ending());
            retry = if is_confirmed {
                sleep(interval).await;
                FIRST_RETRY
            } else if timeout(retry.min(interval), self.dispute_may_end(voters)).await.is_ok() {
                FIRST_RETRY
            } else {
                interval.min(2 * retry)
            };
        }
    }

    /// Waits until it is worth comparing the members' data hashes again after they disagreed. That is when they still disagree, and a voter
    /// has been added or removed or its reachability has changed. `voters` holds the id of each voter at the last comparison, and whether
    /// it responded. No member gets a copy of the data until the disagreement is resolved.
    async fn dispute_may_end(&self, voters: Vec<(u64, bool)>) {
        loop {
            sleep(limits::PROBE_INTERVAL).await;
            if self.prober.integrity.hash_mismatch.load(Ordering::Relaxed) && self.prober.voters() != voters {
                return;
            }
        }
    }

    /// Compares the hash of this member's data with the hashes of the voters, and returns whether a majority agrees with it.
    async fn check(&self) -> bool {
        let (own, view) = (&self.prober.integrity, self.view.load_full());
        let revision = view.horizon.revision;
        let outcome = self.compare(view).await;
        match &outcome {
            Ok(Outcome::Confirmed) => own.set_disputed(false).await,
            Ok(Outcome::Outvoted) if planted(Bug::KeepDiverged) || planted(Bug::NoDefences) => {}
            Ok(Outcome::Outvoted) => own.end_for_repair(
                Defect::Wrong,
                &format!("the data has diverged: a majority has another hash at revision {revision}"),
            ),
            Ok(Outcome::Disputed) => {
                tracing::error!(revision, "the members' hashes differ, and no majority shows which is right");
                own.set_disputed(true).await;
            }
            Ok(Outcome::Unknown) => {}
            // The engine remembers damage, and the watchdog acts on it.
            Err(error) => tracing::error!(%error, "failed to verify this member's data"),
        }
        outcome == Ok(Outcome::Confirmed)
    }

    async fn compare(&self, view: Arc<Applied>) -> Result<Outcome, Error> {
        let me = self.prober.peers.me.member;
        let revision = view.horizon.revision;
        let query = Query::Hash { index: *self.applied.borrow(), revision };
        let voters: Vec<u64> = self.prober.raft.voter_ids().collect();
        let others = voters.iter().filter(|id| **id != me);
        let mut asked: FuturesUnordered<_> = others.map(|id| self.ask(*id, &query)).collect();
        let (own, first) = tokio::join!(scrub_and_digest(view, revision), asked.next());
        let own = own?;
        let mut digests = Vec::from_iter(first.flatten());
        digests.extend(voters.contains(&me).then_some(own));
        while decide(own, &digests, voters.len()) != Outcome::Confirmed
            && let Some(next) = asked.next().await
        {
            digests.extend(next);
        }
        Ok(decide(own, &digests, voters.len()))
    }

    async fn ask(&self, id: u64, query: &Query) -> Option<Digest> {
        let connection = self.prober.peers.link(id).connection(Lane::Control).await.ok()?;
        query.ask(&connection, limits::HASH_TIMEOUT).await.ok()
    }

    /// Computes the hash of this member's data at `revision`, in response to another member. That member was at `revision` after applying
    /// the log entry `index`, so this function first waits until the entry is applied here too.
    pub async fn respond(&self, index: u64, revision: i64) -> Result<Digest, Error> {
        let mut applied = self.applied.clone();
        let reached = timeout(limits::PEER_RESPONSE_TIMEOUT, applied.wait_for(|applied| *applied >= index));
        if !matches!(reached.await, Ok(Ok(_))) {
            return Err(Error::TimeoutApplied);
        }
        digest(self.view.load_full(), revision).await
    }
}

async fn digest(view: Arc<Applied>, revision: i64) -> Result<Digest, Error> {
    if view.horizon.revision < revision {
        return Ok(Digest::FewerRevisions);
    }
    let hashed = hash_kv(view, revision).await?;
    Ok(Digest::Hash { compacted: hashed.compact_revision, hash: hashed.hash })
}

/// Computes the digest of the state at `revision`. It also reads every row once, so that the database verifies its checksums.
async fn scrub_and_digest(view: Arc<Applied>, revision: i64) -> Result<Digest, Error> {
    let digest = digest(view.clone(), revision).await?;
    let scrubbed = spawn_blocking(move || {
        Family::ALL.into_iter().try_for_each(|family| view.snapshot.scan_all(family, &mut |_, _| Ok(Step::Next)))
    });
    scrubbed.await.map_err(|_| Error::Stopped)?.map_err(|error| Error::Storage(error.to_string()))?;
    Ok(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_outvoted_only_if_a_majority_of_voters_agree_on_a_different_hash() {
        let [own, other, third, later] =
            [(5, 1), (5, 2), (5, 3), (6, 4)].map(|(compacted, hash)| Digest::Hash { compacted, hash });
        let fewer = Digest::FewerRevisions;
        for (digests, voters, expected) in [
            (&[own][..], 1, Outcome::Confirmed),
            (&[own, own, other], 3, Outcome::Confirmed),
            (&[own, other, other], 3, Outcome::Outvoted),
            (&[own, fewer, fewer], 3, Outcome::Outvoted),
            (&[own, other, other], 5, Outcome::Disputed),
            (&[own, other, third], 3, Outcome::Disputed),
            (&[own, other], 2, Outcome::Disputed),
            (&[own, later, later], 3, Outcome::Unknown),
            (&[own], 3, Outcome::Unknown),
        ] {
            assert_eq!(decide(own, digests, voters), expected, "{digests:?} of {voters}");
        }
    }
}
