//! Observes Raft's state: the current leader and the membership.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::prober::Prober;
use super::state_machine::StateMachine;
use super::types::TypeConfig;
use crate::peer::{Peers, Rejection};
use crate::{Leadership, OpenError};

type Raft = openraft::Raft<TypeConfig, StateMachine>;
type ServerMetrics = openraft::metrics::RaftServerMetrics<TypeConfig>;

/// openraft's server metrics, which here change only with the vote, the role, the leader or the membership.
pub type Role = watch::Receiver<ServerMetrics>;

/// Adds a task to `work` that keeps the returned role current until Raft stops. On a follower, openraft's own metrics change with every
/// message of the leader, and would wake all their readers.
pub fn follow_role(raft: &Raft, work: &mut JoinSet<()>) -> Role {
    let mut metrics = raft.server_metrics();
    let mut read = move || ServerMetrics { last_leader_contact: None, ..metrics.borrow_and_update().clone() };
    let (sender, role) = watch::channel(read());
    let mut changes = raft.server_metrics();
    work.spawn(async move {
        loop {
            let now = read();
            sender.send_if_modified(|known| std::mem::replace(known, now) != *known);
            if changes.changed().await.is_err() {
                return;
            }
        }
    });
    role
}

/// The watch channels on which the state machine publishes what it has applied.
pub struct ApplyWatches {
    /// Term of the newest applied entry.
    pub term: watch::Receiver<u64>,
    /// The index of the newest applied entry.
    pub index: watch::Receiver<u64>,
    /// The index of the newest applied entry while damage keeps the next one from being applied, and `None` otherwise.
    pub stalled_at: watch::Receiver<Option<u64>>,
    /// Members that were removed permanently.
    pub removed: watch::Receiver<BTreeSet<u64>>,
}

impl ApplyWatches {
    /// Passes the membership from the Raft log to the peer transport. It is read directly from Raft's state, because right after a start
    /// Raft's metrics do not have it yet.
    pub async fn set_members(&self, raft: &Raft, peers: &Peers) -> Result<(), OpenError> {
        let members = raft
            .with_raft_state(|state| state.membership_state.effective().membership().clone())
            .await
            .map_err(|error| OpenError::Raft(error.to_string()))?;
        let removed = self.removed.borrow().clone();
        peers.set_members(&members, removed);
        Ok(())
    }
}

fn set_members(raft: &Raft, peers: &Peers, removed: &watch::Receiver<BTreeSet<u64>>) {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    if metrics.membership_config.membership().nodes().next().is_none() {
        return;
    }
    let removed = removed.borrow().clone();
    if removed.contains(&peers.me.member) {
        peers.exclude(Rejection::Removed);
    }
    peers.set_members(metrics.membership_config.membership(), removed);
}

/// Updates the addresses in `peers` whenever the Raft membership changes. A change takes effect as soon as it is in the log.
pub async fn watch_members(
    raft: &Raft,
    mut role: Role,
    peers: &Peers,
    mut removed: watch::Receiver<BTreeSet<u64>>,
    sole_voter: &AtomicBool,
) {
    let mut known = None;
    loop {
        let now = role.borrow_and_update().membership_config.clone();
        let more_removed = removed.has_changed().unwrap_or(true);
        removed.borrow_and_update();
        if known.as_ref() != Some(&now) || more_removed {
            set_members(raft, peers, &removed);
            // The log sees only entries, and a snapshot may bring more voters.
            if now.membership().voter_ids().count() > 1 {
                sole_voter.store(false, Ordering::SeqCst);
            }
            known = Some(now);
        }
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            changed = removed.changed() => match changed {
                Ok(()) => known = None,
                Err(_) => return,
            },
        }
    }
}

/// Whether the leader has recently been answered by a quorum, or a follower has recently heard from the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    /// The member is in contact with its cluster: as the leader it has recently been answered by a quorum, or as a follower it has recently
    /// heard from the leader. The value is the time at which this must be checked again, or `None` if there are no other voters.
    Until(Option<Instant>),
    Lost,
}

/// Whether this member leads, and whether it has other voters to lead.
struct Others {
    /// Whether this member is the leader and the cluster has other voters besides it.
    vote: bool,
    /// Whether this member is the leader, according to its own Raft state.
    leads: bool,
}

fn look(metrics: &ServerMetrics, applied_term: &mut watch::Receiver<u64>) -> (Leadership, Others) {
    let members = metrics.membership_config.membership();
    let term = metrics.vote.leader_id.term;
    let caught_up = *applied_term.borrow_and_update() == term;
    let is_leader = metrics.state == ServerState::Leader;
    let now = Leadership { term, leader: metrics.current_leader, is_leader: is_leader && caught_up };
    let others = Others { vote: is_leader && members.voter_ids().count() > 1, leads: is_leader };
    (now, others)
}

