//! The row cache: the recently written or read `current` rows in key order, and the gaps between them that are known to be empty. A cached
//! key or range need not be looked up in the engine, which searches each of its files.
//!
//! The size is bounded: rows that were not used recently are evicted one at a time. This module must not know what a row means.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::FixedState;
use parking_lot::Mutex;

use super::engine::{EngineError, Family, HEAD_BYTES, Read, Visit, WriteSet};
use crate::limits;

/// What the row cache knows about a key.
#[derive(Debug)]
enum Row {
    Is(Bytes),
    /// The head of a row that is too large to cache. That is enough for the comparisons of transactions, such as the one with which every
    /// write of a custom resource checks that its CRD is unchanged.
    Head(Bytes),
    /// The row cache knows that the key does not exist in the store.
    Absent,
    /// The cache knows nothing about this key. The slot exists only to mark the end of a cached range.
    Unknown,
}

/// An entry of the row cache. It holds what is known about one key, and about the gap between that key and the next cached key.
#[derive(Debug)]
struct Slot {
    row: Row,
    /// Whether the store is known to have no row between this cached key and the next cached key, or after this key if it is the last in
    /// the cache.
    joined: bool,
    /// Whether this cache slot has been used since it was inserted, or since the CLOCK eviction algorithm last examined it.
    used: bool,
}

/// The cache of database rows. Its content matches the database as of the last write batch that was applied to the cache.
#[derive(Debug)]
pub struct Rows {
    slots: BTreeMap<Bytes, Slot>,
    /// The total size of all entries of the row cache, in bytes.
    bytes: usize,
    /// The key that the eviction sweep over the cached rows has reached. The next eviction continues from there.
    hand: Bytes,
    /// The fingerprints of key ranges that were read recently but not put into the row cache. A range is worth caching only if it is read a
    /// second time.
    asked: Vec<u32>,
}

impl Default for Rows {
    fn default() -> Self {
        Self { slots: BTreeMap::new(), bytes: 0, hand: Bytes::new(), asked: vec![0; limits::ASKED_RANGES] }
    }
}

impl Row {
    fn of(row: Bytes) -> Self {
        if row.len() <= limits::KNOWN_ROW_BYTES {
            Row::Is(row)
        } else {
            Row::Head(Bytes::copy_from_slice(&row[..HEAD_BYTES]))
        }
    }

    fn len(&self) -> usize {
        match self {
            Row::Is(row) | Row::Head(row) => row.len(),
            Row::Absent | Row::Unknown => 0,
        }
    }
}

/// Returns the memory in bytes that the row cache needs for an entry with `key` and a row of `row` bytes, including the overhead of the
/// cache's tree.
pub fn size(key: &[u8], row: usize) -> usize {
    const SLOT_BYTES: usize = 128;
    SLOT_BYTES + key.len() + row
}

impl Rows {
    /// Looks up `key` in the cache. Returns `None` on a miss, and `Some(None)` if the key is known not to exist.
    pub fn get(&mut self, key: &[u8]) -> Option<Option<Bytes>> {
        match self.find(key)? {
            Row::Is(row) => Some(Some(row.clone())),
            Row::Absent => Some(None),
            Row::Head(_) | Row::Unknown => None,
        }
    }

    /// Looks up `key` like [`Self::get`], but may return only the head of its row.
    fn head(&mut self, key: &[u8]) -> Option<Option<Bytes>> {
        match self.find(key)? {
            Row::Is(row) | Row::Head(row) => Some(Some(row.clone())),
            Row::Absent => Some(None),
            Row::Unknown => None,
        }
    }

    fn find(&mut self, key: &[u8]) -> Option<&Row> {
        let below = (Unbounded, Included(key));
        let (at, slot) = self.slots.range_mut::<[u8], _>(below).next_back()?;
        if at != key {
            return slot.joined.then_some(&Row::Absent);
        }
        slot.used = true;
        Some(&slot.row)
    }

    /// Visits the cached rows in `[start, end)` in order; an `end` of `None` means no upper bound. Returns whether it visited all rows of
    /// the range: it stops early if not all of them are cached.
    pub fn scan<E>(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        mut visit: impl FnMut(&Bytes, &Bytes) -> Result<bool, E>,
    ) -> Result<bool, E> {
        if end.is_some_and(|end| end <= start) {
            return Ok(true);
        }
        let below = (Unbounded, Excluded(start));
        let before = self.slots.range::<[u8], _>(below).next_back();
        let mut joined = before.is_some_and(|(_, slot)| slot.joined);
        let within = (Included(start), end.map_or(Unbounded, Excluded));
        for (key, slot) in self.slots.range_mut::<[u8], _>(within) {
            if !joined && key != start {
                return Ok(false);
            }
            slot.used = true;
            match &slot.row {
                Row::Is(row) if !visit(key, row)? => return Ok(false),
                Row::Is(_) | Row::Absent => {}
                Row::Head(_) | Row::Unknown => return Ok(false),
            }
            joined = slot.joined;
        }
        Ok(joined)
    }

