//! The store's state on disk: a RocksDB database that implements the MVCC layer's `Read` trait. RocksDB's write-ahead log is turned off,
//! because the Raft log serves as one.
//!
//! All column families flush together, so that after a crash they are all consistent with the applied index that they store. This module
//! must not know revisions or Raft.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/storage/backend`.

mod blobs;
mod files;
#[cfg(test)]
mod full_disk_test;
mod listener;
mod merges;
mod references;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, FlushOptions, Options,
    ReadOptions, SnapshotWithThreadMode, WriteBatch, WriteOptions,
};
use self_cell::self_cell;

use crate::damage::Damage;
use crate::limits;
use crate::mvcc::engine::{EngineError, Family, Read, Step, Visit, WriteSet};
use crate::mvcc::reference::Reference;
use crate::planted::{Bug, planted};
pub use files::copy_database;
use files::{failed, has_rows};
use merges::Merges;

/// What a write does while RocksDB holds writes back, because its flushes or merges are behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    Wait,
    GiveUp,
}

/// The open RocksDB database that holds the store's state.
pub struct Engine {
    db: Arc<DB>,
    write_options: WriteOptions,
    /// The options of a write that gives up at a stall.
    impatient_options: WriteOptions,
    block_cache: Option<Cache>,
    block_cache_bytes: usize,
    merges: Arc<Merges>,
    /// A lock that is held during the garbage collection of blob files. Only one collection may run at a time, because it changes a RocksDB
    /// option.
    collecting: Mutex<()>,
    /// The first data corruption that a read or a write of the database has encountered.
    damage: OnceLock<Damage>,
    // After the database: its directory goes once it is closed.
    directory: Directory,
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.merges.detach();
    }
}

/// Where the database is stored.
struct Directory {
    path: PathBuf,
    /// Whether the state database in this directory has been replaced by another one. If so, the directory is deleted when it is dropped.
    retired: AtomicBool,
    /// The lock of the data directory that contains this one.
    lock: Option<Arc<File>>,
}

impl Drop for Directory {
    fn drop(&mut self) {
        if self.retired.load(Ordering::SeqCst)
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove a replaced state directory; the next start retries");
        }
    }
}

type DbSnapshot<'a> = SnapshotWithThreadMode<'a, DB>;

self_cell!(
    /// A consistent point-in-time view of the database, which also keeps the database open.
    pub struct Snapshot {
        owner: Arc<Engine>,
        #[covariant]
        dependent: DbSnapshot,
    }
);

impl Engine {
    /// Opens the database in `path` for writing. This deletes every file that the RocksDB manifest does not name. A missing database is
    /// created only if `path` has no files that contain rows.
    pub fn open(path: &Path, block_cache_bytes: usize) -> Result<Self, EngineError> {
        Self::open_with(path, block_cache_bytes, None)
    }

