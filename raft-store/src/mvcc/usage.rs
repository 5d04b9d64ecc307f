//! Counts the uncompressed bytes of all stored versions of keys, which are the rows of `rev`.
//!
//! Apply adds such rows while the cleanup removes them, so each has its own counter, which it writes in the same batch. A counter is stored
//! with a copy of its writer's progress. Version 0.5 and older make progress without counting, and the two then differ.

use super::apply::REVISION;
use super::compact::CLEANED;
use super::engine::{EngineError, Family, Read, Step, WriteSet};
use crate::codec::{Reader, put_u64};

/// A number of bytes in a row of `meta`.
pub struct Counter {
    row: &'static [u8],
    /// The row of `meta` that holds the progress of the counter's writer.
    progress: &'static [u8],
}

pub const ADDED: Counter = Counter { row: b"usage-added", progress: REVISION };
pub const REMOVED: Counter = Counter { row: b"usage-removed", progress: CLEANED };

impl Counter {
    /// Returns the counter's value, or `None` if the state has not been counted.
    pub fn load(&self, view: &dyn Read) -> Result<Option<u64>, EngineError> {
        let raw = view.get(Family::Meta, self.row)?;
        raw.map(|raw| Reader::new(raw).u64()).transpose().map_err(EngineError::damaged(Family::Meta))
    }

    /// Sets the counter in `writes`, which must hold the writer's progress already.
    pub fn save(&self, bytes: u64, writes: &mut WriteSet) {
        let progress = writes.family(Family::Meta).get(self.progress).cloned().flatten();
        writes.put(Family::Meta, self.row, encode(bytes, progress.as_deref()));
    }

    /// Returns the row that holds `bytes` at the progress of `view`.
    fn row_at(&self, view: &dyn Read, bytes: u64) -> Result<Vec<u8>, EngineError> {
        Ok(encode(bytes, view.get(Family::Meta, self.progress)?.as_deref()))
    }

    fn is_current(&self, view: &dyn Read) -> Result<bool, EngineError> {
        let expected = self.row_at(view, self.load(view)?.unwrap_or(0))?;
        Ok(view.get(Family::Meta, self.row)?.is_some_and(|row| row == expected))
    }
}

fn encode(bytes: u64, progress: Option<&[u8]>) -> Vec<u8> {
    let mut out = Vec::with_capacity(16);
    put_u64(&mut out, bytes);
    out.extend_from_slice(progress.unwrap_or_default());
    out
}

/// Returns the bytes that one row of `rev` counts.
pub fn of_row(key: &[u8], row: &[u8]) -> u64 {
    (key.len() + row.len()) as u64
}

/// Returns the bytes that a batch adds.
pub fn added_by(writes: &WriteSet) -> u64 {
    writes.family(Family::Rev).iter().filter_map(|(key, row)| Some(of_row(key, row.as_ref()?))).sum()
}

/// Returns the bytes in use, or `None` if the state has not been counted.
pub fn load(view: &dyn Read) -> Result<Option<u64>, EngineError> {
    let counters = REMOVED.load(view)?.zip(ADDED.load(view)?);
    Ok(counters.map(|(removed, added)| added.saturating_sub(removed)))
}

/// Returns whether the counters cover every change of the state.
pub fn is_current(view: &dyn Read) -> Result<bool, EngineError> {
    Ok(ADDED.is_current(view)? && REMOVED.is_current(view)?)
}

/// Reads the whole history, sets the counters in `writes`, and returns the bytes in use.
pub fn count(view: &dyn Read, writes: &mut WriteSet) -> Result<u64, EngineError> {
    let mut bytes = 0;
    view.scan(Family::Rev, &[], None, &mut |key, row| {
        bytes += of_row(key, row);
        Ok(Step::Next)
    })?;
    writes.put(Family::Meta, ADDED.row, ADDED.row_at(view, bytes)?);
    writes.put(Family::Meta, REMOVED.row, REMOVED.row_at(view, 0)?);
    Ok(bytes)
}

/// Removes the counters, so that the next start counts again.
pub fn clear(writes: &mut WriteSet) {
    writes.delete(Family::Meta, ADDED.row);
    writes.delete(Family::Meta, REMOVED.row);
}
