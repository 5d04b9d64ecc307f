//! Decides when a member sends heartbeats, starts an election, or keeps following its current leader (ADR 0097).
//!
//! openraft's timeouts cannot be changed after it has started. Its own timer is therefore disabled and its leader lease is set to be long,
//! and this module makes the decisions instead, based on the measured round-trip times. The decisions affect only liveness: Raft still
//! decides who may get a vote.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::candidacy::Candidacy;
use super::messages::{VoteRequest, VoteResponse};
use super::observe::Role;
use super::prober::Prober;
use super::relocation::awaits_move;
use super::types::{LogId, Vote};
use crate::Error;

/// The number of network round trips that pass between a granted pre-vote and the first heartbeat of the new leader. One is for the
/// pre-vote, one for the vote, and one for the leader's verification of the follower's log.
const ROUND_TRIPS_TO_WIN: u32 = 3;
/// The time after its start during which a member does not stand for election if another member reports more committed entries. If several
/// members are restored from backups together, the one with the newest data therefore becomes the leader.
const DEFERS_TO_NEWER: Duration = Duration::from_secs(5);

pub struct Election {
    prober: Arc<Prober>,
    candidacy: Arc<Candidacy>,
    /// The time at which this member last heard from a leader. Until it has heard from one, this equals `started`.
    heard: watch::Receiver<Instant>,
    started: Instant,
    times: Mutex<Times>,
}

#[derive(Clone, Copy)]
struct Times {
    vote_changed: Instant,
    stood: Option<Instant>,
    supported_other: Instant,
}

impl Election {
    pub fn new(prober: Arc<Prober>, candidacy: Arc<Candidacy>, heard: watch::Receiver<Instant>) -> Self {
        let started = *heard.borrow();
        let times = Mutex::new(Times { vote_changed: started, stood: None, supported_other: started });
        Self { prober, candidacy, heard, started, times }
    }