/// Returns whether a quorum has answered this leader within the last `limit`. The time is counted from the last acknowledgement by a
/// quorum, or from `since` if that is later. It is meant for a leader that is not the only voter.
fn contact(raft: &Raft, since: Instant, limit: Duration) -> Contact {
    let metrics = raft.data_metrics();
    let acked = metrics.borrow_watched().last_quorum_acked;
    let heard = acked.map_or(since, |acked| since.max(Instant::now() - acked.elapsed()));
    since_heard(heard, limit)
}

fn since_heard(heard: Instant, limit: Duration) -> Contact {
    match heard + limit {
        until if until > Instant::now() => Contact::Until(Some(until)),
        _ => Contact::Lost,
    }
}

/// Keeps `leadership` updated with the current Raft leader.
///
/// This member is reported as the leader only once it has applied an entry of its own term. No leader is reported if a leader has not heard
/// from a quorum for two election timeouts, because another member may lead by now. The same holds if a follower has not heard from its
/// leader for that long, although Raft keeps naming that leader until there is another. A stalled member reports no leader either, so that
/// it serves as little as a member that is cut off.
pub async fn watch_leadership(
    prober: &Prober,
    mut role: Role,
    applied_term: &mut watch::Receiver<u64>,
    mut heard: watch::Receiver<Instant>,
    leadership: &watch::Sender<Leadership>,
    leads: &AtomicBool,
) {
    let (raft, started) = (&prober.raft, *heard.borrow());
    let mut responses = raft.data_metrics();
    let mut stalled_at = prober.integrity.stalled_at.clone();
    // Who leads in which term, whether that is this member, and since when.
    let mut led = ((0, None, false), Instant::now());
    loop {
        let (mut now, others) = look(&role.borrow_and_update(), applied_term);
        let limit = 2 * prober.peers.election_timeout();
        let by = (now.term, now.leader, others.vote);
        if led.0 != by {
            led = (by, Instant::now());
        }
        let contact_is = if others.vote {
            responses.borrow_and_update();
            contact(raft, led.1, limit)
        } else if now.leader.is_some() && !others.leads {
            match *heard.borrow_and_update() {
                // The leader in the stored vote has not verified this process.
                heard if heard == started => Contact::Lost,
                heard => since_heard(led.1.max(heard), limit),
            }
        } else {
            Contact::Until(None)
        };
        if contact_is == Contact::Lost {
            now.leader = None;
            // With a hung disk it cannot store its successor's term.
            now.is_leader &= prober.integrity.disk.hung().is_none();
        }
        if stalled_at.borrow_and_update().is_some() {
            now.leader = None;
            now.is_leader = false;
        }
        leads.store(now.is_leader, Ordering::SeqCst);
        let before = *leadership.borrow();
        let changed = leadership.send_if_modified(|current| std::mem::replace(current, now) != now);
        if changed && now.is_leader && now.leader.is_none() {
            tracing::warn!(term = now.term, "this member is the Raft leader, but no quorum responds");
        } else if changed && now.is_leader {
            tracing::info!(term = now.term, "this member became the Raft leader");
        } else if changed && before.leader != now.leader {
            let leader = now.leader.map(|leader| format!("{leader:x}"));
            tracing::info!(term = now.term, leader, "the Raft leader changed");
        }
        let look = match contact_is {
            Contact::Until(at) => at,
            Contact::Lost => None,
        };
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            changed = applied_term.changed() => if changed.is_err() { return },
            changed = stalled_at.changed() => if changed.is_err() { return },
            changed = responses.changed(), if contact_is == Contact::Lost => if changed.is_err() { return },
            changed = heard.changed(), if contact_is == Contact::Lost => if changed.is_err() { return },
            () = until(look), if look.is_some() => {}
        }
    }
}

/// Awaits a call to the leader of `term`, or returns `None` if a later term begins first. That is needed because the connection to a
/// machine that has vanished stays open for longer than an election takes.
pub async fn within_term<T>(
    leadership: &watch::Receiver<Leadership>,
    term: u64,
    call: impl Future<Output = T>,
) -> Option<T> {
    let mut leadership = leadership.clone();
    tokio::select! {
        biased;
        outcome = call => Some(outcome),
        _ = leadership.wait_for(|now| now.term > term) => None,
    }
}

async fn until(at: Option<Instant>) {
    if let Some(at) = at {
        tokio::time::sleep_until(at).await;
    }
}
