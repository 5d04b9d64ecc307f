//! The log's in-memory state: where each entry is stored on disk, and a cache of the newest entries.

use std::collections::VecDeque;

use crate::invariant::invariant;
use crate::limits;
use crate::raft::{Entry, LogId, Vote};

/// The position of a Raft log record on disk: its segment file, offset and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub segment: u64,
    pub offset: u32,
    pub len: u32,
    /// The record's uncompressed length. The limits on the size of a read and of the log are measured in uncompressed bytes.
    pub plain_len: u32,
}

/// The in-memory state of the Raft log as its users see it. It includes appended entries as soon as they are queued, before they are
/// written to disk.
#[derive(Debug, Default)]
pub struct State {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    /// The Raft log index of the first entry whose position on disk is recorded in `positions`.
    first: u64,
    /// The positions on disk of the entries that have been written.
    positions: VecDeque<Position>,
    /// The Raft log index of the first entry in the in-memory cache `cached`. Every entry that is not yet written to disk is in that cache.
    cached_from: u64,
    cached: VecDeque<(Entry, u32)>,
    cached_bytes: usize,
}

impl State {
    /// Adds a queued entry of size `bytes` to the end of the in-memory log.
    pub fn append(&mut self, entry: Entry, bytes: usize) {
        if self.cached.is_empty() {
            invariant(self.cached_bytes == 0, "an empty cache counts no bytes");
            self.cached_from = entry.log_id.index;
        }
        self.last = Some(entry.log_id);
        self.cached.push_back((entry, bytes as u32));
        self.cached_bytes += bytes;
    }

    /// Records that the next log entry, which has the index `index`, was written at `position`.
    pub fn written(&mut self, index: u64, position: Position) {
        if self.positions.is_empty() {
            self.first = index;
        }
        self.positions.push_back(position);
    }

    /// Returns the index of the first entry that has not been written to disk.
    fn unwritten(&self) -> u64 {
        self.first + self.positions.len() as u64
    }

    /// Evicts the oldest Raft log entries from the cache while it is too large. Entries that have not been written to disk yet are kept.
    pub fn evict(&mut self) {
        while self.cached_bytes > limits::LOG_CACHE_BYTES && self.cached_from < self.unwritten() {
            let Some((_, bytes)) = self.cached.pop_front() else {
                return;
            };
            self.cached_bytes -= bytes as usize;
            self.cached_from += 1;
        }
    }

    /// Removes the log entries after `last` from memory. Their recorded positions on disk are removed later, when the truncation record is
    /// written.
    pub fn truncate_after(&mut self, last: Option<LogId>) {
        let keep_until = last.map_or(0, |last| last.index + 1);
        while let Some((entry, bytes)) = self.cached.back()
            && entry.log_id.index >= keep_until
        {
            self.cached_bytes -= *bytes as usize;
            self.cached.pop_back();
        }
        self.last = last.or(self.purged);
    }

    pub fn truncate_positions(&mut self, last: Option<LogId>) {
        let keep_until = last.map_or(0, |last| last.index + 1);
        let keep = keep_until.saturating_sub(self.first) as usize;
        self.positions.truncate(keep);
    }

    /// Removes the Raft log entries up to and including `id` from the log's in-memory state.
    pub fn purge(&mut self, id: LogId) {
        self.purged = self.purged.max(Some(id));
        self.last = self.last.max(Some(id));
        while !self.cached.is_empty() && self.cached_from <= id.index {
            if let Some((_, bytes)) = self.cached.pop_front() {
                self.cached_bytes -= bytes as usize;
            }
            self.cached_from += 1;
        }
        while !self.positions.is_empty() && self.first <= id.index {
            self.positions.pop_front();
            self.first += 1;
        }
    }

    pub fn cached(&self, index: u64) -> Option<&Entry> {
        let at = index.checked_sub(self.cached_from)?;
        self.cached.get(at as usize).map(|(entry, _)| entry)
    }

    pub fn position(&self, index: u64) -> Option<Position> {
        let at = index.checked_sub(self.first)?;
        self.positions.get(at as usize).copied()
    }

    /// Returns the index of the last Raft log entry that is stored before the newest `segments` segment files.
    pub fn last_before(&self, segments: u64) -> Option<u64> {
        let newest = self.positions.back()?.segment;
        let kept_from = (newest + 1).checked_sub(segments)?;
        let count = self.positions.partition_point(|position| position.segment < kept_from);
        (self.first + count as u64).checked_sub(1)
    }

    /// Adds up the uncompressed sizes of the log entries from the newest backwards, and returns the index of the entry at which the sum
    /// first exceeds `bytes`. Returns `None` if all entries together fit in `bytes`.
    pub fn last_before_bytes(&self, bytes: u64) -> Option<u64> {
        let mut sum = 0;
        let at = self.positions.iter().rposition(|position| {
            sum += u64::from(position.plain_len);
            sum > bytes
        })?;
        Some(self.first + at as u64)
    }

    /// Shortens a read of the log entries `start..end` to at most `bytes` bytes, but at least one entry. Returns the new exclusive end
    /// index.
    pub fn end_within(&self, start: u64, end: u64, bytes: usize) -> u64 {
        let mut left = bytes;
        for index in start..end {
            let len = match index.checked_sub(self.cached_from) {
                Some(at) if (at as usize) < self.cached.len() => self.cached[at as usize].1,
                _ => self.position(index).map_or(0, |position| position.plain_len),
            };
            if len as usize > left && index > start {
                return index;
            }
            left = left.saturating_sub(len as usize);
        }
        end
    }

    /// The oldest segment that still holds an entry.
    pub fn oldest_segment(&self) -> Option<u64> {
        self.positions.front().map(|position| position.segment)
    }
}