    /// Opens the database like [`Self::open`]. That needs no free disk space as long as the directory `reserved_files` has files.
    pub fn open_with(
        path: &Path,
        block_cache_bytes: usize,
        reserved_files: Option<&Path>,
    ) -> Result<Self, EngineError> {
        // Btrfs never frees what RocksDB preallocates, and on a nearly full disk it takes what other files need.
        let options = Options::default().get_options_from_string("allow_fallocate=false");
        let mut options = options.map_err(failed)?;
        if let Some(directory) = reserved_files {
            options.set_env(&files::env_with_reserved_files(directory));
        }
        let may_create = !has_rows(path)? || planted(Bug::WriteUnverified);
        options.create_if_missing(may_create);
        options.create_missing_column_families(may_create);
        options.set_atomic_flush(true);
        options.set_max_background_jobs(2);
        options.set_max_open_files(256);
        options.set_keep_log_file_num(2);
        options.set_stats_dump_period_sec(0);
        options.set_max_total_wal_size(1);
        options.set_avoid_unnecessary_blocking_io(true);
        options.set_use_fsync(false);
        // Little by little: one large sync would hold up the log's small ones.
        options.set_bytes_per_sync(limits::FILE_SYNC_BYTES);
        // Paranoid about files, not about every memtable row.
        options.set_paranoid_checks(true);
        let merges = Arc::new(Merges::default());
        listener::add(&mut options, merges.clone());
        let cache = Cache::new_lru_cache(block_cache_bytes);
        let families =
            Family::ALL.map(|family| ColumnFamilyDescriptor::new(family.name(), family_options(family, &cache)));
        let families = families.into_iter().chain([default_family()]);
        let db = Arc::new(DB::open_cf_descriptors(&options, path, families).map_err(failed)?);
        merges.attach(&db);
        let engine = Self {
            db,
            write_options: write_options(Stall::Wait),
            impatient_options: write_options(Stall::GiveUp),
            damage: OnceLock::new(),
            block_cache: Some(cache),
            block_cache_bytes,
            merges,
            collecting: Mutex::default(),
            directory: Directory { path: path.to_owned(), retired: AtomicBool::new(false), lock: None },
        };
        engine.verify_blob_files()?;
        Ok(engine)
    }

    /// Opens the database as it was last flushed, and writes nothing. Returns `None` if there is no database at `path`, or if its creation
    /// was interrupted.
    pub fn open_read_only(path: &Path) -> Result<Option<Self>, EngineError> {
        let has_rows = has_rows(path)?;
        if !has_rows && matches!(path.join("CURRENT").try_exists(), Ok(false)) {
            return Ok(None);
        }
        let mut options = Options::default();
        options.set_max_open_files(256);
        let families = Family::ALL.map(Family::name);
        let db = match DB::open_cf_for_read_only(&options, path, families, false) {
            // The manifest lacks a family.
            Err(error) if error.kind() == rocksdb::ErrorKind::InvalidArgument => {
                return if has_rows { Err(EngineError::Unreadable(error.into_string())) } else { Ok(None) };
            }
            opened => Arc::new(opened.map_err(failed)?),
        };
        let engine = Self {
            db,
            write_options: WriteOptions::default(),
            impatient_options: WriteOptions::default(),
            block_cache: None,
            block_cache_bytes: 0,
            merges: Arc::default(),
            collecting: Mutex::default(),
            damage: OnceLock::new(),
            directory: Directory { path: path.to_owned(), retired: AtomicBool::new(false), lock: None },
        };
        engine.verify_blob_files()?;
        Ok(Some(engine))
    }

    /// Keeps the data directory's `lock` until the database is closed. Its last reader closes it, perhaps after the store has stopped, and
    /// RocksDB writes files until then.
    pub fn holding(mut self, lock: Arc<File>) -> Self {
        self.directory.lock = Some(lock);
        self
    }

    /// Returns the first data corruption that any caller of the engine has encountered. It is kept in the engine because errors lose their
    /// type when they pass through openraft and the public API.
    pub fn damage(&self) -> Option<&Damage> {
        self.damage.get().or(self.merges.failure())
    }

    /// If `error` reports data corruption, and the engine has recorded none yet, records it. Returns `error` unchanged.
    pub fn note(&self, error: EngineError) -> EngineError {
        if let Some(damage) = error.damage() {
            self.damage.get_or_init(|| damage);
            // Merges do not read blob files.
            if files::is_about_a_table(&error) {
                self.merges.stop();
            }
        }
        error
    }

    fn failed(&self, error: rocksdb::Error) -> EngineError {
        self.note(failed(error))
    }

    /// Returns the size in bytes of the block cache that the database was opened with.
    pub fn block_cache_bytes(&self) -> usize {
        self.block_cache_bytes
    }

    /// Frees the cached blocks. RocksDB would keep even those of deleted files until the cache is full.
    pub fn clear_block_cache(&self) {
        if let Some(mut cache) = self.block_cache.clone() {
            cache.set_capacity(0);
            cache.set_capacity(self.block_cache_bytes);
        }
    }

