//! The interface that the deterministic core requires of a storage engine: ordered byte maps, read through snapshots and written in
//! batches.
//!
//! RocksDB implements it in production, and `MemoryEngine` in tests and simulation. This module must not know revisions.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::codec::DecodeError;
use crate::damage::Damage;
use crate::disk::WriteError;

/// A column family of the store's database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// The column family that maps each key to its newest version.
    Current,
    /// Maps a key and a revision to the version of the key at that revision, with the newest revision sorted first. It holds every
    /// deletion, but only some of the other versions.
    Kv,
    /// The column family that holds the history of the keys. It maps each revision and sub-revision to the change of a key that was made at
    /// that revision.
    Rev,
    /// Holds the leases and the keys that are attached to them.
    Leases,
    /// The column family that holds the store's own metadata, such as alarms, users and roles, and the progress of compaction.
    Meta,
}

impl Family {
    pub const ALL: [Family; 5] = [Family::Current, Family::Kv, Family::Rev, Family::Leases, Family::Meta];

    pub fn name(self) -> &'static str {
        match self {
            Family::Current => "current",
            Family::Kv => "kv",
            Family::Rev => "rev",
            Family::Leases => "leases",
            Family::Meta => "meta",
        }
    }
}

/// An error of the storage engine: it has failed, or holds data that this program did not write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    #[error("{0}")]
    Io(String),
    #[error("{0}")]
    DiskFull(String),
    /// A file is missing, fails its checksum, or is on a bad block.
    #[error("{0}")]
    Unreadable(String),
    #[error("the state database holds a damaged row in {family}: {source}")]
    Damaged { family: &'static str, source: DecodeError },
}

impl From<std::io::Error> for EngineError {
    fn from(error: std::io::Error) -> Self {
        if error.is_disk_full() { Self::DiskFull(error.to_string()) } else { Self::Io(error.to_string()) }
    }
}

impl WriteError for EngineError {
    fn is_disk_full(&self) -> bool {
        matches!(self, Self::DiskFull(_))
    }
}

impl EngineError {
    /// Returns the data corruption that caused this error, or `None` if the stored data is not the cause.
    pub fn damage(&self) -> Option<Damage> {
        match self {
            Self::Io(_) | Self::DiskFull(_) => None,
            Self::Unreadable(_) | Self::Damaged { .. } => Some(Damage::State(self.to_string())),
        }
    }

    pub fn damaged(family: Family) -> impl FnOnce(DecodeError) -> EngineError {
        move |source| EngineError::Damaged { family: family.name(), source }
    }
}

/// A visitor's instruction to a scan, which says how to proceed after a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Next,
    /// Continues like `Next`, but the scan's later rows of [`Family::Current`] may lack their values. That spares the reading of large ones.
    NextHead,
    /// Makes a scan continue at the first row whose key is equal to or greater than the given key.
    Seek(Vec<u8>),
    Stop,
}

pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<Step, EngineError> + 'a;

/// The number of bytes at the start of a row that hold all of it but the key's value.
pub const HEAD_BYTES: usize = 64;

/// A consistent read view of a storage engine.
pub trait Read {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Calls `visit` for the rows of `family` in `[start, end)`, in key order. An `end` of `None` means no upper bound.
    fn scan(&self, family: Family, start: &[u8], end: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError>;

    /// Returns the row of `key` in [`Family::Current`], or only its first [`HEAD_BYTES`] if those are cheaper to get.
    fn head(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.get(Family::Current, key)
    }
}

/// An atomic batch of changes to all column families, which keeps the newest change of each key.
#[derive(Debug, Default)]
pub struct WriteSet {
    families: [BTreeMap<Bytes, Option<Bytes>>; Family::ALL.len()],
}

impl WriteSet {
    pub fn put(&mut self, family: Family, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.families[family as usize].insert(key.into(), Some(value.into()));
    }

    pub fn delete(&mut self, family: Family, key: impl Into<Bytes>) {
        self.families[family as usize].insert(key.into(), None);
    }

    pub fn family(&self, family: Family) -> &BTreeMap<Bytes, Option<Bytes>> {
        &self.families[family as usize]
    }

    pub fn is_empty(&self) -> bool {
        self.families.iter().all(BTreeMap::is_empty)
    }

