//! Handles the calls of other members: openraft's calls, and the requests that only the leader can serve.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::election::Election;
use super::failover::Failover;
use super::hash_check::HashCheck;
use super::membership::Change;
use super::messages::{TransferRequest, TransferResponse, VoteRequest, VoteResponse};
use super::prober::Prober;
use super::query::{Query, json};
use super::reconfigure::Reconfigure;
use super::relocation::check_move;
use super::state_machine::{Applied, StateMachine};
use super::submit::{Verdict, submit_here};
use super::transfer::Incoming;
use super::types::{MemberInfo, TypeConfig};
use crate::command::Origin;
use crate::disk::Disk;
use crate::mvcc::auth::AUTH_FORMAT;
use crate::mvcc::hash;
use crate::peer::{
    Appended, Kind, Peers, Reply, Service, decode_append, decode_proposal, encode_append_response, has_entries,
};
use crate::raise::raise;
use crate::repair::Defect;
use crate::store::leader_leases::{LeaderLeases, encode_time_to_live};
use crate::store::read_index::{Pace, ReadIndex, Request};
use crate::threads::spawn_blocking;
use crate::{Error, HashKvResponse, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A request about an etcd lease, which a member forwards to the leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct AboutLease {
    pub id: i64,
    pub keys: bool,
    #[serde(default)]
    pub pace: Pace,
}

/// The information about the cluster that is sent to a process that wants to join.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterInfo {
    pub cluster: u64,
    pub members: Vec<(u64, MemberInfo)>,
    pub removed: Vec<u64>,
    /// A member of version 0.6 adds the first user or role only if all others respond with at least [`AUTH_FORMAT`] here.
    #[serde(default)]
    pub format: u32,
    /// The index of the log entry that gave these members. Only version 0.7 reads it, to tell whether its full disk must stop writes.
    #[serde(default)]
    pub membership_index: Option<u64>,
}

pub struct PeerService {
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub reads: ReadIndex,
    pub leases: Arc<LeaderLeases>,
    pub reconfigure: Arc<Reconfigure>,
    pub accepted: Accepted,
    pub election: Arc<Election>,
    pub prober: Arc<Prober>,
    pub hash_check: Arc<HashCheck>,
    pub failover: Arc<Failover>,
    pub incoming: Incoming,
    pub disk: Arc<Disk>,
    /// The time at which this member last received a message from a leader.
    pub heard: watch::Sender<Instant>,
}

#[async_trait]
impl Service for PeerService {
    async fn call(&self, from: u64, kind: Kind, body: Bytes) -> Reply {
        let integrity = &self.prober.integrity;
        if integrity.is_ending() {
            return Err(Error::Corrupt);
        }
        if let Some(query) = Query::parse(from, kind, &body) {
            // A learner asks for no votes, and its connections outlast its removal.
            if self.peers.is_removed(from) {
                return Err(Error::MemberRemoved);
            }
            return self.query(from, query).await;
        }
        match kind {
            Kind::Append => self.append(body).await,
            Kind::Vote | Kind::PreVote if self.peers.is_removed(from) => Err(Error::MemberRemoved),
            Kind::Vote | Kind::PreVote | Kind::TransferLeader if !integrity.may_vote() => Err(Error::Unhealthy),
            Kind::Vote => json(&self.election.vote(self.candidate(&body)?).await?),
            Kind::PreVote => json(&self.pre_vote(self.candidate(&body)?).await?),
            Kind::TransferLeader => {
                let request: TransferRequest = parse(&body)?;
                let response = self.raft.handle_transfer_leader(request.into()).await;
                let response: TransferResponse = response.map_err(|_| Error::Stopped)?.map_err(Into::into);
                json(&response)
            }
            Kind::Propose => self.propose(body).await,
            Kind::ReadIndex => self.read_index(from, &body).await,
            Kind::KeepAlive => {
                let lease: AboutLease = parse(&body)?;
                json(&self.leases.keep_alive(lease.id, lease.pace).await?.ttl)
            }
            Kind::TimeToLive => {
                let lease: AboutLease = parse(&body)?;
                let response = self.leases.time_to_live(lease.id, lease.keys).await?;
                Ok(encode_time_to_live(&response))
            }
            Kind::ChangeMembers => {
                let change: Change = parse(&body)?;
                check_move(&self.prober, &change).await?;
                json(&self.reconfigure.change(&self.raft, &change).await?)
            }
            Kind::HashKv => {
                let revision = body.as_ref().try_into().map(i64::from_le_bytes);
                let revision = revision.map_err(malformed)?;
                json(&hash_kv(self.leases.view.load_full(), revision).await?)
            }
            Kind::Members => {
                if let (1.., Ok(notice)) = (from, parse(&body)) {
                    self.disk.note(from, notice);
                }
                json(&self.introduce())
            }
            Kind::SnapshotBegin | Kind::SnapshotChunk | Kind::SnapshotEnd => self.receive_snapshot(kind, body).await,
            _ => Err(Error::Storage(format!("{kind:?} is not a call"))),
        }
    }