    /// Marks this database as replaced by another, so that its files are deleted when its last view is dropped.
    pub fn retire(&self) {
        self.directory.retired.store(true, Ordering::SeqCst);
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("every family was opened")
    }

    /// Writes a batch atomically.
    pub fn commit(&self, writes: &WriteSet) -> Result<(), EngineError> {
        self.commit_applied(writes, false, Stall::Wait).map(drop)
    }

    /// Writes a batch like [`Self::commit`]. Returns false if it has given up at a stall, and written nothing.
    ///
    /// If it `uses_references`, each large value is stored only once: the row in the column family `current` holds a reference to the value
    /// in `rev` instead of a copy. The data directory's format must support that.
    pub fn commit_applied(&self, writes: &WriteSet, uses_references: bool, stall: Stall) -> Result<bool, EngineError> {
        // A batch that grows copies all its values each time. A row's header and that of the batch are shorter than this.
        const HEADER_BYTES: usize = 16;
        let rows = Family::ALL.into_iter().flat_map(|family| writes.family(family));
        let bytes = rows.map(|(key, change)| HEADER_BYTES + key.len() + change.as_ref().map_or(0, Bytes::len));
        let mut batch = WriteBatch::with_capacity_bytes(HEADER_BYTES + bytes.sum::<usize>());
        for family in Family::ALL {
            let handle = self.family(family);
            for (key, change) in writes.family(family) {
                match change {
                    Some(value) => {
                        let reference =
                            if uses_references { references::in_place_of(family, value, writes) } else { None };
                        batch.put_cf(handle, key, reference.as_deref().unwrap_or(value));
                    }
                    None => batch.delete_cf(handle, key),
                }
            }
        }
        let options = if stall == Stall::Wait { &self.write_options } else { &self.impatient_options };
        match self.db.write_opt(batch, options) {
            Ok(()) => Ok(true),
            Err(error) if stall == Stall::GiveUp && error.kind() == rocksdb::ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(self.failed(error)),
        }
    }

    /// Makes everything written so far durable.
    pub fn flush(&self) -> Result<(), EngineError> {
        // This fails while RocksDB waits for space. So would the flush, but it would also queue a job that takes a second, and
        // RocksDB resumes only once that queue is empty: a caller that retries would keep it stopped forever.
        self.commit(&WriteSet::default())?;
        let handles: Vec<_> = Family::ALL.iter().map(|family| self.family(*family)).collect();
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db.flush_cfs_opt(&handles, &options).map_err(|error| self.failed(error))
    }

    /// Stops RocksDB's background threads, which must not be running when the process exits. Nothing can be flushed after this.
    pub fn rest(&self) {
        self.db.cancel_all_background_work(true);
    }

    /// Returns the sum of a numeric RocksDB property over `families`.
    fn property(&self, families: &[Family], name: &str) -> u64 {
        let of = |family: &Family| self.db.property_int_value_cf(self.family(*family), name);
        families.iter().flat_map(of).flatten().sum()
    }

    /// Returns the size of the table files in bytes, which is the most that [`Self::compact`] rewrites.
    pub fn table_bytes(&self) -> u64 {
        self.property(&Family::ALL, "rocksdb.live-sst-files-size")
    }

    /// Returns the disk space in bytes that a database built from this one's rows takes at most. It holds a large value twice where this
    /// one holds a reference. The large values in `current` are such second copies already.
    pub fn copy_bytes(&self) -> u64 {
        let second_copies = self.property(&[Family::Current], "rocksdb.total-blob-file-size");
        2 * self.size().0.saturating_sub(second_copies)
    }

