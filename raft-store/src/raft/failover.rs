//! Fast failover: an election that does not wait for the election timeout when the leader's process has ended (ADR 0086).
//!
//! A follower has lost its leader if the leader's connection closed, the leader's port refuses a new one, and nothing has been heard from
//! the leader since. That starts a pre-vote, which is granted only by voters that have lost the same leader. Raft's own state, lease and
//! timer are untouched until a majority has granted it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::candidacy::Candidacy;
use super::election::Election;
use super::membership::is_witness;
use super::messages::{VoteRequest, VoteResponse};
use super::network::Network;
use super::state_machine::StateMachine;
use super::types::{LogId, Membership, TypeConfig, Vote};
use crate::peer::{Kind, PeerError, Peers};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// How many times per heartbeat interval a follower retries its probe of a lost leader, or its pre-vote. Retries are needed because the
/// followers notice the loss of the leader at slightly different times.
const ATTEMPTS_PER_HEARTBEAT: u32 = 10;

/// The last contact with a leader: the openraft `Vote` that identifies the leader and its term, and the time when this member last heard
/// from that leader.
type Contact = (Vote, Instant);

pub struct Failover {
    raft: Raft,
    peers: Arc<Peers>,
    candidacy: Arc<Candidacy>,
    heard: watch::Receiver<Instant>,
    heartbeat: Duration,
    election: Arc<Election>,
    closed: Notify,
    /// Set when the leader's process is found to have ended. It holds this member's last contact with that leader, and no longer applies
    /// once any leader has been heard from again.
    lost: Mutex<Option<Contact>>,
}

impl Failover {
    pub fn new(raft: &Raft, network: &Network, heard: watch::Receiver<Instant>, election: Arc<Election>) -> Self {
        Self {
            raft: raft.clone(),
            peers: network.peers.clone(),
            candidacy: network.candidacy.clone(),
            heard,
            heartbeat: network.peers.timers.heartbeat,
            election,
            closed: Notify::new(),
            lost: Mutex::default(),
        }
    }

    /// Reports that a connection from `member` has closed.
    pub fn connection_closed(&self, member: u64) {
        if self.leader() == Some(member) {
            self.closed.notify_one();
        }
    }

    /// Answers a pre-vote request from a voter that has lost contact with the same leader as this member. Returns `None` if Raft should
    /// handle the request as usual.
    pub async fn pre_vote(&self, request: &VoteRequest) -> Option<VoteResponse> {
        let vote = self.lost_leader()?;
        let candidate = request.vote.leader_id;
        if !request.leadership_transfer || candidate.term != vote.leader_id.term + 1 {
            return None;
        }
        let (members, last) = self.log().await?;
        let theirs = rank(&members, candidate.voted_for, request.last_log_id);
        let granted = theirs > rank(&members, self.peers.me.member, last);
        if granted {
            // Rivals yield by rank here; this holds back those whose timers run out.
            self.candidacy.support(request);
        }
        Some(VoteResponse::new(vote, last, granted))
    }

    pub async fn run(&self) {
        loop {
            self.closed.notified().await;
            if self.election.may_stand() {
                self.replace_leader(Instant::now() + self.limit()).await;
            }
        }
    }

    /// Returns the time limit of a fast failover, which is an election that starts early because the leader's process has ended. After this
    /// time the old leader's lease has expired, and Raft's normal election timer starts the election.
    fn limit(&self) -> Duration {
        self.peers.election_timeout() / 2
    }

    fn leader(&self) -> Option<u64> {
        let leader = self.raft.server_metrics().borrow_watched().current_leader;
        leader.filter(|leader| *leader != self.peers.me.member)
    }

    fn contact(&self) -> Contact {
        let vote = self.raft.server_metrics().borrow_watched().vote;
        (vote, *self.heard.borrow())
    }

    fn lost_leader(&self) -> Option<Vote> {
        let lost = *self.lost.lock();
        lost.filter(|lost| *lost == self.contact()).map(|(vote, _)| vote)
    }

    /// Returns the membership and the id of the last log entry, or `None` once Raft has stopped.
    async fn log(&self) -> Option<(Membership, Option<LogId>)> {
        let log = self.raft.with_raft_state(|state| {
            let members = state.membership_state.effective().membership().clone();
            (members, state.log_ids.last().copied())
        });
        log.await.ok()
    }

    /// Tries to replace a leader whose process has ended, by a pre-vote and then an election. Returns `None` if this member does not become
    /// a candidate.
    async fn replace_leader(&self, deadline: Instant) -> Option<()> {
        let (leader, contact) = (self.leader()?, self.contact());
        if timeout_at(deadline, self.has_ended(leader, contact)).await != Ok(true) {
            return None;
        }
        *self.lost.lock() = Some(contact);
        tracing::info!(leader = format_args!("{leader:x}"), "the Raft leader no longer listens: starting a pre-vote");
        loop {
            match self.ask_voters(self.lost_leader()?).await? {
                Tally::Won => break,
                Tally::Lost => return None,
                Tally::Pending if Instant::now() >= deadline => return None,
                Tally::Pending => sleep(self.heartbeat / ATTEMPTS_PER_HEARTBEAT).await,
            }
        }
        // Voters disregard the old leader's lease in such an election, and Raft starts none if the term has changed.
        let transfer = TransferLeaderRequest::new(self.lost_leader()?, self.peers.me.member, None);
        self.raft.handle_transfer_leader(transfer).await.ok()?.ok()
    }