    /// Holds back entries while many wait to be applied, because openraft reads all of those into memory. Heartbeats have another connection.
    fn holds_back(&self, kind: Kind, body: &Bytes) -> bool {
        let applied = || self.raft.data_metrics().borrow_watched().last_applied.map_or(0, |id| id.index);
        kind == Kind::Append
            && self.prober.integrity.log.is_far_ahead_of(applied())
            && has_entries(body.clone()).unwrap_or(false)
            // Such a member rejects them.
            && !self.disk.is_stuck()
    }

    fn is_routine(&self, kind: Kind, response: &[u8]) -> bool {
        match kind {
            Kind::Append => response == encode_append_response(&Appended::Success),
            Kind::Propose => json(&Verdict::Accepted).is_ok_and(|accepted| response == accepted),
            _ => false,
        }
    }

    fn closed(&self, from: u64) {
        self.failover.connection_closed(from);
    }
}

/// Rejects a call for lack of disk space. It pauses first, because the caller retries at once.
async fn no_space(pause: Duration) -> Reply {
    tokio::time::sleep(pause).await;
    Err(Error::NoSpace)
}

impl PeerService {
    async fn query(&self, from: u64, query: Query) -> Reply {
        let integrity = &self.prober.integrity;
        match query {
            Query::Report => json(&self.prober.report(from)),
            Query::Log => json(&integrity.summary(&self.raft)),
            Query::Hash { index, revision } => json(&self.hash_check.respond(index, revision).await?),
            Query::Stop { cause } => {
                integrity.end_for_repair(Defect::Wrong, &cause);
                json(&())
            }
            Query::Repair(_) => json(&false),
            Query::CatchUp { cause, committed } => {
                integrity.note_reversion(cause, committed).await;
                json(&())
            }
        }
    }

    /// Parses a vote request, and rejects it if the candidate lacks an entry that is known to be committed.
    fn candidate(&self, body: &[u8]) -> Result<VoteRequest, Error> {
        let request: VoteRequest = parse(body)?;
        if self.prober.integrity.may_lead(request.last_log_id) { Ok(request) } else { Err(Error::Unhealthy) }
    }

    async fn receive_snapshot(&self, kind: Kind, body: Bytes) -> Reply {
        let pause = limits::DISK_LOOK_INTERVAL;
        match kind {
            Kind::SnapshotBegin => {
                // First, because it frees the space of an abandoned transfer.
                let begun = self.incoming.begin(body).await?;
                if self.disk.require_space(self.incoming.bytes_to_come().await) {
                    Ok(begun)
                } else {
                    no_space(pause).await
                }
            }
            // A failure to open the new state would end the member.
            _ if self.disk.status().is_low => {
                self.disk.require_space(self.incoming.bytes_to_come().await);
                no_space(pause).await
            }
            Kind::SnapshotChunk => self.incoming.chunk(body).await,
            _ if !self.disk.require_space(self.incoming.bytes_to_come().await) => no_space(pause).await,
            _ => self.incoming.end(&self.raft, body).await,
        }
    }

    async fn read_index(&self, from: u64, body: &[u8]) -> Reply {
        let request = Request::decode(body);
        let index = self.reads.at(request.pace).index().await?;
        // A caller in another term has not been verified by this leader. A survey names no term, and reads nothing.
        if request.term.is_some_and(|term| term != self.raft.metrics().borrow_watched().current_term) {
            return Err(Error::LeaderChanged);
        }
        // A reader waits there until the member knows that this is committed.
        raise(&self.peers.link(from).asked, index);
        json(&index)
    }

