//! Stores large values in RocksDB blob files, which a compaction of the table files does not rewrite (ADR 0125).
//!
//! RocksDB deletes a blob file when its last live value is gone. Its blob garbage collection would copy the oldest blob files at every
//! compaction, whether they hold garbage or not, so it is turned on only for one compaction at a time.

use rocksdb::{BottommostLevelCompaction, DBCompressionType, Options};

use super::{Engine, failed};
use crate::limits;
use crate::mvcc::engine::{EngineError, Family};

/// The RocksDB column families that hold the values of the store's keys.
const FAMILIES: [Family; 2] = [Family::Current, Family::Rev];

pub(super) fn configure(family: Family, options: &mut Options) {
    options.set_enable_blob_files(FAMILIES.contains(&family));
    options.set_min_blob_size(limits::BLOB_BYTES);
    options.set_blob_compression_type(DBCompressionType::Lz4);
    options.set_blob_gc_age_cutoff(1.0);
}

/// The byte counts of one column family's blob files.
#[derive(Clone, Copy, Debug)]
pub struct BlobUsage {
    pub live: u64,
    pub garbage: u64,
}

impl Engine {
    /// The size of the blob files, garbage included.
    pub fn blob_bytes(&self) -> u64 {
        self.property(&FAMILIES, "rocksdb.live-blob-file-size")
    }

    /// Verifies that no blob file is lost or truncated. RocksDB checks only its tables when it opens, and would not notice until a client
    /// reads from the file.
    pub(super) fn verify_blob_files(&self) -> Result<(), EngineError> {
        let before = self.blob_bytes();
        let path = &self.directory.path;
        let files = std::fs::read_dir(path).map_err(EngineError::from)?;
        let blobs = files.flatten().filter(|file| file.path().extension().is_some_and(|end| end == "blob"));
        let found: u64 = blobs.flat_map(|file| file.metadata()).map(|file| file.len()).sum();
        // A merge may have added or deleted files meanwhile.
        if found < before && before == self.blob_bytes() {
            let path = path.display();
            return Err(EngineError::Unreadable(format!("the blob files of {path} have {found} of {before} bytes")));
        }
        Ok(())
    }

    /// Garbage-collects RocksDB blob files by copying their live values to new files. A column family is collected only if `is_due` returns
    /// true for its amounts of live and garbage bytes.
    pub fn collect_blobs(&self, is_due: impl Fn(BlobUsage) -> bool) -> Result<(), EngineError> {
        let _alone = self.collecting.lock();
        for family in FAMILIES {
            let total = self.property(&[family], "rocksdb.live-blob-file-size");
            let garbage = self.property(&[family], "rocksdb.live-blob-file-garbage-size");
            let live = total.saturating_sub(garbage);
            if !is_due(BlobUsage { live, garbage }) {
                continue;
            }
            let handle = self.family(family);
            let collect = |on| self.db.set_options_cf(handle, &[("enable_blob_garbage_collection", on)]);
            let started = collect("true");
            if started.is_ok() {
                self.merge(family, BottommostLevelCompaction::ForceOptimized);
            }
            // An option takes effect even if it could not be saved.
            started.and(collect("false")).map_err(failed)?;
        }
        Ok(())
    }
}