    /// Returns the number of bytes on disk, and an estimate of how many of them are live data. The estimate counts each value once,
    /// although the column family `current` holds copies of values that are also in the history.
    pub fn size(&self) -> (u64, u64) {
        let sum = |families: &[Family], name: &str| self.property(families, name);
        let (memory, files, live) =
            ("rocksdb.cur-size-all-mem-tables", "rocksdb.total-sst-files-size", "rocksdb.estimate-live-data-size");
        let blobs = sum(&Family::ALL, "rocksdb.total-blob-file-size");
        let disk = blobs + sum(&Family::ALL, files) + sum(&Family::ALL, memory);
        let once = [Family::Kv, Family::Rev, Family::Leases, Family::Meta];
        (disk, (sum(&once, live) + sum(&once, memory)).min(disk))
    }
}

/// A bulk writer that writes rows in batches of bounded size, for a database that is not in use yet.
pub struct Bulk<'a> {
    engine: &'a Engine,
    batch: WriteBatch,
}

impl<'a> Bulk<'a> {
    pub fn new(engine: &'a Engine) -> Self {
        Self { engine, batch: WriteBatch::default() }
    }

    pub fn put(&mut self, family: Family, key: &[u8], value: &[u8]) -> Result<(), EngineError> {
        self.batch.put_cf(self.engine.family(family), key, value);
        if self.batch.size_in_bytes() >= limits::BULK_BATCH_BYTES {
            self.write()?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), EngineError> {
        let batch = std::mem::take(&mut self.batch);
        let written = self.engine.db.write_opt(batch, &self.engine.write_options);
        written.map_err(failed)
    }

    /// Writes the rows that are still buffered to the database. The rows are not durable until the database is flushed.
    pub fn finish(mut self) -> Result<(), EngineError> {
        self.write()
    }
}

fn write_options(stall: Stall) -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options.set_no_slowdown(stall == Stall::GiveUp);
    options
}

/// Returns the descriptor of the default column family, which stays empty. Its write buffer still matters: after a flush has found the disk
/// full, RocksDB rejects writes until the largest write buffer of any family fits on the disk, and the default of 64 MiB is more than the
/// whole reserve.
fn default_family() -> ColumnFamilyDescriptor {
    let mut options = Options::default();
    options.set_write_buffer_size(limits::WRITE_BUFFER_BYTES);
    ColumnFamilyDescriptor::new(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, options)
}

fn family_options(family: Family, cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_format_version(5);
    // Changes are mostly read in order, and neighbours are much alike: large blocks compress far better.
    table.set_block_size(if family == Family::Rev { 32 << 10 } else { 8 << 10 });
    let mut options = Options::default();
    if family == Family::Current {
        table.set_bloom_filter(10.0, false);
        // A create looks for a key that is not there.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.005);
    }
    options.set_block_based_table_factory(&table);
    blobs::configure(family, &mut options);
    // On every level. A state of less than 64 MiB has only one level below the flushed files, and each merge rewrites all of it.
    options.set_compression_type(DBCompressionType::Lz4);
    if matches!(family, Family::Kv | Family::Rev) {
        // Here compaction removes: without this the space would come back only when other rows cause a merge.
        options.add_compact_on_deletion_collector_factory(
            limits::TOMBSTONE_WINDOW_ROWS,
            limits::TOMBSTONES_IN_WINDOW,
            limits::TOMBSTONE_SHARE,
        );
    }
    options.set_write_buffer_size(limits::WRITE_BUFFER_BYTES);
    options.set_arena_block_size(128 * 1024);
    options.set_max_write_buffer_number(6);
    options.set_target_file_size_base(16 * 1024 * 1024);
    options.set_max_bytes_for_level_base(64 * 1024 * 1024);
    // Slow down late: apply must not stand still while a slow disk takes the flushes.
    options.set_level_zero_slowdown_writes_trigger(40);
    options.set_level_zero_stop_writes_trigger(80);
    options
}