    /// Sends heartbeats while this member leads other members, and starts an election when it hears from no leader. Returns when Raft
    /// stops.
    pub async fn run(&self, mut role: Role) -> Option<()> {
        let raft = &self.prober.raft;
        let mut beats = interval(self.prober.peers.timers.heartbeat);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut vote, mut jitter, mut has_deadline) = (None, rand::random(), false);
        loop {
            let now = role.borrow_and_update().clone();
            if vote.replace(now.vote) != Some(now.vote) {
                self.times.lock().vote_changed = Instant::now();
                jitter = rand::random();
            }
            let leads = now.state == ServerState::Leader;
            // A leader that transfers its leadership serves nothing. If nobody takes over, openraft's own timer ends that by an election.
            if has_deadline != (leads && self.prober.integrity.may_vote()) {
                has_deadline = !has_deadline;
                raft.runtime_config().elect(has_deadline);
            }
            let has_others = now.membership_config.membership().nodes().count() > 1;
            tokio::select! {
                biased;
                changed = role.changed() => changed.ok()?,
                _ = beats.tick(), if leads && has_others => if !self.is_in_minority() {
                    raft.trigger().heartbeat().await.ok()?;
                },
                () = sleep_until(self.deadline(jitter)), if !leads => {
                    // Raft's core may be writing a vote, after which the wait begins again.
                    if self.deadline(jitter) <= Instant::now() && self.stand(now.vote, jitter).await? {
                        jitter = rand::random();
                    }
                }
            }
        }
    }

    /// Returns whether this leader cannot reach a majority. Its heartbeats would then keep the members that it does reach from electing
    /// another leader.
    fn is_in_minority(&self) -> bool {
        if self.quorum_silence() < 2 * self.prober.peers.election_timeout() {
            return false;
        }
        let (voters, members) = (Vec::from_iter(self.prober.raft.voter_ids()), self.prober.health().members);
        let reached = members.iter().filter(|member| member.responds && voters.contains(&member.id));
        2 * reached.count() <= voters.len()
    }

    /// Returns when this member last heard from its leader, and the election timeout for that leader.
    fn leader_contact(&self) -> Option<(Instant, Duration)> {
        let leader = self.prober.raft.server_metrics().borrow_watched().current_leader?;
        let heard = *self.heard.borrow();
        (heard != self.started).then(|| (heard, self.prober.peers.link(leader).election_timeout()))
    }

    /// Returns the time of the next election attempt. The first attempt comes 0.7 to 1.0 election timeouts after the last contact with the
    /// leader, and each further one 0.2 to 0.5 timeouts after the previous attempt. `jitter`, between 0 and 1, picks the point within these
    /// ranges.
    fn deadline(&self, jitter: f64) -> Instant {
        let (peers, times) = (&self.prober.peers, *self.times.lock());
        let wait = |timeout: Duration| timeout.mul_f64(0.2 + 0.3 * jitter);
        let to_win = ROUND_TRIPS_TO_WIN * peers.round_trip();
        let attempt = times.vote_changed.max(times.stood.unwrap_or(self.started));
        let earliest = (attempt + wait(peers.election_timeout())).max(times.supported_other) + to_win;
        match self.leader_contact() {
            Some((heard, timeout)) => earliest.max(heard + timeout / 2 + wait(timeout)),
            None => earliest,
        }
    }

    /// Starts a pre-vote, unless a leader has been heard from meanwhile. Returns whether the election timeout has passed, or `None` once
    /// Raft has stopped.
    async fn stand(&self, vote: Vote, jitter: f64) -> Option<bool> {
        let raft = &self.prober.raft;
        let (current, last) = self.vote_and_last().await.ok()?;
        if self.deadline(jitter) > Instant::now() {
            return Some(false);
        }
        self.times.lock().stood = Some(Instant::now());
        let defers =
            self.started.elapsed() < DEFERS_TO_NEWER && last.map_or(0, |id| id.index) < self.prober.highest_commit();
        if current.leader_id == vote.leader_id && self.may_stand() && !defers {
            if current.committed {
                // A transfer to nobody ends openraft's own lease, during which it starts no pre-vote.
                let _ = raft.handle_transfer_leader(TransferLeaderRequest::new(current, 0, None)).await.ok()?;
            }
            raft.trigger().elect(true).await.ok()?;
        }
        Some(true)
    }

    pub fn may_stand(&self) -> bool {
        let own = &self.prober.integrity;
        own.may_vote() && own.may_lead(own.log.last()) && !awaits_move(&self.prober)
    }

    /// Returns whether the leader's lease holds: the leader, which may be this member, was in contact within half an election timeout.
    fn lease_holds(&self) -> bool {
        let raft = &self.prober.raft;
        if raft.server_metrics().borrow_watched().state != ServerState::Leader {
            return self.leader_contact().is_some_and(|(heard, timeout)| heard.elapsed() < timeout / 2);
        }
        self.quorum_silence() < self.prober.peers.election_timeout() / 2 + self.prober.peers.round_trip()
    }

    /// Returns, on the leader, the time since it sent the last message that a majority has acknowledged.
    fn quorum_silence(&self) -> Duration {
        let acked = self.prober.raft.data_metrics().borrow_watched().last_quorum_acked;
        acked.map_or_else(|| self.times.lock().vote_changed.elapsed(), |acked| acked.elapsed())
    }

    async fn vote_and_last(&self) -> Result<(Vote, Option<LogId>), Error> {
        let state = self.prober.raft.with_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied()));
        state.await.map_err(|_| Error::Stopped)
    }

    pub async fn pre_vote(&self, request: &VoteRequest) -> Result<VoteResponse, Error> {
        let (vote, last) = self.vote_and_last().await?;
        let peers = &self.prober.peers;
        // Of two distant members whose pre-votes cross, one yields. Otherwise they would split the votes.
        let crosses = self.times.lock().stood.is_some_and(|stood| stood.elapsed() < peers.round_trip());
        let yields = !crosses || (request.last_log_id, request.vote.leader_id.voted_for) > (last, peers.me.member);
        // Nobody verifies a leader, so a candidate whose log went back must not become one.
        let had = self.prober.durable(request.vote.leader_id.voted_for).index;
        let is_whole = request.last_log_id.map_or(0, |id| id.index) >= had;
        let could_win = is_whole && request.last_log_id >= last && request.vote >= vote;
        let granted = could_win && yields && !self.lease_holds() && self.candidacy.support(request);
        if granted {
            self.times.lock().supported_other = Instant::now();
        }
        Ok(VoteResponse::new(vote, last, granted))
    }

    pub async fn vote(&self, request: VoteRequest) -> Result<VoteResponse, Error> {
        let (vote, last) = self.vote_and_last().await?;
        if !request.leadership_transfer && self.lease_holds() {
            return Ok(VoteResponse::new(vote, last, false));
        }
        let request = openraft::raft::VoteRequest {
            vote: request.vote,
            last_log_id: request.last_log_id,
            // With this, openraft disregards its own lease of the current leader, and nothing else.
            leadership_transfer_from: Some(vote),
        };
        let response = self.prober.raft.vote(request).await.map_err(|_| Error::Stopped)?;
        if response.vote_granted {
            self.candidacy.begin();
        }
        Ok(VoteResponse::new(response.vote, response.last_log_id, response.vote_granted))
    }
}
