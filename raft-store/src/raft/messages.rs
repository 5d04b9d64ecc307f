//! The JSON messages of elections and of leadership transfers. They are types of this crate, so that an upgrade of openraft cannot change
//! what members of different versions send each other. A test pins their bytes, and those of the votes, log ids and memberships in them.

use openraft::raft::{TransferLeaderError, TransferLeaderRequest};
use serde::{Deserialize, Serialize};

use super::types::{LogId, TypeConfig, Vote};

/// A request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VoteRequest {
    pub vote: Vote,
    pub last_log_id: Option<LogId>,
    /// Whether the leader has ended or has asked for this election, so that voters disregard its lease.
    #[serde(default)]
    pub leadership_transfer: bool,
}

impl From<openraft::raft::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(request: openraft::raft::VoteRequest<TypeConfig>) -> Self {
        let openraft::raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VoteResponse {
    pub vote: Vote,
    pub vote_granted: bool,
    pub last_log_id: Option<LogId>,
}

impl VoteResponse {
    pub fn new(vote: Vote, last_log_id: Option<LogId>, vote_granted: bool) -> Self {
        Self { vote, vote_granted, last_log_id }
    }
}

/// The leader's request that the voter `to_node_id` take over, once its log has reached `last_log_id`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TransferRequest {
    pub from_leader: Vote,
    pub to_node_id: u64,
    pub last_log_id: Option<LogId>,
}

impl From<TransferLeaderRequest<TypeConfig>> for TransferRequest {
    fn from(request: TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from_leader: *request.from_leader(),
            to_node_id: *request.to_node_id(),
            last_log_id: request.last_log_id().copied(),
        }
    }
}

impl From<TransferRequest> for TransferLeaderRequest<TypeConfig> {
    fn from(request: TransferRequest) -> Self {
        Self::new(request.from_leader, request.to_node_id, request.last_log_id)
    }
}

pub type TransferResponse = Result<(), TransferError>;

/// The reason why a voter does not take over the leadership.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum TransferError {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

impl From<TransferLeaderError<TypeConfig>> for TransferError {
    fn from(error: TransferLeaderError<TypeConfig>) -> Self {
        match error {
            TransferLeaderError::VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            TransferLeaderError::LogNotFlushed { expected, actual } => Self::LogNotFlushed { expected, actual },
        }
    }
}

impl From<TransferError> for TransferLeaderError<TypeConfig> {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            TransferError::LogNotFlushed { expected, actual } => Self::LogNotFlushed { expected, actual },
        }
    }
}

/// The response to the end of a snapshot: the member's vote after it has installed or rejected the snapshot.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SnapshotResponse {
    pub vote: Vote,
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::raft::{MemberInfo, Membership, StoredMembership, log_id};

    const VOTE: &str = r#"{"leader_id":{"term":5,"voted_for":6},"committed":true}"#;
    const LOG_ID: &str = r#"{"leader_id":4,"index":9}"#;

    fn check<T: Serialize + DeserializeOwned>(message: &T, expected: &str) {
        let expected = expected.replace("VOTE", VOTE).replace("LOG_ID", LOG_ID);
        assert_eq!(serde_json::to_string(message).unwrap(), expected);
        let decoded: T = serde_json::from_str(&expected).unwrap();
        assert_eq!(serde_json::to_string(&decoded).unwrap(), expected);
    }

    #[test]
    fn messages_have_the_bytes_of_version_0_5() {
        let vote = Vote::new_committed(5, 6);
        let last_log_id = Some(log_id(4, 9));
        let request = openraft::raft::VoteRequest { vote, last_log_id, leadership_transfer_from: Some(vote) };
        check(&VoteRequest::from(request), r#"{"vote":VOTE,"last_log_id":LOG_ID,"leadership_transfer":true}"#);
        check(&VoteResponse::new(vote, last_log_id, true), r#"{"vote":VOTE,"vote_granted":true,"last_log_id":LOG_ID}"#);
        let transfer = TransferRequest { from_leader: vote, to_node_id: 7, last_log_id };
        check(&transfer, r#"{"from_leader":VOTE,"to_node_id":7,"last_log_id":LOG_ID}"#);
        check::<TransferResponse>(&Ok(()), r#"{"Ok":null}"#);
        let changed = TransferError::VoteChanged { expected: vote, actual: vote };
        check::<TransferResponse>(&Err(changed), r#"{"Err":{"VoteChanged":{"expected":VOTE,"actual":VOTE}}}"#);
        let behind = TransferError::LogNotFlushed { expected: last_log_id, actual: None };
        check::<TransferResponse>(&Err(behind), r#"{"Err":{"LogNotFlushed":{"expected":LOG_ID,"actual":null}}}"#);
        check(&SnapshotResponse { vote }, r#"{"vote":VOTE}"#);
    }

    #[test]
    fn membership_has_the_bytes_of_version_0_5() {
        let members = Membership::from(std::collections::BTreeMap::from([(6, MemberInfo::default())]));
        let node = r#"{"name":"","peer_urls":[],"client_urls":[],"becomes_voter":false,"incarnation":0}"#;
        let expected = r#"{"log_id":LOG_ID,"membership":{"configs":[[6]],"nodes":{"6":NODE}}}"#;
        check(&StoredMembership::new(Some(log_id(4, 9)), members), &expected.replace("NODE", node));
    }
}
