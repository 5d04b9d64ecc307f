//! Records, in the state, the log ids just before and just after each recent change of term. They outlast a purge of the log, so a leader
//! can still tell whether a member that returns after a long absence has a diverging history (ADR 0095).

use super::types::{LogId, log_id};
use crate::codec::{Reader, put_u64};
use crate::mvcc::engine::{EngineError, Family, Read, WriteSet};

const ROW: &[u8] = b"raft-term-changes";
/// The number of log ids that are kept in the record of recent Raft term changes. Each change of term takes two: the last id before the
/// change and the first id after it.
const IDS_KEPT: usize = 512;

/// For each of the most recent changes of the Raft term, the log ids of the entries just before and just after it, oldest first. Term
/// changes that were applied by Xebec 0.4 are not recorded.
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

    /// Records the log ids `previous` and `entry` in `writes` if their terms differ, which marks a change of term in the log.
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