    /// Updates the row cache with `writes`, a batch that is being written to the storage engine.
    pub fn note(&mut self, writes: &WriteSet) {
        for (key, change) in writes.family(Family::Current) {
            let row = change.clone().map_or(Row::Absent, Row::of);
            self.put(key, row);
        }
    }

    /// Caches `row` as the result of looking up `key` in the storage engine, where `None` means that the key has no row. The lookup must
    /// have seen the last write batch that was applied to this cache.
    pub fn learn(&mut self, key: &Bytes, row: Option<Bytes>) {
        self.put(key, row.map_or(Row::Absent, Row::of));
    }

    fn put(&mut self, key: &Bytes, row: Row) {
        let below = (Unbounded, Included(&key[..]));
        let before = self.slots.range_mut::<[u8], _>(below).next_back();
        let joined = match before {
            Some((at, slot)) if at == key => {
                self.bytes = self.bytes - slot.row.len() + row.len();
                (slot.row, slot.used) = (row, true);
                return self.evict();
            }
            Some((_, slot)) => slot.joined,
            None => false,
        };
        self.insert(Bytes::copy_from_slice(key), row, joined);
    }

    fn insert(&mut self, key: Bytes, row: Row, joined: bool) {
        self.bytes += size(&key, row.len());
        let slot = Slot { row, joined, used: false };
        self.slots.insert(key, slot);
        self.evict();
    }

    /// Returns whether a key range whose rows total `size` bytes should be added to the row cache. It is added at once if it fits without
    /// evicting anything, and otherwise only when it is requested a second time.
    pub fn wants(&mut self, start: &[u8], end: Option<&[u8]>, size: usize) -> bool {
        if self.bytes + size <= limits::KNOWN_ROWS_BYTES {
            return true;
        }
        let hash = FixedState::with_seed(0).hash_one((start, end));
        let at = hash as usize % self.asked.len();
        let mark = (hash >> 32) as u32;
        std::mem::replace(&mut self.asked[at], mark) == mark
    }

    /// Puts `rows` into the row cache as the complete content of the key range `[start, end)`. They must be in key order, and must reflect
    /// the last write batch that was applied to the cache.
    pub fn fill(&mut self, start: &[u8], end: Option<&[u8]>, rows: &[(Bytes, Bytes)]) {
        if end.is_some_and(|end| end <= start) {
            return;
        }
        if let Some(end) = end {
            self.mark_end(end);
        }
        let within = (Included(start), end.map_or(Unbounded, Excluded));
        for (_, slot) in self.slots.range_mut::<[u8], _>(within) {
            // Whatever was not known here is among the rows, or absent.
            if matches!(slot.row, Row::Unknown) {
                slot.row = Row::Absent;
            }
            slot.joined = true;
        }
        if !self.slots.contains_key(start) {
            self.insert(Bytes::copy_from_slice(start), Row::Absent, true);
        }
        for (key, row) in rows {
            self.put(key, Row::of(row.clone()));
        }
    }

    /// Inserts a placeholder entry for the key `end` into the row cache, so that a cached range that ends at `end` is not taken to extend
    /// beyond it. Does nothing if the cache already has an entry for `end`, or if `end` is inside a range that is already cached.
    fn mark_end(&mut self, end: &[u8]) {
        let below = (Unbounded, Included(end));
        match self.slots.range::<[u8], _>(below).next_back() {
            Some((at, slot)) if at == end || slot.joined => {}
            _ => self.insert(Bytes::copy_from_slice(end), Row::Unknown, false),
        }
    }

    /// Evicts cache entries by the clock algorithm until the cache is within its size limit. The scan resumes where it last stopped, and
    /// skips up to three entries that were used since it last passed them.
    fn evict(&mut self) {
        // No more, so that there is no long pause when all was used.
        let mut spared = 3;
        while self.bytes > limits::KNOWN_ROWS_BYTES && !self.slots.is_empty() {
            let from = (Included(&self.hand[..]), Unbounded);
            let Some((key, slot)) = self.slots.range_mut::<[u8], _>(from).next() else {
                self.hand = Bytes::new();
                continue;
            };
            let key = key.clone();
            if spared > 0 && std::mem::take(&mut slot.used) {
                spared -= 1;
                let behind = (Excluded(&key[..]), Unbounded);
                let next = self.slots.range::<[u8], _>(behind).next();
                self.hand = next.map_or_else(Bytes::new, |(key, _)| key.clone());
            } else {
                self.remove(&key);
                self.hand = key;
            }
        }
    }