    /// Returns whether the leader's process has ended. Only a refused connection counts as proof, because the kernel accepts connections
    /// for a process that is slow or stopped.
    async fn has_ended(&self, leader: u64, contact: Contact) -> bool {
        let link = self.peers.link(leader);
        while self.contact() == contact {
            match link.call(Kind::Ping, Bytes::new(), self.limit()).await {
                Ok(_) => return false,
                Err(PeerError::NotListening) => return true,
                // The sockets of a process close one by one.
                Err(_) => sleep(self.heartbeat / ATTEMPTS_PER_HEARTBEAT).await,
            }
        }
        false
    }

    async fn ask_voters(&self, lost: Vote) -> Option<Tally> {
        let (me, (members, last_log_id)) = (self.peers.me.member, self.log().await?);
        members.voter_ids().find(|id| *id == me)?;
        let request = VoteRequest {
            vote: Vote::new(lost.leader_id.term + 1, me),
            last_log_id,
            // It marks this as the pre-vote of a fast failover.
            leadership_transfer: true,
        };
        let body = Bytes::from(serde_json::to_vec(&request).expect("a request is JSON"));
        let mut asked = Vec::new();
        for id in members.voter_ids().filter(|id| *id != me && *id != lost.leader_id.voted_for) {
            let (link, body) = (self.peers.link(id), body.clone());
            asked.push(async move {
                let timeout = self.heartbeat + 2 * link.round_trip().unwrap_or_default();
                let response = link.call(Kind::PreVote, body, timeout).await.ok()?;
                Some((id, serde_json::from_slice(&response).ok()?))
            });
        }
        let responses = join_all(asked).await.into_iter().flatten().collect();
        Some(tally(&members, me, last_log_id, &responses))
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Tally {
    Won,
    /// This member has lost the pre-vote, because another voter is the better candidate for leader.
    Lost,
    Pending,
}

/// Returns a member's rank as a candidate for leadership: its last log id, whether it is not a witness, and its id. All followers notice
/// the loss of the leader at the same time, so the candidate is chosen by this rank rather than by a random timeout.
fn rank(members: &Membership, id: u64, last: Option<LogId>) -> (Option<LogId>, bool, u64) {
    (last, !is_witness(members, id), id)
}

fn tally(members: &Membership, me: u64, last: Option<LogId>, responses: &BTreeMap<u64, VoteResponse>) -> Tally {
    let mut others = responses.iter().map(|(id, other)| rank(members, *id, other.last_log_id));
    if others.any(|other| other > rank(members, me, last)) {
        return Tally::Lost;
    }
    let grants = |id: &&u64| **id == me || responses.get(*id).is_some_and(|other| other.vote_granted);
    let agrees = |voters: &BTreeSet<u64>| 2 * voters.iter().filter(grants).count() > voters.len();
    if members.get_joint_config().iter().all(agrees) { Tally::Won } else { Tally::Pending }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{MemberInfo, log_id};

    /// Asserts the tally of a pre-vote by member 3, whose log has 10 entries. Member 5 is a witness. Each response consists of the voter,
    /// the length of its log, and whether it granted the pre-vote.
    fn check(voters: &[&[u64]], responses: &[(u64, u64, bool)], expect: &Tally) {
        let info = |id| MemberInfo { is_witness: id == 5, ..Default::default() };
        let nodes = BTreeMap::from_iter((1..=5).map(|id| (id, info(id))));
        let configs = voters.iter().map(|ids| ids.iter().copied().collect());
        let members = Membership::new(configs.collect(), nodes).unwrap();
        let all = responses
            .iter()
            .map(|&(id, index, granted)| (id, VoteResponse::new(Vote::new(1, 1), Some(log_id(1, index)), granted)));
        let found = tally(&members, 3, Some(log_id(1, 10)), &all.collect());
        assert_eq!(found, *expect, "{voters:?} {responses:?}");
    }

    #[test]
    fn pre_vote_is_won_with_a_majority_unless_a_replying_voter_would_be_a_better_leader() {
        check(&[&[1, 2, 3]], &[(2, 10, true)], &Tally::Won);
        check(&[&[1, 2, 3]], &[(2, 10, false)], &Tally::Pending);
        check(&[&[1, 2, 3]], &[], &Tally::Pending);
        check(&[&[1, 3]], &[], &Tally::Pending);
        check(&[&[1, 2, 3]], &[(2, 11, false)], &Tally::Lost);
        check(&[&[1, 3, 4]], &[(4, 10, false)], &Tally::Lost);
        check(&[&[1, 3, 4]], &[(4, 9, true)], &Tally::Won);
        check(&[&[1, 3, 5]], &[(5, 10, true)], &Tally::Won);
        check(&[&[1, 3, 5]], &[(5, 11, false)], &Tally::Lost);
        check(&[&[1, 2, 3], &[1, 2, 3, 4]], &[(2, 10, true)], &Tally::Pending);
    }
}
