//! Executes membership changes on the leader, one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use parking_lot::Mutex;
use tokio::sync::MutexGuard;

use super::membership::{Change, Facts, Step, is_witness, list};
use super::prober::Prober;
use super::state_machine::StateMachine;
use super::types::{Membership, TypeConfig};
use crate::peer::{Kind, PeerError, Peers};
use crate::{Error, Leadership, Member, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Serializes membership changes on the leader.
pub struct Reconfigure {
    member: u64,
    prober: Arc<Prober>,
    election_timeout: Duration,
    turn: tokio::sync::Mutex<()>,
    /// The time since which this leader has been waiting for the first response of each follower, keyed by term and member id.
    awaited: Mutex<BTreeMap<(u64, u64), Instant>>,
}

impl Reconfigure {
    pub fn new(prober: Arc<Prober>, election_timeout: Duration) -> Self {
        let member = prober.peers.me.member;
        Self { member, prober, election_timeout, turn: tokio::sync::Mutex::default(), awaited: Mutex::default() }
    }

    pub async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// Executes a membership change, and returns the resulting members. It works only on the leader.
    pub async fn change(&self, raft: &Raft, change: &Change) -> Result<Vec<Member>, Error> {
        let _turn = self.turn().await;
        self.end_joint(raft).await?;
        let (membership, facts) = match change {
            Change::Remove { .. } => self.look_for_removal(raft, change).await?,
            _ => self.look(raft)?,
        };
        if let Some(step) = change.plan(&membership, &facts)? {
            if self.removes_self(&step) {
                return Err(self.hand_over(raft, &membership, &facts).await);
            }
            tracing::info!("changing the cluster's members: {change}");
            self.step(raft, step).await?;
        }
        let metrics = raft.server_metrics();
        let now = metrics.borrow_watched();
        Ok(list(now.membership_config.membership()))
    }

    /// Returns the facts by which `removal` is decided, after the other voters have had the time to catch up with the present log.
    async fn look_for_removal(&self, raft: &Raft, removal: &Change) -> Result<(Membership, Facts), Error> {
        let begun = Instant::now();
        let last_index = self.look(raft)?.1.last_index;
        loop {
            let (membership, facts) = self.look(raft)?;
            let facts = Facts { last_index, ..facts };
            let may_improve = begun.elapsed() < limits::REMOVAL_WAIT
                && matches!(removal.plan(&membership, &facts), Err(Error::Unhealthy));
            // A removal must not count on a voter that has just died, or that a new leader only presumes to be up.
            if !may_improve && !has_unheard_voter(raft, &membership, &facts, begun) {
                return Ok((membership, facts));
            }
            tokio::time::sleep(self.election_timeout / 20).await;
        }
    }

    fn removes_self(&self, step: &Step) -> bool {
        matches!(step, Step::RemoveVoters(ids) if ids.contains(&self.member))
    }

    /// Transfers leadership away from this leader, which is about to be removed. Its successor then makes the membership change, so that
    /// writes need not wait for an election timeout. Returns the error for the request, which is `NotLeader` with the successor if the
    /// transfer has started.
    async fn hand_over(&self, raft: &Raft, membership: &Membership, facts: &Facts) -> Error {
        let Some(target) = best_successor(membership, facts) else {
            return Error::Unhealthy;
        };
        if raft.trigger().transfer_leader(target).await.is_err() {
            return Error::Stopped;
        }
        Error::NotLeader { leader: Some(target) }
    }

    /// Completes a joint-consensus change of voters that a former leader began.
    pub async fn end_joint(&self, raft: &Raft) -> Result<(), Error> {
        let (membership, _) = self.look(raft)?;
        if membership.get_joint_config().len() > 1 {
            self.step(raft, Step::AddVoterIds(BTreeSet::new())).await?;
        }
        Ok(())
    }

    /// Executes one change of the Raft membership that the leader has initiated itself, rather than at a client's request.
    pub async fn step(&self, raft: &Raft, step: Step) -> Result<(), Error> {
        // Removed voters do not stay as learners.
        raft.change_membership(step, false).await.map_err(change_error)?;
        members_reported(raft).await
    }

    /// Returns the current membership, and what the leader knows about each member: how far its log matches, and whether it has responded
    /// recently. Fails if this member is not the leader.
    pub fn look(&self, raft: &Raft) -> Result<(Membership, Facts), Error> {
        let health = self.prober.useful();
        let stalled = self.prober.stalled();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return Err(match metrics.current_leader {
                Some(leader) if leader != self.member => Error::NotLeader { leader: Some(leader) },
                _ => Error::NoLeader,
            });
        }
        let matched = metrics.replication.iter().flatten();
        let matched = matched.filter_map(|(id, at)| Some((*id, at.as_ref()?.index)));
        let recent = 2 * self.election_timeout;
        let heard = metrics.heartbeat.iter().flatten();
        let term = metrics.current_term;
        let mut awaited = self.awaited.lock();
        awaited.retain(|(since, _), _| *since == term);
        let active: BTreeSet<u64> = heard
            .filter(|(id, at)| match at {
                Some(at) => openraft::Instant::elapsed(&**at) < recent,
                // A new leader, or member, is given the time to be heard.
                None => {
                    let since = awaited.entry((term, **id)).or_insert_with(Instant::now);
                    since.elapsed() < recent
                }
            })
            .map(|(id, _)| *id)
            .collect();
        drop(awaited);
        let facts = Facts {
            leader: self.member,
            last_index: metrics.last_log_index.unwrap_or(0),
            matched: matched.collect(),
            active,
            useful: health.iter().map(|member| member.id).collect(),
            health,
            stalled,
        };
        Ok((metrics.membership_config.membership().clone(), facts))
    }
}

