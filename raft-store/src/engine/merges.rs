//! Merges of the database's files, which RocksDB calls compactions, and when they must not run.

use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB};

use super::Engine;
use crate::damage::Damage;
use crate::mvcc::engine::{EngineError, Family};

/// The switch for a database's merges, which RocksDB's own threads use too.
#[derive(Default)]
pub(super) struct Merges {
    /// The database, as long as its merges are on.
    db: Mutex<Weak<DB>>,
    failure: OnceLock<Damage>,
}

impl Merges {
    pub fn attach(&self, db: &Arc<DB>) {
        *self.db.lock() = Arc::downgrade(db);
    }

    /// Gives up the database before it is closed. If one of RocksDB's threads held the last reference, it would wait for its own end.
    pub fn detach(&self) {
        *self.db.lock() = Weak::new();
    }

    fn are_on(&self) -> bool {
        self.db.lock().strong_count() > 0
    }

    /// Returns the first damage that a merge has met.
    pub fn failure(&self) -> Option<&Damage> {
        self.failure.get()
    }

    /// Records that a merge has met `damage`, and turns merges off. RocksDB would repeat that one forever, and let writes wait for it.
    pub fn fail(&self, damage: Damage) {
        self.failure.get_or_init(|| damage);
        self.stop();
    }

    pub fn stop(&self) {
        let mut attached = self.db.lock();
        let Some(db) = std::mem::take(&mut *attached).upgrade() else {
            return;
        };
        tracing::warn!(
            "a file of the state is damaged: no files are merged, and no space is freed, until the next start"
        );
        for family in Family::ALL.into_iter().filter_map(|family| db.cf_handle(family.name())) {
            // An option takes effect even if it could not be saved.
            let _ = db.set_options_cf(family, &[("disable_auto_compactions", "true")]);
        }
    }
}

impl Engine {
    /// Compacts the database to reclaim the space of deleted rows.
    pub fn compact(&self) {
        for family in Family::ALL {
            self.merge(family, BottommostLevelCompaction::IfHaveCompactionFilter);
        }
    }

    /// Rewrites every database file that may still contain a deleted value.
    pub fn defragment(&self) -> Result<(), EngineError> {
        self.flush()?;
        for family in Family::ALL {
            self.merge(family, BottommostLevelCompaction::ForceOptimized);
        }
        self.collect_blobs(|blobs| blobs.garbage > 0, |_| true)?;
        if !self.merges.are_on() {
            return Err(EngineError::Unreadable("the files of a damaged database are not rewritten".to_owned()));
        }
        // A merge returns no error. If an I/O error or a shutdown has ended it, the next flush fails.
        self.flush()
    }

    /// Compacts all RocksDB table files of a column family into its bottommost level.
    pub(super) fn merge(&self, family: Family, last_level: BottommostLevelCompaction) {
        if !self.merges.are_on() {
            return;
        }
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(last_level);
        self.db.compact_range_cf_opt(self.family(family), None::<&[u8]>, None::<&[u8]>, &options);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::mvcc::engine::{Read, WriteSet};

    fn write_table(engine: &Engine) {
        let mut writes = WriteSet::default();
        writes.put(Family::Rev, "key", "value");
        engine.commit(&writes).and_then(|()| engine.flush()).unwrap();
    }

    fn with_damaged_table(dir: &std::path::Path) -> Engine {
        let engine = Engine::open(dir, 1 << 20).unwrap();
        write_table(&engine);
        let mut files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
        let table = files.find(|file| file.extension().is_some_and(|end| end == "sst")).unwrap();
        std::fs::File::options().write(true).open(table).unwrap().write_all_at(b"rot", 4).unwrap();
        engine
    }

    #[test]
    fn write_can_give_up_while_too_many_tables_await_a_merge() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), 1 << 20).unwrap();
        let mut writes = WriteSet::default();
        writes.put(Family::Meta, "key", "value");
        write_table(&engine);
        engine.db.set_options_cf(engine.family(Family::Rev), &[("level0_stop_writes_trigger", "1")]).unwrap();
        assert_eq!(engine.commit_applied(&writes, false, crate::engine::Stall::GiveUp), Ok(false));
        assert_eq!(engine.get(Family::Meta, b"key"), Ok(None));
    }

    /// self-repair.md: "The member merges no more files if a merge could meet the block".
    #[test]
    fn no_merge_runs_after_a_read_has_met_a_damaged_table() {
        let dir = tempfile::tempdir().unwrap();
        let engine = with_damaged_table(dir.path());
        assert!(engine.get(Family::Rev, b"key").is_err());
        (0..8).for_each(|_| write_table(&engine));
        engine.compact();
        assert!(engine.merges.failure().is_none());
    }

    /// self-repair.md: "when a read or a merge meets the block".
    #[test]
    fn database_accepts_writes_after_a_merge_has_met_a_damaged_table() {
        let dir = tempfile::tempdir().unwrap();
        let engine = with_damaged_table(dir.path());
        // These are more tables than RocksDB lets wait for a merge.
        (0..40).for_each(|_| write_table(&engine));
        assert!(engine.defragment().is_err());
        assert!(engine.damage().is_some());
        drop(engine);
        write_table(&Engine::open(dir.path(), 1 << 20).unwrap());
    }
}
