//! A leader verifies each process before it sends it anything, once for each connection and term (ADR 0095). Data cannot be
//! exchanged under a member without its connections ending. So a member with wrong data never counts towards a majority.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;

use super::divergence::{Acknowledged, Finding, compare};
use super::prober::Prober;
use super::query::{Condition, LogSummary, Query, RepairOrder};
use super::relocation::move_is_uncommitted;
use super::types::Vote;
use crate::limits::PEER_RESPONSE_TIMEOUT;
use crate::peer::{Connection, PeerError};

#[derive(Default)]
pub struct Verifier {
    /// Set once Raft runs, which needs the network first.
    pub prober: OnceLock<Arc<Prober>>,
    /// The last finding that was logged about each member.
    logged: Mutex<BTreeMap<u64, Finding>>,
}

/// Why nothing may be sent.
#[derive(Debug, thiserror::Error)]
pub enum Unverified {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the member is in a later term")]
    HigherVote(Vote),
}

fn held_back(why: impl ToString) -> Unverified {
    PeerError::Unreachable(why.to_string()).into()
}

impl Verifier {
    /// Succeeds if the leader of `vote` may replicate to `member` over this connection.
    pub async fn verify(
        &self,
        member: u64,
        connection: &Connection,
        vote: Vote,
    ) -> Result<(), Unverified> {
        let term = vote.leader_id.term;
        if connection.verified_term.load(Ordering::Relaxed) != term {
            Box::pin(self.inspect(member, connection, vote)).await?;
            connection.verified_term.store(term, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn inspect(
        &self,
        member: u64,
        connection: &Connection,
        vote: Vote,
    ) -> Result<(), Unverified> {
        let prober = self
            .prober
            .get()
            .ok_or_else(|| held_back("Raft is starting"))?;
        let (log, known) = (&prober.integrity.log, acknowledged(prober, member, vote));
        let Some(summary) = Query::Log
            .ask::<LogSummary>(connection, PEER_RESPONSE_TIMEOUT)
            .await?
        else {
            return Ok(());
        };
        let awaits_repair = summary.condition == Condition::AwaitsRepair;
        if (summary.may_move || awaits_repair) && move_is_uncommitted(&prober.raft, member) {
            return Err(held_back("its new address is not committed yet"));
        }
        if awaits_repair {
            let order = Query::Repair(RepairOrder {
                vote,
                goal: log.last(),
            });
            if is_confirmed(prober, vote).await {
                order.ask::<bool>(connection, PEER_RESPONSE_TIMEOUT).await?;
            }
            return Err(held_back("it waits for its repair"));
        }
        let last = log.last().map_or(0, |id| id.index);
        let Some(finding) = compare(
            vote,
            log.purged(),
            last,
            |index| log.mark(index),
            known,
            &summary,
        ) else {
            return Ok(());
        };
        let is_certain =
            matches!(finding, Finding::Reverted { .. }) || is_confirmed(prober, vote).await;
        if !is_certain && summary.term() > vote.leader_id.term {
            return Err(Unverified::HigherVote(Vote::new(summary.term(), member)));
        }
        let id = format!("{member:x}");
        if is_certain {
            tracing::warn!(member = id, %finding, "a member needs a repair");
            Query::Stop {
                cause: finding.to_string(),
            }
            .ask::<()>(connection, PEER_RESPONSE_TIMEOUT)
            .await?;
        } else if self.logged.lock().insert(member, finding) != Some(finding) {
            tracing::error!(member = id, %finding, "a member's history differs from this one's; start the other members, so that a majority can decide");
        }
        Err(held_back(finding))
    }
}

fn acknowledged(prober: &Prober, member: u64, vote: Vote) -> Acknowledged {
    let durable = prober.durable(member);
    let metrics = prober.raft.metrics();
    let metrics = metrics.borrow_watched();
    let progress = metrics
        .replication
        .as_ref()
        .filter(|_| metrics.current_term == vote.leader_id.term);
    let matched = progress.and_then(|progress| *progress.get(&member)?);
    Acknowledged {
        matched: matched.map_or(0, |id| id.index),
        durable,
    }
}

/// Whether a majority, from now on, acknowledges this member as the leader of `vote`.
async fn is_confirmed(prober: &Prober, vote: Vote) -> bool {
    let round = prober.raft.get_read_linearizer(ReadPolicy::ReadIndex);
    let round = tokio::time::timeout(PEER_RESPONSE_TIMEOUT / 2, round).await;
    matches!(round, Ok(Ok(read)) if read.read_log_id().log_id().leader_id.term == vote.leader_id.term)
}