/// Returns whether any other voter is listed as active in `facts`, but has not yet acknowledged a heartbeat that was sent after `since`.
fn has_unheard_voter(raft: &Raft, membership: &Membership, facts: &Facts, since: Instant) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let is_heard = |id: &u64| {
        let at = metrics.heartbeat.as_ref().and_then(|all| *all.get(id)?);
        at.is_some_and(|at| openraft::Instant::elapsed(&*at) < since.elapsed())
    };
    let mut others = membership.voter_ids().filter(|id| *id != facts.leader);
    others.any(|id| facts.active.contains(&id) && !is_heard(&id))
}

/// Waits until openraft's metrics show the membership that is committed now. The wait is needed because openraft responds to a membership
/// change before it updates its metrics.
pub async fn members_reported(raft: &Raft) -> Result<(), Error> {
    let committed = raft.with_raft_state(|state| *state.membership_state.committed().log_id());
    let committed = committed.await.map_err(|_| Error::Stopped)?;
    // Raft sends these after its other metrics.
    let mut metrics = raft.metrics();
    while *metrics.borrow_and_update().committed_membership_config.log_id() < committed {
        metrics.changed().await.map_err(|_| Error::Stopped)?;
    }
    Ok(())
}

/// Returns the best member to transfer the leadership to: among the voters that have responded recently, a useful one with the most
/// up-to-date log. Another is chosen only if none is useful, and a witness or a stalled member never, because it would serve nothing.
pub fn best_successor(membership: &Membership, facts: &Facts) -> Option<u64> {
    let serves = |id: &u64| !is_witness(membership, *id) && !facts.stalled.contains(id);
    let able = |id: &u64| *id != facts.leader && facts.active.contains(id) && serves(id);
    membership.voter_ids().filter(able).max_by_key(|id| (facts.useful.contains(id), facts.matched.get(id).copied()))
}

/// Asks the current leader to execute a membership change.
pub async fn ask_leader(
    raft: &Raft,
    peers: &Arc<Peers>,
    reconfigure: &Reconfigure,
    now: Leadership,
    change: &Change,
    timeout: Duration,
) -> Result<Vec<Member>, Error> {
    let Some(leader) = now.leader else {
        return Err(Error::NoLeader);
    };
    if leader == peers.me.member {
        return reconfigure.change(raft, change).await;
    }
    let body = serde_json::to_vec(change).expect("a change is JSON");
    let response = peers.link(leader).call(Kind::ChangeMembers, body.into(), timeout).await;
    match response {
        Ok(response) => serde_json::from_slice(&response).map_err(|_| Error::NoLeader),
        Err(PeerError::Failed(error)) => Err(error),
        Err(_) => Err(Error::NoLeader),
    }
}

fn change_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Error {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => match to.leader_id {
            Some(leader) => Error::NotLeader { leader: Some(leader) },
            None => Error::NoLeader,
        },
        RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))) => {
            Error::NoLeader
        }
        RaftError::APIError(_) => Error::LeaderChanged,
        RaftError::Fatal(_) => Error::Stopped,
    }
}