    pub fn clear(&mut self) {
        self.families.iter_mut().for_each(BTreeMap::clear);
    }
}

/// A read view of the store that shows uncommitted `writes` on top of the state in `base`.
pub struct Overlay<'a> {
    pub base: &'a dyn Read,
    pub writes: &'a mut WriteSet,
}

impl Read for Overlay<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.writes.family(family).get(key) {
            Some(change) => Ok(change.clone()),
            None => self.base.get(family, key),
        }
    }

    fn head(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.writes.family(Family::Current).get(key) {
            Some(change) => Ok(change.clone()),
            None => self.base.head(key),
        }
    }

    fn scan(&self, family: Family, start: &[u8], end: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        let mut from = start.to_vec();
        loop {
            match self.scan_until_seek(family, &from, end, visit)? {
                Some(next) if end.is_none_or(|end| next.as_slice() < end) => from = next,
                _ => return Ok(()),
            }
        }
    }
}

impl Overlay<'_> {
    /// Scans the rows from `start` on, with the overlay's pending writes merged into the rows of the underlying view. If `visit` asks to
    /// seek to another key, the scan stops and returns that key. Otherwise it returns `None`.
    fn scan_until_seek(
        &self,
        family: Family,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Vec<u8>>, EngineError> {
        if end.is_some_and(|end| end <= start) {
            return Ok(None);
        }
        let upper = end.map_or(Bound::Unbounded, Bound::Excluded);
        let mut changes = self.writes.family(family).range::<[u8], _>((Bound::Included(start), upper)).peekable();
        let mut seek = None;
        let mut stopped = false;
        let mut emit = |key: &[u8], value: &[u8]| -> Result<bool, EngineError> {
            match visit(key, value)? {
                Step::Next | Step::NextHead => Ok(true),
                Step::Seek(to) => {
                    seek = Some(to);
                    Ok(false)
                }
                Step::Stop => Ok(false),
            }
        };
        self.base.scan(family, start, end, &mut |key, value| {
            while let Some((changed, change)) = changes.next_if(|(changed, _)| changed.as_ref() < key) {
                if let Some(change) = change
                    && !emit(changed, change)?
                {
                    stopped = true;
                    return Ok(Step::Stop);
                }
            }
            let go_on = match changes.next_if(|(changed, _)| changed.as_ref() == key) {
                Some((_, Some(change))) => emit(key, change)?,
                Some((_, None)) => true,
                None => emit(key, value)?,
            };
            stopped = !go_on;
            Ok(if go_on { Step::Next } else { Step::Stop })
        })?;
        if !stopped {
            for (changed, change) in changes {
                if let Some(change) = change
                    && !emit(changed, change)?
                {
                    break;
                }
            }
        }
        Ok(seek)
    }
}

/// An engine in memory: for tests, models and simulation.
#[cfg(test)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryEngine {
    families: [BTreeMap<Bytes, Bytes>; Family::ALL.len()],
}

#[cfg(test)]
impl MemoryEngine {
    /// Applies a batch of writes, and leaves the batch empty.
    pub fn commit(&mut self, writes: &mut WriteSet) {
        for (rows, changes) in self.families.iter_mut().zip(&mut writes.families) {
            for (key, change) in std::mem::take(changes) {
                match change {
                    Some(value) => rows.insert(key, value),
                    None => rows.remove(&key),
                };
            }
        }
    }

    /// Number of rows of a family.
    pub fn len(&self, family: Family) -> usize {
        self.families[family as usize].len()
    }
}

#[cfg(test)]
impl Read for MemoryEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.families[family as usize].get(key).cloned())
    }

    fn scan(&self, family: Family, start: &[u8], end: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        let mut from = start.to_vec();
        let upper = end.map_or(Bound::Unbounded, Bound::Excluded);
        'seek: while end.is_none_or(|end| from.as_slice() < end) {
            let rows = &self.families[family as usize];
            let mut is_head = false;
            for (key, row) in rows.range::<[u8], _>((Bound::Included(from.as_slice()), upper)) {
                // Every value is left out that may be, so that tests notice a visitor that needs one.
                let head = is_head.then(|| super::record::Current::decode_head(row).expect("a row of current"));
                match visit(key, head.map_or(&row[..], |(_, value_at)| &row[..value_at]))? {
                    Step::Next => {}
                    Step::NextHead => is_head = true,
                    Step::Seek(to) => {
                        from = to;
                        continue 'seek;
                    }
                    Step::Stop => return Ok(()),
                }
            }
            return Ok(());
        }
        Ok(())
    }
}
