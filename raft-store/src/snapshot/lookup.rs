//! Finds the current value of one key in a snapshot while it arrives. The current values come first and in order, so the rest of the
//! snapshot need not be fetched.

use std::collections::VecDeque;
use std::path::Path;

use bytes::Bytes;

use super::SnapshotError;
use super::file::Reader;
use crate::mvcc::engine::Family;
use crate::mvcc::record::Current;

/// A search for one key in the first bytes of a snapshot.
pub struct SnapshotLookup {
    reader: Reader<VecDeque<u8>>,
    key: Bytes,
    value: Option<Bytes>,
}

impl SnapshotLookup {
    /// Begins a search for `key`. Errors name `path`.
    pub fn new(path: &Path, key: Bytes) -> Self {
        Self { reader: Reader::new(path, VecDeque::new(), 0), key, value: None }
    }

    /// Adds the next bytes of the snapshot. Returns whether they have passed the place of the key.
    pub fn push(&mut self, chunk: &[u8]) -> Result<bool, SnapshotError> {
        let mut has_passed = false;
        self.reader.push(chunk, &mut |family, rows| {
            for (key, row) in rows {
                has_passed |= family != Family::Current || key >= self.key;
                if family == Family::Current && key == self.key {
                    self.value = Current::decode(row).ok().map(|current| current.value);
                }
            }
            Ok(())
        })?;
        Ok(has_passed)
    }

    /// Returns the id of the snapshot's cluster and its revision, once its header has arrived.
    pub fn cluster_and_revision(&self) -> Option<(u64, i64)> {
        self.reader.header().map(|header| (header.cluster_id, header.revision))
    }

    /// Returns the key's value, once it has arrived.
    pub fn value(&self) -> Option<&Bytes> {
        self.value.as_ref()
    }
}
