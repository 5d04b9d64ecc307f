//! Submits a batch of commands to the Raft leader of a given term, and reports whether it was committed, was rejected, or has an unknown
//! outcome.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use serde::{Deserialize, Serialize};

use super::state_machine::StateMachine;
use super::types::{Proposal, TypeConfig};
use crate::peer::{Kind, Lane, Peers, encode_proposal};

type Raft = openraft::Raft<TypeConfig, StateMachine>;
type LeaderId = openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>;

/// The outcome of submitting a batch to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The batch of commands has been committed to the Raft log.
    Accepted,
    /// The batch was rejected: it was not appended to any member's log, and never will be.
    Refused,
    /// The outcome is unknown, because the batch may be in some member's log. If an entry of a later term is applied before the batch is,
    /// the batch is certainly lost.
    Unknown,
}

/// Submits a proposal to the local Raft node, provided that this member is the leader in `term`. If the member is the leader but has not
/// heard from a majority recently, the call waits until that changes.
pub async fn submit_here(raft: &Raft, term: u64, proposal: Proposal) -> Verdict {
    let mut progress = raft.data_metrics();
    loop {
        let (responder, outcome) = ProgressResponder::complete_only();
        progress.borrow_and_update();
        let request = raft.write(proposal.clone()).responder(responder).with_leader(LeaderId::new(term));
        if request.await.is_err() {
            return Verdict::Unknown;
        }
        match outcome.await {
            Ok(Ok(_)) => return Verdict::Accepted,
            Ok(Err(ClientWriteError::ForwardToLeader(to))) if to.reason == ForwardReason::LeaseExpired => {
                // Each acknowledgement of a member changes the metrics.
                if progress.changed().await.is_err() {
                    return Verdict::Refused;
                }
            }
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => return Verdict::Refused,
            Ok(Err(_)) | Err(_) => return Verdict::Unknown,
        }
    }
}

/// Submits a proposal to a remote leader. The leader need not report a success, which this member sees when it applies the entry. So the
/// call may never return.
pub async fn submit_there(peers: &Arc<Peers>, leader: u64, term: u64, proposal: &Proposal) -> Verdict {
    let call = async {
        let connection = peers.link(leader).connection(Lane::Entries).await?;
        connection.start_quietly(Kind::Propose, encode_proposal(term, proposal))?.await
    };
    match call.await {
        Ok(response) => serde_json::from_slice(&response).unwrap_or(Verdict::Unknown),
        Err(error) if error.is_unsent() => Verdict::Refused,
        Err(_) => Verdict::Unknown,
    }
}
