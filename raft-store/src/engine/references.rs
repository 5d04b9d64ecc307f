//! References between rows: a large value is stored only once, in the column family `rev`, and its row in `current` refers to it (ADR
//! 0151).

use rocksdb::ReadOptions;

use super::{Bulk, Engine, scan_stored};
use crate::mvcc::engine::{EngineError, Family, Step, WriteSet};
use crate::mvcc::reference::{self, Reference};
use crate::{fault, limits, threads};

/// The minimum size of a row that is stored as a reference to another row's value, in simulation tests. It is low because the values in a
/// simulation are small.
const SIMULATED_BYTES: u64 = 200;

/// Returns a reference that can be stored instead of `row`, so that its value is stored only once. The reference points to the copy of that
/// value that `writes` puts into the column family `rev`. Returns `None` unless `row` is large enough to go into a RocksDB blob file.
pub(super) fn in_place_of(family: Family, row: &[u8], writes: &WriteSet) -> Option<Vec<u8>> {
    let large = if threads::simulated() { SIMULATED_BYTES } else { limits::BLOB_BYTES };
    (family == Family::Current && row.len() as u64 >= large)
        .then(|| reference::encode(row, writes))
        .flatten()
        .inspect(|_| fault::HAS_STORED_REFERENCE.set(true))
}

impl Engine {
    /// Resolves `stored`, a row of the column family `current` that may only refer to its value, and returns the row with the value filled
    /// in. Returns `None` if `stored` is not such a reference. `options` must select the database view from which `stored` was read.
    pub(super) fn resolve(&self, options: &ReadOptions, stored: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let Some(reference) = Reference::decode(stored) else {
            return Ok(None);
        };
        let change = self
            .db
            .get_pinned_cf_opt(self.family(Family::Rev), reference.target, options)
            .map_err(|error| self.failed(error))?;
        let row = reference.resolve(change.as_deref());
        row.map(Some).map_err(|error| self.note(EngineError::damaged(Family::Current)(error)))
    }

    /// Durably rewrites each row of the column family `current` that only refers to a value stored elsewhere, so that it holds the value
    /// itself. The database must not be in use.
    pub fn expand_references(&self) -> Result<(), EngineError> {
        let (mut bulk, options) = (Bulk::new(self), ReadOptions::default());
        let mut expand = |key: &[u8], stored: &[u8]| {
            if let Some(row) = self.resolve(&options, stored)? {
                bulk.put(Family::Current, key, &row)?;
            }
            Ok(Step::Next)
        };
        scan_stored(self, ReadOptions::default(), Family::Current, &[], None, &mut expand)?;
        bulk.finish()?;
        self.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::command::Command;
    use crate::engine::Snapshot;
    use crate::mvcc::apply::{Effects, Mvcc, Respond};
    use crate::mvcc::compact::{self, Cleaned};
    use crate::mvcc::engine::{MemoryEngine, Read, Visit};
    use crate::mvcc::keys::{self, Revision};
    use crate::mvcc::range;
    use crate::mvcc::read_budget::ReadBudget;
    use crate::{DeleteRangeRequest, KeyRange, PutRequest, RangeRequest};

    const LARGE: usize = limits::BLOB_BYTES as usize;

    type Rows = Vec<(Vec<u8>, Vec<u8>)>;

    fn put(key: &'static str, value: Vec<u8>) -> Command {
        Command::Put(PutRequest {
            key: key.into(),
            ignore_value: value.is_empty(),
            value: value.into(),
            ..PutRequest::default()
        })
    }

    fn command() -> impl Strategy<Value = Command> {
        let key = || proptest::sample::select(vec!["a", "b", "c"]);
        let len = prop_oneof![Just(0), 1..9_usize, LARGE - 9..LARGE + 9, Just(3 * LARGE)];
        prop_oneof![
            6 => (key(), len, any::<u8>()).prop_map(|(key, len, byte)| put(key, vec![byte; len])),
            1 => key().prop_map(|key| Command::DeleteRange(DeleteRangeRequest { range: KeyRange::span(key, "z"), prev_kv: false })),
            2 => (1..30_i64).prop_map(|revision| Command::Compact { revision }),
        ]
    }

    fn collect(scan: impl FnOnce(&mut Visit<'_>) -> Result<(), EngineError>) -> Rows {
        let mut rows = Rows::new();
        scan(&mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            Ok(Step::Next)
        })
        .unwrap();
        rows
    }

    fn all_rows(view: &dyn Read) -> [Rows; Family::ALL.len()] {
        Family::ALL.map(|family| collect(|visit| view.scan(family, &[], None, visit)))
    }

    fn stored_rows(engine: &Engine) -> Rows {
        collect(|visit| scan_stored(engine, ReadOptions::default(), Family::Current, &[], None, visit))
    }

    /// Applies `commands` on top of the state in `view`, and returns the resulting writes.
    fn apply(view: &dyn Read, commands: &[Command]) -> WriteSet {
        let (mut mvcc, mut writes) = (Mvcc::load(view).unwrap(), WriteSet::default());
        for command in commands.iter().cloned() {
            let effects = &mut Effects::default();
            let _ = mvcc.apply(view, &mut writes, effects, 1, command, Respond::Unwanted).unwrap();
        }
        mvcc.save(&mut writes);
        writes
    }

    fn clean(view: &dyn Read) -> WriteSet {
        let (floor, mut writes) = (Mvcc::load(view).unwrap().horizon.compacted, WriteSet::default());
        compact::step(view, Cleaned::load(view).unwrap(), floor, usize::MAX, &mut writes).unwrap();
        writes
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]
        #[test]
        fn storing_large_values_as_references_does_not_change_what_reads_return(batches in vec(vec(command(), 1..4), 1..25)) {
            let dir = tempfile::tempdir().unwrap();
            let engine = Arc::new(Engine::open(dir.path(), 1 << 20).unwrap());
            let mut oracle = MemoryEngine::default();
            for batch in batches.into_iter().chain([vec![put("b", vec![1; LARGE])]]) {
                let (view, seen) = (Snapshot::take(&engine), all_rows(&oracle));
                engine.commit_applied(&apply(&*engine, &batch), true, crate::engine::Stall::Wait).unwrap();
                engine.commit(&clean(&*engine)).unwrap();
                oracle.commit(&mut apply(&oracle, &batch));
                oracle.commit(&mut clean(&oracle));
                prop_assert!(all_rows(&*engine) == all_rows(&oracle));
                prop_assert!(all_rows(&view) == seen, "an older view keeps its values");
                prop_assert!(engine.get(Family::Current, b"b") == oracle.get(Family::Current, b"b"));
            }
            prop_assert!(stored_rows(&engine).iter().all(|(_, row)| row.len() < LARGE));
            engine.expand_references().unwrap();
            prop_assert!(stored_rows(&engine) == all_rows(&oracle)[Family::Current as usize]);
        }
    }