fn get(engine: &Engine, options: &ReadOptions, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
    let found =
        engine.db.get_pinned_cf_opt(engine.family(family), key, options).map_err(|error| engine.failed(error))?;
    let Some(stored) = found else {
        return Ok(None);
    };
    let resolved = match family {
        Family::Current => engine.resolve(options, &stored)?,
        _ => None,
    };
    Ok(Some(resolved.map_or_else(|| Bytes::copy_from_slice(&stored), Bytes::from)))
}

/// Visits the rows of a key range. A row that holds a reference to a large value is visited with that value, until `visit` returns
/// [`Step::NextHead`]. `options` may be called more than once, and must return read options for the same snapshot each time.
fn scan(
    engine: &Engine,
    options: impl Fn() -> ReadOptions,
    family: Family,
    start: &[u8],
    end: Option<&[u8]>,
    visit: &mut Visit<'_>,
) -> Result<(), EngineError> {
    if family != Family::Current {
        return scan_stored(engine, options(), family, start, end, visit);
    }
    let for_values = options();
    let mut wants_value = true;
    scan_stored(engine, options(), family, start, end, &mut |key, stored| {
        let step = if wants_value {
            visit(key, engine.resolve(&for_values, stored)?.as_deref().unwrap_or(stored))?
        } else {
            visit(key, Reference::decode(stored).map_or(stored, |reference| reference.head))?
        };
        wants_value &= step != Step::NextHead;
        Ok(step)
    })
}

/// Calls `visit` for each row of a key range, exactly as it is stored. A row that only refers to a large value stored elsewhere is passed
/// as that reference, and the value is not looked up.
fn scan_stored(
    engine: &Engine,
    mut options: ReadOptions,
    family: Family,
    start: &[u8],
    end: Option<&[u8]>,
    visit: &mut Visit<'_>,
) -> Result<(), EngineError> {
    if let Some(end) = end {
        if end <= start {
            return Ok(());
        }
        options.set_iterate_upper_bound(end);
    }
    let mut rows = engine.db.raw_iterator_cf_opt(engine.family(family), options);
    rows.seek(start);
    while let Some((key, value)) = rows.item() {
        match visit(key, value).map_err(|error| engine.note(error))? {
            Step::Next | Step::NextHead => rows.next(),
            Step::Seek(to) => rows.seek(to),
            Step::Stop => return Ok(()),
        }
    }
    rows.status().map_err(|error| engine.failed(error))
}

/// Reads directly from the database, without a snapshot. Fetching one row of the column family `current` may take two reads, and a write
/// could happen between them. So only the code that writes to that column family may read it this way.
impl Read for Engine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        get(self, &ReadOptions::default(), family, key)
    }

    fn scan(&self, family: Family, start: &[u8], end: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        scan(self, ReadOptions::default, family, start, end, visit)
    }
}

impl Snapshot {
    /// Takes a snapshot of the engine's current state.
    pub fn take(engine: &Arc<Engine>) -> Self {
        Snapshot::new(engine.clone(), |engine| engine.db.snapshot())
    }

    /// Returns the database from which this snapshot was taken.
    pub fn engine(&self) -> &Arc<Engine> {
        self.borrow_owner()
    }

    /// Visits all rows of a column family once, without filling the block cache.
    pub fn scan_all(&self, family: Family, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        scan(self.engine(), || self.scan_options(), family, &[], None, visit)
    }

    /// Visits all rows like [`Self::scan_all`], but passes references to large values as they are stored.
    pub fn scan_all_stored(&self, family: Family, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        scan_stored(self.engine(), self.scan_options(), family, &[], None, visit)
    }

    fn scan_options(&self) -> ReadOptions {
        let mut options = self.options();
        options.fill_cache(false);
        options.set_readahead_size(limits::SCAN_READAHEAD_BYTES);
        options
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_snapshot(self.borrow_dependent());
        options
    }
}

impl Read for Snapshot {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        get(self.borrow_owner(), &self.options(), family, key)
    }

    fn scan(&self, family: Family, start: &[u8], end: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        scan(self.borrow_owner(), || self.options(), family, start, end, visit)
    }
}