    fn remove(&mut self, key: &[u8]) {
        let Some(removed) = self.slots.remove(key) else {
            return;
        };
        self.bytes -= size(key, removed.row.len());
        let below = (Unbounded, Excluded(key));
        if let Some((_, before)) = self.slots.range_mut::<[u8], _>(below).next_back() {
            before.joined &= removed.joined && matches!(removed.row, Row::Absent);
        }
    }
}

/// A read view of a storage engine that consults the row cache first. It is valid only as long as nothing is written to the engine.
pub struct WithRows<'a> {
    base: &'a dyn Read,
    rows: &'a Arc<Mutex<Rows>>,
    /// The last row that was read from each column family. It is cached because the same row is often read again: a transaction usually
    /// compares and then puts the same key, and many puts name the same lease.
    last: RefCell<[Option<LastRead>; Family::ALL.len()]>,
}

struct LastRead {
    key: Vec<u8>,
    row: Option<Bytes>,
}

impl<'a> WithRows<'a> {
    pub fn new(base: &'a dyn Read, rows: &'a Arc<Mutex<Rows>>) -> Self {
        Self { base, rows, last: RefCell::default() }
    }
}

impl Read for WithRows<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let last = &mut self.last.borrow_mut()[family as usize];
        if let Some(last) = last.as_ref().filter(|last| last.key == key) {
            return Ok(last.row.clone());
        }
        let known = match family {
            Family::Current => self.rows.lock().get(key),
            _ => None,
        };
        let row = known.map_or_else(|| self.base.get(family, key), Ok)?;
        *last = Some(LastRead { key: key.to_vec(), row: row.clone() });
        Ok(row)
    }

    fn head(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if let Some(known) = self.rows.lock().head(key) {
            return Ok(known);
        }
        let row = self.get(Family::Current, key)?;
        // Nothing else would bring back a key that is compared often and never written.
        if row.is_some() {
            self.rows.lock().learn(&Bytes::copy_from_slice(key), row.clone());
        }
        Ok(row)
    }

    fn scan(&self, family: Family, start: &[u8], end: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        self.base.scan(family, start, end, visit)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    use super::super::apply::{Effects, Mvcc, Respond};
    use super::super::engine::{MemoryEngine, Step};
    use super::super::keys::Revision;
    use super::super::record::Current;
    use super::*;
    use crate::command::{Command, Outcome};
    use crate::{Compare, CompareOp, CompareTarget, KeyRange, TxnRequest};

    fn rows_between(view: &dyn Read, start: &[u8], end: Option<&[u8]>) -> Vec<(Bytes, Bytes)> {
        let mut rows = Vec::new();
        view.scan(Family::Current, start, end, &mut |key, row| {
            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(row)));
            Ok(Step::Next)
        })
        .unwrap();
        rows
    }

    /// Makes random writes and reads, and asserts that every hit in the row cache matches the storage engine. Returns the number of reads
    /// that the cache answered.
    fn agrees(seed: u64, keys: u16, row_bytes: usize) -> usize {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut engine, mut rows) = (MemoryEngine::default(), Rows::default());
        let mut writes = WriteSet::default();
        let mut known = 0;
        for round in 0..3_000_u32 {
            let key = |random: &mut StdRng| Bytes::copy_from_slice(&random.random_range(0..keys).to_be_bytes());
            let start = key(&mut random);
            let end = random.random_bool(0.9).then(|| key(&mut random));
            match random.random_range(0..4) {
                0 => {
                    for _ in 0..random.random_range(1..4) {
                        let row = [&round.to_be_bytes()[..], &vec![b'v'; row_bytes]].concat();
                        if random.random_bool(0.6) {
                            writes.put(Family::Current, key(&mut random), row)
                        } else {
                            writes.delete(Family::Current, key(&mut random))
                        }
                    }
                    rows.note(&writes);
                    engine.commit(&mut writes);
                }
                1 => {
                    let found = engine.get(Family::Current, &start).unwrap();
                    let head_of = |row: &Option<Bytes>| row.as_ref().map(|row| row.slice(..row.len().min(HEAD_BYTES)));
                    let is_right = rows.head(&start).is_none_or(|head| head_of(&head) == head_of(&found));
                    assert!(is_right, "seed {seed} round {round}: {start:?}");
                    match rows.get(&start) {
                        Some(row) => {
                            known += 1;
                            assert!(row == found, "seed {seed} round {round}: {start:?}");
                        }
                        None => rows.learn(&start, found),
                    }
                }
                _ => {
                    let expect = rows_between(&engine, &start, end.as_deref());
                    let mut met = Vec::new();
                    let all = rows.scan(&start, end.as_deref(), |key, row| {
                        met.push((key.clone(), row.clone()));
                        Ok::<_, ()>(true)
                    });
                    if all == Ok(true) {
                        known += 1;
                        assert!(met == expect, "seed {seed} round {round}: {start:?} to {end:?}");
                    } else if random.random_bool(0.5) {
                        rows.fill(&start, end.as_deref(), &expect);
                    }
                }
            }
            let sizes = rows.slots.iter().map(|(key, slot)| size(key, slot.row.len()));
            assert_eq!(rows.bytes, sizes.sum::<usize>(), "seed {seed}");
            assert!(rows.bytes <= limits::KNOWN_ROWS_BYTES, "seed {seed}");
        }
        known
    }

    #[test]
    fn row_cache_always_returns_the_same_rows_as_the_storage_engine() {
        for seed in 0..20 {
            let known = agrees(seed, 12, 1);
            assert!(known > 1_000, "seed {seed}: only {known} reads were answered");
        }
    }

    #[test]
    fn row_cache_matches_the_storage_engine_when_the_rows_exceed_its_capacity() {
        for seed in 0..3 {
            assert!(agrees(seed, 200, limits::KNOWN_ROW_BYTES - 8) > 100);
        }
    }

    #[test]
    fn row_cache_matches_the_storage_engine_when_rows_are_too_large_to_cache() {
        for seed in 0..3 {
            agrees(seed, 12, limits::KNOWN_ROW_BYTES);
        }
    }

    #[test]
    fn transactions_compare_the_revision_of_a_large_key_without_reading_it_again() {
        let (key, value) = (Bytes::from_static(b"large"), Bytes::from(vec![b'v'; limits::KNOWN_ROW_BYTES]));
        let (mut engine, mut writes) = (MemoryEngine::default(), WriteSet::default());
        let modified = Revision { main: i64::MAX, sub: u32::MAX };
        let longest =
            Current { create_revision: i64::MAX, modified, version: i64::MAX, lease: -1, value: value.clone() };
        writes.put(Family::Current, key.clone(), longest.encode());
        engine.commit(&mut writes);
        let rows = Arc::default();
        let holds = |engine: &MemoryEngine, target| {
            let compare = vec![Compare { range: KeyRange::single(key.clone()), op: CompareOp::Equal, target }];
            let command = Command::Txn(TxnRequest { compare, ..Default::default() });
            let (base, mut writes, mut effects) =
                (WithRows::new(engine, &rows), WriteSet::default(), Effects::default());
            let outcome = Mvcc::default().apply(&base, &mut writes, &mut effects, 1, command, Respond::Wanted);
            matches!(outcome, Ok(Ok(Outcome::Txn(response))) if response.succeeded)
        };
        assert!(holds(&engine, CompareTarget::ModRevision(i64::MAX)));
        assert!(holds(&engine, CompareTarget::Value(value)));
        // The empty engine cannot have given this.
        assert!(holds(&MemoryEngine::default(), CompareTarget::ModRevision(i64::MAX)));
    }

    #[test]
    fn frequently_used_row_stays_cached_while_others_are_evicted() {
        let mut rows = Rows::default();
        let hot = Bytes::from_static(b"m-hot");
        rows.learn(&hot, Some(Bytes::from_static(b"row")));
        for number in 0..200_000_u32 {
            let key = Bytes::from(format!("{:08x}", number.wrapping_mul(2_654_435_761)));
            rows.learn(&key, Some(Bytes::from_static(b"row")));
            if number % 100 == 0 {
                assert!(rows.get(&hot).is_some(), "gone after {number}");
            }
        }
    }

    #[test]
    fn row_cache_stores_a_key_range_on_the_first_read_if_it_fits_and_otherwise_on_the_second() {
        let mut rows = Rows::default();
        assert!(rows.wants(b"a", Some(b"b"), limits::KNOWN_ROWS_BYTES));
        rows.learn(&Bytes::from_static(b"k"), None);
        let more = limits::KNOWN_ROWS_BYTES;
        assert!(!rows.wants(b"a", Some(b"b"), more));
        assert!(!rows.wants(b"a", Some(b"c"), more));
        assert!(rows.wants(b"a", Some(b"b"), more));
    }
}
