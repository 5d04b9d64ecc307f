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
    options.set_blob_file_size(limits::WRITE_BUFFER_BYTES as u64);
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
        let found: u64 = self.blob_file_sizes()?.sum();
        // A merge may have added or deleted files meanwhile.
        if found < before && before == self.blob_bytes() {
            let path = path.display();
            return Err(EngineError::Unreadable(format!("the blob files of {path} have {found} of {before} bytes")));
        }
        Ok(())
    }

    fn blob_file_sizes(&self) -> Result<impl Iterator<Item = u64>, EngineError> {
        let files = std::fs::read_dir(&self.directory.path).map_err(EngineError::from)?;
        let blobs = files.flatten().filter(|file| file.path().extension().is_some_and(|end| end == "blob"));
        Ok(blobs.flat_map(|file| file.metadata()).map(|file| file.len()))
    }

    /// Garbage-collects RocksDB blob files by copying their live values to new files. A column family is collected only if `is_due` returns
    /// true for its amounts of live and garbage bytes. Each step takes as many of the oldest files as the disk has room for a copy of, which
    /// `fits` tells, and frees them for the next.
    pub fn collect_blobs(
        &self,
        is_due: impl Fn(BlobUsage) -> bool,
        fits: impl Fn(u64) -> bool,
    ) -> Result<(), EngineError> {
        let _alone = self.collecting.lock();
        for family in FAMILIES {
            let property = |name| self.property(&[family], name);
            let garbage = property("rocksdb.live-blob-file-garbage-size");
            let live = property("rocksdb.live-blob-file-size").saturating_sub(garbage);
            if !is_due(BlobUsage { live, garbage }) {
                continue;
            }
            let mut left = property("rocksdb.num-blob-files");
            while left > 0 {
                let largest = self.blob_file_sizes()?.max().unwrap_or(0);
                let mut counts = std::iter::successors(Some(left), |count| (*count > 1).then_some(count / 2));
                let Some(count) = counts.find(|count| fits(self.table_bytes() + live.min(count * largest))) else {
                    break;
                };
                // RocksDB rounds the number of files down.
                self.collect_oldest(family, (count as f64 + 0.5) / property("rocksdb.num-blob-files").max(1) as f64)?;
                left -= count;
            }
        }
        Ok(())
    }

    /// Rewrites that share of a column family's blob files, the oldest first.
    fn collect_oldest(&self, family: Family, share: f64) -> Result<(), EngineError> {
        let (handle, share) = (self.family(family), share.min(1.0).to_string());
        let collect = |on| {
            self.db.set_options_cf(
                handle,
                &[("enable_blob_garbage_collection", on), ("blob_garbage_collection_age_cutoff", &share)],
            )
        };
        let started = collect("true");
        if started.is_ok() {
            self.merge(family, BottommostLevelCompaction::ForceOptimized);
        }
        // An option takes effect even if it could not be saved.
        started.and(collect("false")).map_err(failed)
    }
}
