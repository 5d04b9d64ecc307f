//! The log ids on both sides of the latest changes of term, kept in the state. They outlast a purge of the log, so a leader can still
//! tell whether a member that returns late holds another history (ADR 0095).

use super::types::{LogId, log_id};
use crate::codec::{Reader, put_u64};
use crate::mvcc::engine::{EngineError, Family, Read, WriteSet};

const ROW: &[u8] = b"raft-term-changes";
/// The number of log ids that are kept, two for each change of term.
const IDS_KEPT: usize = 512;

/// The log ids on both sides of the latest changes of term, oldest first. Changes that version 0.4 applied are missing.
#[derive(Debug, Default)]
pub struct TermChanges(pub Vec<LogId>);

impl TermChanges {
    pub fn load(view: &dyn Read) -> Result<Self, EngineError> {
        let Some(raw) = view.get(Family::Meta, ROW)? else {
            return Ok(Self::default());
        };
        let (mut reader, mut ids) = (Reader::new(raw), Vec::new());
        let damaged = || EngineError::damaged(Family::Meta);
        while !reader.is_empty() {
            let term = reader.u64().map_err(damaged())?;
            ids.push(log_id(term, reader.u64().map_err(damaged())?));
        }
        Ok(Self(ids))
    }

    /// Records `entry` and the entry before it, if their terms differ.
    pub fn note(&mut self, previous: Option<LogId>, entry: LogId, writes: &mut WriteSet) {
        let Some(previous) = previous.filter(|id| id.leader_id.term != entry.leader_id.term) else {
            return;
        };
        self.0.extend([previous, entry]);
        self.0.drain(..self.0.len().saturating_sub(IDS_KEPT));
        let mut raw = Vec::with_capacity(16 * self.0.len());
        for id in &self.0 {
            put_u64(&mut raw, id.leader_id.term);
            put_u64(&mut raw, id.index);
        }
        writes.put(Family::Meta, ROW, raw);
    }
}