    #[test]
    fn row_that_refers_to_a_missing_or_different_value_is_reported_as_damage() {
        for other in [None, Some(Bytes::new()), Some(vec![2; 2 * LARGE].into())] {
            let dir = tempfile::tempdir().unwrap();
            let engine = Engine::open(dir.path(), 1 << 20).unwrap();
            let mut writes = apply(&engine, &[put("a", vec![1; LARGE])]);
            engine.commit_applied(&writes, true, crate::engine::Stall::Wait).unwrap();
            writes.clear();
            let target = keys::revision_key(Revision { main: 2, sub: 0 }).to_vec();
            match other {
                Some(row) => writes.put(Family::Rev, target, row),
                None => writes.delete(Family::Rev, target),
            }
            engine.commit(&writes).unwrap();
            assert!(engine.get(Family::Current, b"a").is_err());
            assert!(engine.damage().is_some());
            assert!(engine.expand_references().is_err());
        }
    }

    #[test]
    fn range_reads_no_large_value_that_it_only_counts() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), 1 << 20).unwrap();
        let mut writes = apply(&engine, &["a", "b", "c", "a"].map(|key| put(key, vec![1; LARGE])));
        engine.commit_applied(&writes, true, crate::engine::Stall::Wait).unwrap();
        // Whoever reads the value of `c` now fails.
        writes.clear();
        writes.delete(Family::Rev, keys::revision_key(Revision { main: 4, sub: 0 }).to_vec());
        engine.commit(&writes).unwrap();
        let horizon = Mvcc::load(&engine).unwrap().horizon;
        for revision in [0, 4] {
            let all = RangeRequest { range: KeyRange::span("a", "z"), revision, ..RangeRequest::default() };
            for (request, lengths) in [
                (RangeRequest { limit: 1, ..all.clone() }, &[LARGE][..]),
                (RangeRequest { keys_only: true, ..all.clone() }, &[0; 3]),
                (RangeRequest { count_only: true, ..all.clone() }, &[]),
            ] {
                let found = range::range(&engine, horizon, &request).unwrap();
                assert_eq!(found.count, 3);
                assert!(range::measure(&engine, horizon, &request, &mut ReadBudget::of_write()).is_err());
                assert_eq!(found.kvs.iter().map(|kv| kv.value.len()).collect::<Vec<_>>(), lengths);
            }
            assert!(range::range(&engine, horizon, &all).is_err());
        }
    }

    #[test]
    fn space_for_a_copy_is_the_same_with_and_without_references() {
        const MIB: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), 1 << 20).unwrap();
        let noise = (0..MIB / 8).flat_map(|_| rand::random::<u64>().to_le_bytes()).collect();
        engine.commit_applied(&apply(&engine, &[put("a", noise)]), true, crate::engine::Stall::Wait).unwrap();
        engine.flush().unwrap();
        assert_eq!(engine.copy_bytes() / MIB, 2);
        engine.expand_references().unwrap();
        assert_eq!(engine.blob_bytes() / MIB, 2);
        assert_eq!(engine.copy_bytes() / MIB, 2);
    }
}