    async fn append(&self, body: Bytes) -> Reply {
        let request = decode_append(body).map_err(malformed)?;
        // One that was deposed is not the leader that is heard of.
        if request.vote >= self.raft.server_metrics().borrow_watched().vote {
            self.heard.send_replace(Instant::now());
        }
        // Entries would pile up in memory. The leader sends them again.
        if self.disk.is_stuck() {
            return no_space(limits::HEARTBEAT).await;
        }
        // A stalled member purges nothing, so its log would use up the reserve.
        if !request.entries.is_empty() && self.prober.integrity.is_stalled() && self.disk.status().is_low {
            return no_space(limits::HEARTBEAT).await;
        }
        tokio::select! {
            biased;
            response = self.raft.append_entries(request) => {
                response.map(|response| encode_append_response(&response.into())).map_err(|_| Error::Stopped)
            }
            // The leader purges no entry for which it awaits a response.
            () = self.prober.found_disk_stuck.notified() => Err(Error::NoSpace),
        }
    }

    async fn pre_vote(&self, request: VoteRequest) -> Result<VoteResponse, Error> {
        if let Some(response) = self.failover.pre_vote(&request).await {
            return Ok(response);
        }
        self.election.pre_vote(&request).await
    }

    async fn propose(&self, body: Bytes) -> Reply {
        let (term, proposal) = decode_proposal(body).map_err(malformed)?;
        let origin = proposal.batch().origin;
        let verdict = if self.accepted.note(term, origin) {
            submit_here(&self.raft, term, proposal).await
        } else {
            // It came before, over a connection that broke.
            Verdict::Unknown
        };
        if verdict == Verdict::Refused {
            self.accepted.forget(origin);
        }
        json(&verdict)
    }

    fn introduce(&self) -> ClusterInfo {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership().nodes();
        ClusterInfo {
            cluster: self.peers.me.cluster,
            members: members.map(|(id, info)| (*id, info.clone())).collect(),
            removed: self.peers.roster().removed.into_iter().collect(),
            format: AUTH_FORMAT,
            membership_index: metrics.membership_config.log_id().map(|id| id.index),
        }
    }
}

/// The batches from other members that this leader has accepted, so that a retransmitted batch does not enter the log twice.
#[derive(Default)]
pub struct Accepted(Mutex<HashMap<(u64, u64), Sequences>>);

#[derive(Default)]
struct Sequences {
    term: u64,
    recent: VecDeque<u64>,
}

impl Accepted {
    /// Detects duplicate proposals on the leader. It records that the batch identified by `origin` was received in `term`. Returns false if
    /// the batch was already accepted in this term, or if a batch from the same sender was accepted in a later term.
    fn note(&self, term: u64, origin: Origin) -> bool {
        let mut accepted = self.0.lock();
        // Raft refuses the batches of earlier terms. Two runs of a member can send at once, until one finds that it is a copy.
        accepted.retain(|_, known| known.term >= term);
        let known = accepted.entry((origin.member, origin.boot)).or_default();
        if known.term < term {
            *known = Sequences { term, ..Default::default() };
        }
        if known.term > term || known.recent.contains(&origin.sequence) {
            return false;
        }
        if known.recent.len() == limits::PROPOSALS_REMEMBERED {
            known.recent.pop_front();
        }
        known.recent.push_back(origin.sequence);
        true
    }

    fn forget(&self, origin: Origin) {
        if let Some(known) = self.0.lock().get_mut(&(origin.member, origin.boot)) {
            known.recent.retain(|sequence| *sequence != origin.sequence);
        }
    }
}

/// Computes the hash of the keys and their history in `view` at `revision`. A `revision` of 0 means the newest revision.
pub async fn hash_kv(view: Arc<Applied>, revision: i64) -> Result<HashKvResponse, Error> {
    let hash = spawn_blocking(move || hash::hash_kv(&view.snapshot, view.horizon, revision)).await;
    Ok(hash.map_err(|_| Error::Stopped)??)
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(malformed)
}

fn malformed(error: impl std::fmt::Display) -> Error {
    Error::Storage(format!("malformed call: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_accepts_a_batch_of_proposals_from_another_member_only_once_per_term() {
        let accepted = Accepted::default();
        let origin = |boot, sequence| Origin { member: 1, boot, sequence };
        assert!(accepted.note(5, origin(1, 1)));
        assert!(!accepted.note(5, origin(1, 1)), "it was taken");
        assert!(accepted.note(5, origin(1, 2)));
        accepted.forget(origin(1, 2));
        assert!(accepted.note(5, origin(1, 2)), "it was refused");
        assert!(accepted.note(6, origin(1, 1)), "what term 5 left is decided");
        assert!(!accepted.note(5, origin(1, 9)), "term 5 is over");
        assert!(accepted.note(6, origin(2, 1)), "another run of the member");
        assert!(!accepted.note(6, origin(1, 1)), "the first run may still send");
    }
}
