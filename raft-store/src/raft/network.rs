//! Implements openraft's network interface, by sending its calls to the other members over the peer connections.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::appends::Appends;
use super::candidacy::{Candidacy, reported_vote};
use super::messages::{self, TransferRequest, TransferResponse};
use super::snapshot::{RaftSnapshot, StateSnapshot};
use super::transfer;
use super::types::{MemberInfo, TypeConfig, Vote};
use super::verifier::Verifier;
use crate::Error;
use crate::peer::{Kind, Lane, Link, PeerError, Peers, Rejection};

type C = TypeConfig;
type Rpc<T> = Result<T, RPCError<C>>;

/// The factory of openraft's network clients, one for each peer.
#[derive(Clone)]
pub struct Network {
    pub peers: Arc<Peers>,
    pub candidacy: Arc<Candidacy>,
    pub verifier: Arc<Verifier>,
}

/// openraft's network client for one other member.
pub struct Peer {
    peers: Arc<Peers>,
    candidacy: Arc<Candidacy>,
    link: Arc<Link>,
    /// Which of the two connections to the other member this client uses for its append requests: the one for log entries, or the one for
    /// heartbeats and other control messages.
    lane: Lane,
    verifier: Arc<Verifier>,
}

impl RaftNetworkFactory<C> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _node: &MemberInfo) -> Peer {
        Peer {
            peers: self.peers.clone(),
            candidacy: self.candidacy.clone(),
            link: self.peers.link(target),
            lane: Lane::Entries,
            verifier: self.verifier.clone(),
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &MemberInfo) -> Peer {
        Peer { lane: Lane::Control, ..self.new_client(target, node).await }
    }
}

/// The ids of the calling member and of the called member.
#[derive(Clone, Copy)]
struct CallerAndTarget {
    from: u64,
    to: u64,
}

impl CallerAndTarget {
    /// Adjusts the `vote` in a peer's response before it is passed to openraft. If the peer reports a vote for this member in a term later
    /// than `term`, the term of the request, it is changed into a vote for the peer. openraft would otherwise treat it as this member's own
    /// candidacy. Any other vote is unchanged.
    fn vote(self, vote: Vote, term: u64) -> Vote {
        reported_vote(vote, self.from, term, self.to)
    }

    fn error(self, error: &PeerError, timeout: Duration) -> RPCError<C> {
        match error {
            PeerError::Timeout => {
                Timeout { action: RPCTypes::AppendEntries, id: self.from, target: self.to, timeout }.into()
            }
            PeerError::Broken | PeerError::Busy | PeerError::Failed(_) => NetworkError::from_string(error).into(),
            _ => Unreachable::from_string(error).into(),
        }
    }
}

impl Peer {
    fn ends(&self) -> CallerAndTarget {
        CallerAndTarget { from: self.peers.me.member, to: self.link.id }
    }

    async fn ask<Q: Serialize, A: DeserializeOwned>(&self, kind: Kind, request: &Q, option: &RPCOption) -> Rpc<A> {
        let body = serde_json::to_vec(request).expect("a request is JSON");
        let timeout = option.hard_ttl();
        let response = self.link.call(kind, body.into(), timeout).await;
        if let Err(PeerError::Failed(Error::MemberRemoved)) = &response {
            self.peers.exclude(Rejection::Removed);
        }
        let response = response.map_err(|error| self.ends().error(&error, timeout))?;
        serde_json::from_slice(&response)
            .map_err(|error| NetworkError::from_string(format!("malformed response: {error}")).into())
    }

    /// Asks for a vote or a pre-vote. `term` is this member's current term.
    async fn ask_for_vote(
        &self,
        kind: Kind,
        request: messages::VoteRequest,
        term: u64,
        option: &RPCOption,
    ) -> Rpc<VoteResponse<C>> {
        let response: messages::VoteResponse = self.ask(kind, &request, option).await?;
        Ok(VoteResponse::new(self.ends().vote(response.vote, term), response.last_log_id, response.vote_granted))
    }
}

impl RaftNetworkV2<C> for Peer {
    type SnapshotData = StateSnapshot;

    async fn append_entries(&mut self, request: AppendEntriesRequest<C>, option: RPCOption) -> Rpc<AppendResult<C>> {
        let mut responses = self.stream_append(stream::iter([request]), option).await?;
        responses.next().await.unwrap_or_else(|| Err(NetworkError::from_string("no response").into()))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<C>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        let (ends, timeout) = (self.ends(), option.hard_ttl());
        async move {
            let responses = Appends::new(self.link.clone(), self.lane, self.verifier.clone(), input).responses();
            let responses = responses.map(move |response| response.map_err(|error| ends.error(&error, timeout)));
            if self.lane == Lane::Control {
                // openraft waits for a heartbeat's response forever, also once it no longer leads, and sends no other meanwhile.
                return Ok(responses.take_until(tokio::time::sleep(timeout)).boxed());
            }
            Ok(responses.boxed())
        }
        .boxed()
    }

    async fn vote(&mut self, request: VoteRequest<C>, option: RPCOption) -> Rpc<VoteResponse<C>> {
        self.candidacy.begin();
        let term = request.vote.leader_id.term;
        self.ask_for_vote(Kind::Vote, request.into(), term, &option).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<C>, option: RPCOption) -> Rpc<VoteResponse<C>> {
        // A pre-vote names the next term.
        let term = request.vote.leader_id.term.saturating_sub(1);
        self.ask_for_vote(Kind::PreVote, request.into(), term, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let Some(source) = snapshot.snapshot.source() else {
            return Err(Unreachable::from_string("the state is not loaded yet").into());
        };
        let response = tokio::select! {
            sent = transfer::send(&self.link, &self.verifier, vote, source) => sent.map_err(|error| {
                let member = format!("{:x}", self.link.id);
                match &error {
                    PeerError::Failed(Error::NoSpace) => tracing::warn!(member, "a peer lacks the disk space for a snapshot"),
                    error => tracing::warn!(member, %error, "failed to send a snapshot to a peer"),
                }
                self.ends().error(&error, option.hard_ttl())
            })?,
            closed = cancel => return Err(closed.into()),
        };
        let theirs = self.ends().vote(response.vote, vote.leader_id.term);
        Ok(SnapshotResponse::new(theirs))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<C>> {
        let request = TransferRequest::from(request);
        let response: TransferResponse = self.ask(Kind::TransferLeader, &request, &option).await?;
        Ok(response.map_err(Into::into))
    }
}
