//! Snapshots as openraft sees them: this member's own state to send, or another member's state that was received.
//!
//! To send one, take [`StateSnapshot::source`], and send its `id` and then its stream from the offset that the receiver names. To receive
//! one, write the chunks with `snapshot::Receiver` into `DataDir::snapshots`, call `Receiver::finish`, and pass [`StateSnapshot::received`]
//! to `Raft::install_full_snapshot`.

use std::io;
use std::sync::Arc;

use openraft::storage::RaftSnapshotBuilder;
use parking_lot::Mutex;

use super::types::{StoredMembership, TypeConfig, log_id};
use crate::disk::{Disk, FOR_STATE};
use crate::engine::Engine;
use crate::limits;
use crate::snapshot::{Header, Received, Source};

pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, StateSnapshot>;

/// A snapshot of the whole state machine at one Raft log id.
#[derive(Debug)]
pub enum StateSnapshot {
    /// A snapshot of this member's own state. It is a fixed point-in-time view of the database, which is streamed to another member on
    /// request.
    Own(Arc<Source>),
    /// Another member's state: a database that was built from a verified snapshot.
    Received(Received),
    /// A snapshot whose state is durable on this member's disk, but for which no read view of the database is kept open. It therefore has
    /// no data that could be sent to another member.
    Durable,
}

impl StateSnapshot {
    /// Returns the pinned view of this member's state from which the snapshot can be streamed to another member. Returns `None` if the
    /// snapshot holds no such view, as when it was received from another member.
    pub fn source(&self) -> Option<&Arc<Source>> {
        match self {
            StateSnapshot::Own(source) => Some(source),
            _ => None,
        }
    }

    /// Wraps a received snapshot in the form in which openraft installs it.
    pub fn received(received: Received) -> RaftSnapshot {
        RaftSnapshot { meta: meta_of(&received.summary.header), snapshot: StateSnapshot::Received(received) }
    }
}

pub fn meta_of(header: &Header) -> SnapshotMeta {
    SnapshotMeta { last_log_id: Some(log_id(header.term, header.index)), last_membership: header.membership.clone() }
}

/// Tracks which snapshot of the state is durable, and which is being sent.
#[derive(Debug, Default)]
pub struct SnapshotState {
    pub durable: Option<SnapshotMeta>,
    /// The snapshot that is being sent. It is kept until the next checkpoint, so that an interrupted transfer can resume.
    pub sending: Option<Arc<Source>>,
    /// Whether openraft has started. Until then it gets only the durable snapshot, although it has replayed the log: a later one would let
    /// a checkpoint purge entries that no flush includes, and would keep what compactions remove.
    pub has_started: bool,
}

impl SnapshotState {
    /// Returns whether a member that is receiving a snapshot, or is about to resume that, needs the log entries after it. Nothing may be
    /// purged then.
    pub fn holds_log(&self) -> bool {
        self.sending.as_ref().is_some_and(|source| {
            let progressed = *source.progressed.lock();
            if Arc::strong_count(source) > 1 {
                progressed.unwrap_or(source.created).elapsed() < limits::SNAPSHOT_HOLDS_LOG
            } else {
                progressed.is_some_and(|at| at.elapsed() < limits::SNAPSHOT_AWAITS_RESUMPTION)
            }
        })
    }
}

/// The implementation of openraft's snapshot builder. It makes the applied state durable on disk, so that the log entries which that state
/// already includes may be purged.
pub struct SnapshotBuilder {
    pub engine: Arc<Engine>,
    pub disk: Arc<Disk>,
    pub last_log_id: Option<super::LogId>,
    pub last_membership: StoredMembership,
    pub kept: Arc<Mutex<SnapshotState>>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = StateSnapshot;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let (engine, disk) = (self.engine.clone(), self.disk.clone());
        let flushed = crate::threads::spawn_blocking(move || disk.retry_blocking(FOR_STATE, || engine.flush())).await?;
        match flushed {
            Ok(()) => {}
            // A merge has met a bad block. Nothing more has become durable, and the next write to the state fails as well.
            Err(error) if error.damage().is_some() => {
                let meta = self.kept.lock().durable.clone().unwrap_or_default();
                return Ok(RaftSnapshot { meta, snapshot: StateSnapshot::Durable });
            }
            Err(error) => return Err(io::Error::other(error)),
        }
        let meta = SnapshotMeta { last_log_id: self.last_log_id, last_membership: self.last_membership.clone() };
        let mut kept = self.kept.lock();
        // A state that was installed meanwhile is newer.
        if kept.durable.as_ref().map(|meta| meta.last_log_id) < Some(meta.last_log_id) {
            // A transfer may have begun during the flush.
            let (is_held, index) = (kept.holds_log(), meta.last_log_id.map(|id| id.index));
            kept.sending.take_if(|source| !is_held || Some(source.header.index) < index);
            kept.durable = Some(meta.clone());
        }
        Ok(RaftSnapshot { meta, snapshot: StateSnapshot::Durable })
    }
}
