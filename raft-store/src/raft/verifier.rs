//! Verifies that a follower's history does not diverge from the leader's, before the leader replicates anything to it (ADR 0095). The
//! leader does this once for each connection and term. That is enough because a member's data cannot be replaced without its connections
//! closing. So a member with a different history never counts towards a majority.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use serde::de::IgnoredAny;

use super::divergence::{Acknowledged, compare};
use super::prober::Prober;
use super::query::{Condition, LogSummary, Query, RepairOrder};
use super::relocation::move_is_uncommitted;
use super::state_machine::Applied;
use super::term_changes::TermChanges;
use super::types::Vote;
use crate::limits::PEER_RESPONSE_TIMEOUT;
use crate::peer::{Connection, PeerError};
use crate::planted::{Bug, planted};
use crate::repair::policy::{Admission, Follower, admit};

pub struct Verifier {
    view: Arc<ArcSwap<Applied>>,
    /// The prober, which queries the other members about their health. It is set only once Raft is running, because it needs Raft, and Raft
    /// cannot start before the network and this verifier exist.
    pub prober: OnceLock<Arc<Prober>>,
    /// The leader's last decision on whether to replicate to each follower, keyed by member id. It is kept so that an unchanged decision is
    /// logged only once.
    decided: Mutex<BTreeMap<u64, Admission>>,
}

/// The reason why the leader may not replicate to a member.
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
    pub fn new(view: Arc<ArcSwap<Applied>>) -> Self {
        Self { view, prober: OnceLock::new(), decided: Mutex::default() }
    }

    /// Checks that this member, as the leader elected with `vote`, may replicate its log to `member` over `connection`. The check compares
    /// the two members' logs, and must succeed once for each connection and term.
    pub async fn verify(&self, member: u64, connection: &Connection, vote: Vote) -> Result<(), Unverified> {
        let term = vote.leader_id.term;
        if connection.verified_term.load(Ordering::Relaxed) != term && !planted(Bug::NoDefences) {
            Box::pin(self.inspect(member, connection, vote)).await?;
            connection.verified_term.store(term, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns whether `member` has reported that its disk hangs.
    pub fn has_hung_disk(&self, member: u64) -> bool {
        let members = self.prober.get().map(|prober| prober.health().members).unwrap_or_default();
        members.iter().any(|one| one.id == member && one.responds && one.disk_hung.is_some())
    }

    async fn inspect(&self, member: u64, connection: &Connection, vote: Vote) -> Result<(), Unverified> {
        let prober = self.prober.get().ok_or_else(|| held_back("Raft is starting"))?;
        let (log, known) = (&prober.integrity.log, acknowledged(prober, member, vote));
        let summary: LogSummary = Query::Log.ask(connection, PEER_RESPONSE_TIMEOUT).await?;
        let awaits_repair = summary.condition == Condition::AwaitsRepair;
        if (summary.may_move || awaits_repair) && move_is_uncommitted(&prober.raft, member) {
            return Err(held_back("its new address is not committed yet"));
        }
        let last = log.last().map_or(0, |id| id.index);
        // A leader that cannot read them cannot send its state either.
        let TermChanges(mut purged) = TermChanges::load(&self.view.load().snapshot).unwrap_or_default();
        purged.extend(log.purged());
        let follower = Follower {
            finding: compare(vote, &purged, last, |index| log.mark(index), known, &summary),
            awaits_repair,
            needs_copy: summary.last.is_none_or(|mark| Some(mark.id) < log.purged()),
        };
        let admission = admit(follower, prober.hashes_are_disputed());
        let is_news = self.decided.lock().insert(member, admission) != Some(admission);
        let call = Call { prober, connection, member, vote, is_news };
        call.carry_out(admission, summary.term()).await
    }
}

/// What the leader needs in order to act on the result of comparing a follower's log with its own, such as ordering a repair. `vote` is the
/// leader's Raft vote, which identifies its term.
struct Call<'a> {
    prober: &'a Prober,
    connection: &'a Connection,
    member: u64,
    vote: Vote,
    /// Whether the leader's decision about a follower, such as to replicate to it or to stop it, has changed since the leader last verified
    /// that follower. Some messages are logged only on a change.
    is_news: bool,
}

impl Call<'_> {
    async fn carry_out(&self, admission: Admission, their_term: u64) -> Result<(), Unverified> {
        let (prober, vote, id) = (self.prober, self.vote, format!("{:x}", self.member));
        match admission {
            Admission::Replicate => Ok(()),
            Admission::CatchUp(finding) => {
                if self.is_news {
                    tracing::warn!(member = id, %finding, "a member has lost entries, and catches up");
                }
                let cause = finding.to_string();
                let committed = prober.raft.data_metrics().borrow_watched().local_committed;
                self.send(Query::CatchUp { cause, committed }).await
            }
            Admission::Repair { diverged } => {
                let order = RepairOrder { vote, goal: prober.integrity.log.last(), diverged };
                if is_confirmed(prober, vote).await {
                    self.send(Query::Repair(order)).await?;
                }
                Err(held_back("it waits for its repair"))
            }
            Admission::Stop(finding) => {
                if planted(Bug::StopReverted) || is_confirmed(prober, vote).await {
                    tracing::warn!(member = id, %finding, "a member needs a repair");
                    let cause = finding.to_string();
                    self.send(Query::Stop { cause }).await?;
                } else if their_term > vote.leader_id.term {
                    return Err(Unverified::HigherVote(Vote::new(their_term, self.member)));
                } else if self.is_news {
                    tracing::error!(member = id, %finding, "a member's history differs from this one's; start the other members, so that a majority can decide");
                }
                Err(held_back(finding))
            }
            Admission::Withhold => {
                if self.is_news {
                    tracing::error!(
                        member = id,
                        "a member gets no copy of the data while the hashes differ; start all members, or remove the one that you distrust"
                    );
                }
                Err(held_back("the members' hashes differ"))
            }
        }
    }

    async fn send(&self, query: Query) -> Result<(), Unverified> {
        query.ask::<IgnoredAny>(self.connection, PEER_RESPONSE_TIMEOUT).await?;
        Ok(())
    }
}

fn acknowledged(prober: &Prober, member: u64, vote: Vote) -> Acknowledged {
    let durable = prober.durable(member);
    let metrics = prober.raft.metrics();
    let metrics = metrics.borrow_watched();
    let progress = metrics.replication.as_ref().filter(|_| metrics.current_term == vote.leader_id.term);
    let matched = progress.and_then(|progress| *progress.get(&member)?);
    Acknowledged { matched: matched.map_or(0, |id| id.index), durable }
}

/// Returns whether a majority of the voters confirms that this member is the leader in the term of `vote`. Only acknowledgements that
/// follow this call count.
pub async fn is_confirmed(prober: &Prober, vote: Vote) -> bool {
    let round = prober.raft.get_read_linearizer(ReadPolicy::ReadIndex);
    let round = tokio::time::timeout(PEER_RESPONSE_TIMEOUT / 2, round).await;
    matches!(round, Ok(Ok(read)) if read.read_log_id().log_id().leader_id.term == vote.leader_id.term)
}
