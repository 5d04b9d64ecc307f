//! The queries that members send each other about their health and their data.
//!
//! A query is sent as the body of a `Members` call. A field that a later version adds must be optional, because a member whose response does
//! not parse gets no replication.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::types::{LogId, Vote};
use crate::Repair;
use crate::log::EntryMark;
use crate::peer::{Connection, Kind, PeerError, Reply};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Requests the member's status as a [`Report`], which includes its commit and applied indexes and the state of its disk.
    Report,
    /// Requests a [`LogSummary`].
    Log,
    /// Requests the hash of another member's key-value state at `revision`. `index` is the Raft log entry after which the calling member's
    /// own state was at that revision.
    Hash {
        index: u64,
        revision: i64,
    },
    /// Tells the member to stop, because the leader has found that the member's data is incorrect.
    Stop {
        cause: String,
    },
    Repair(RepairOrder),
    /// Tells the member that it has lost entries that it had acknowledged, and that the leader is sending them again.
    CatchUp {
        cause: String,
        /// The leader's newest committed entry.
        committed: Option<LogId>,
    },
}

/// The leader's permission to begin a repair, sent to a member that has damaged data and is waiting to be repaired. The leader sends it
/// only right after a majority that excludes that member has confirmed its leadership.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RepairOrder {
    pub vote: Vote,
    /// The id of the leader's last log entry, which the repaired member must reach before its repair is complete. It covers every entry
    /// that the member had acknowledged and that is still valid.
    pub goal: Option<LogId>,
    /// Whether the data that the repair will replace holds a log entry that contradicts the leader's log.
    #[serde(default)]
    pub diverged: bool,
}

/// A member's response to a probe. Building it needs neither disk access nor the Raft core task.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The id of the responding process, chosen at random at each start.
    pub process: u64,
    /// The peer URLs that the responding process is configured with.
    pub peer_urls: Vec<String>,
    pub committed: u64,
    /// The index of the member's last entry if it leads and hears from a majority, and 0 otherwise.
    #[serde(default)]
    pub proposed: u64,
    pub applied: u64,
    pub durable: Durable,
    pub disk_hung: Option<Duration>,
    pub hash_mismatch: bool,
    /// Whether the member runs with a state that it cannot read completely.
    #[serde(default)]
    pub damaged: bool,
    /// Whether the damage keeps the member from applying its log.
    #[serde(default)]
    pub stalled: bool,
    #[serde(default)]
    pub missing_bytes: u64,
    #[serde(default)]
    pub copy_shortage_bytes: u64,
    /// The newest data directory format that the responding program can read.
    #[serde(default)]
    pub format: u32,
    pub repairs: Vec<Repair>,
    /// The log id of the committed membership, and the peer URLs that this membership lists for the member that sent the probe.
    pub caller_urls: Option<(LogId, Vec<String>)>,
    /// The members that did not respond to this member's last probe. Version 0.6 does not report them.
    #[serde(default)]
    pub unreachable: Option<BTreeSet<u64>>,
    /// Whether the member, when it leads, decides whether full disks stop writes. Version 0.7 leaves that to the members with those disks.
    #[serde(default)]
    pub decides_on_disks: bool,
}

/// A log index that a member has reported as durable on its disk. Its log must not end before this index, unless a repair has replaced its
/// data since.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Durable {
    pub repair_number: u64,
    pub index: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    #[default]
    Normal,
    AwaitsRepair,
    Repairing,
}

/// A summary of a member's log, which a leader verifies before it replicates anything to that member's process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogSummary {
    pub condition: Condition,
    pub vote: Option<Vote>,
    pub committed: Option<EntryMark>,
    pub last: Option<EntryMark>,
    pub repair_number: u64,
    /// Whether the member's configuration allows it to change its own peer URLs.
    pub may_move: bool,
}

impl LogSummary {
    pub fn term(&self) -> u64 {
        self.vote.map_or(0, |vote| vote.leader_id.term)
    }
}

impl Query {
    /// Parses a call as a query. Returns `None` if the call is not a query, or does not come from a member.
    pub fn parse(from: u64, kind: Kind, body: &[u8]) -> Option<Self> {
        (from != 0 && kind == Kind::Members).then(|| serde_json::from_slice(body).ok())?
    }

    /// Sends the query and returns the response.
    pub async fn ask<T: DeserializeOwned>(&self, connection: &Connection, timeout: Duration) -> Result<T, PeerError> {
        self.ask_padded(0, connection, timeout).await
    }

    /// Like [`Self::ask`], but fills the query up to `bytes` with blanks, which every version ignores.
    pub async fn ask_padded<T: DeserializeOwned>(
        &self,
        bytes: usize,
        connection: &Connection,
        timeout: Duration,
    ) -> Result<T, PeerError> {
        let mut body = Vec::from(json(self).map_err(PeerError::Failed)?);
        body.resize(body.len().max(bytes), b' ');
        let call = connection.start(Kind::Members, body.into())?;
        let response = tokio::time::timeout(timeout, call).await.map_err(|_| PeerError::Timeout)??;
        serde_json::from_slice(&response).map_err(|error| {
            if !connection.is_incompatible.swap(true, Ordering::Relaxed) {
                tracing::error!(%error, "a member's response does not parse: check its version");
            }
            PeerError::Incompatible
        })
    }
}

pub fn json(message: &impl Serialize) -> Reply {
    Ok(serde_json::to_vec(message).expect("a message is JSON").into())
}
