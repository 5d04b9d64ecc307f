//! Merges of the database's files, which RocksDB calls compactions, and when they must not run.

use std::sync::atomic::Ordering;

use rocksdb::{BottommostLevelCompaction, CompactOptions};

use super::Engine;
use crate::mvcc::engine::{EngineError, Family};

/// Whether RocksDB merges its files. A merge that meets a bad block makes it reject all later writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merges {
    On,
    Off,
}

impl Engine {
    /// Returns the setting with which the database was opened.
    pub fn merges(&self) -> Merges {
        self.merges
    }

    /// Turns merges off if `damage` is in a table, before one of them meets it. They do not read blob files. RocksDB's C API names the file
    /// only in its message.
    pub(super) fn stop_merges_after(&self, damage: &EngineError) {
        if !damage.to_string().contains(".sst") || !self.may_merge.swap(false, Ordering::SeqCst) {
            return;
        }
        tracing::warn!(
            "a table of the state is damaged: no files are merged, and no space is freed, until the next start"
        );
        for family in Family::ALL {
            // An option takes effect even if it could not be saved.
            let _ = self.db.set_options_cf(self.family(family), &[("disable_auto_compactions", "true")]);
        }
    }

    /// Compacts the database to reclaim the space of deleted rows.
    pub fn compact(&self) {
        for family in Family::ALL {
            self.merge(family, BottommostLevelCompaction::IfHaveCompactionFilter);
        }
    }

    /// Rewrites every database file that may still contain a deleted value.
    pub fn defragment(&self) -> Result<(), EngineError> {
        if !self.may_merge.load(Ordering::SeqCst) {
            return Err(EngineError::Unreadable("the files of a damaged database are not rewritten".to_owned()));
        }
        self.flush()?;
        for family in Family::ALL {
            self.merge(family, BottommostLevelCompaction::ForceOptimized);
        }
        self.collect_blobs(|blobs| blobs.garbage > 0)?;
        // A merge returns no error. If an I/O error or a shutdown has ended it, the next flush fails.
        self.flush()
    }

    /// Compacts all RocksDB table files of a column family into its bottommost level.
    pub(super) fn merge(&self, family: Family, last_level: BottommostLevelCompaction) {
        if !self.may_merge.load(Ordering::SeqCst) {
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

    /// self-repair.md: "The member merges no more files if a merge could meet the block".
    #[test]
    fn database_accepts_writes_after_a_read_has_met_a_damaged_table() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), 1 << 20).unwrap();
        let mut writes = WriteSet::default();
        writes.put(Family::Rev, "key", "value");
        let write_table = || engine.commit(&writes).and_then(|()| engine.flush()).unwrap();
        write_table();
        let mut files = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
        let table = files.find(|file| file.extension().is_some_and(|end| end == "sst")).unwrap();
        std::fs::File::options().write(true).open(table).unwrap().write_all_at(b"rot", 4).unwrap();
        assert!(engine.get(Family::Rev, b"key").is_err());

        (0..8).for_each(|_| write_table());
        engine.compact();
        engine.db.wait_for_compact(&Default::default()).unwrap();
        write_table();
    }
}
