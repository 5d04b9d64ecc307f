//! Background compaction: whenever the compaction revision advances, it removes the revisions that can no longer be read, in small steps.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::damage::Damage;
use crate::disk::{Disk, FOR_STATE, WriteError};
use crate::engine::Snapshot;
use crate::fault;
use crate::limits;
use crate::metrics::Metrics;
use crate::mvcc::compact::{self, Cleaned};
use crate::mvcc::engine::{EngineError, Family, Read, WriteSet};
use crate::mvcc::rows::Rows;
use crate::mvcc::usage;
use crate::planted::{Bug, planted};
use crate::raft::{Applied, load_applied};
use crate::repair::Repairs;

/// The amount of data that compactions have removed but that still takes disk space. The space is not reclaimed after every compaction,
/// because reclaiming it would write more to the disk than an idle cluster writes between two compactions.
struct Removed {
    /// The number of changes that the latest compaction removed.
    rows: usize,
    /// The number of bytes of old key versions that compaction has removed since the database was last flushed.
    bytes: usize,
    /// The number of bytes of large values (those in RocksDB blob files) that were removed since the store last had RocksDB compact its
    /// tables.
    blob_bytes: u64,
}

impl Removed {
    /// Counts the rows that `removals` removes from `view`, and returns their bytes.
    fn add(&mut self, view: &dyn Read, removals: &WriteSet) -> Result<u64, EngineError> {
        let mut total = 0;
        for key in removals.family(Family::Rev).keys() {
            let bytes = view.get(Family::Rev, key)?.map_or(0, |row| usage::of_row(key, &row));
            total += bytes;
            self.rows += 1;
            if bytes >= limits::BLOB_BYTES {
                self.blob_bytes += bytes;
            }
        }
        self.bytes += total as usize;
        Ok(total)
    }

    fn is_worth_a_flush(&self) -> bool {
        self.rows >= limits::REMOVED_ROWS_PER_FLUSH || self.bytes >= limits::REMOVED_BYTES_PER_FLUSH
    }
}

/// The outcome of the last cleanup after a compaction.
#[derive(Clone, Debug, Default)]
pub struct Cleanup {
    /// The compacted revision for which the cleanup ran.
    pub revision: i64,
    /// The damage at which it stopped early, if it did.
    pub stopped_at: Option<Damage>,
}

/// Runs until the store stops, and deletes the history before the compacted revision that `floor` provides. It reports through `cleaned` up
/// to which revision it has finished. It stops early at damaged data: no reader sees what it leaves, and the watchdog reports the damage.
pub async fn clean(
    view: Arc<ArcSwap<Applied>>,
    rows: Arc<Mutex<Rows>>,
    mut floor: watch::Receiver<i64>,
    cleaned: watch::Sender<Cleanup>,
    disk: Arc<Disk>,
    repairs: Arc<Repairs>,
    metrics: Metrics,
) {
    // What the previous process left is not known: it may have removed every large value.
    let blob_bytes = view.load().snapshot.engine().blob_bytes();
    let removed = Arc::new(Mutex::new(Removed { rows: 0, bytes: limits::REMOVED_BYTES_PER_FLUSH, blob_bytes }));
    loop {
        let target = *floor.borrow_and_update();
        metrics.compacted_revision.set(target);
        let view = view.clone();
        let own_disk = disk.clone();
        let (removed, rows) = (removed.clone(), rows.clone());
        let step = move || {
            own_disk
                .retry_blocking(FOR_STATE, || clean_and_flush(&view, target, &own_disk, &mut removed.lock()))
                .inspect(|()| clear_caches(&view, &rows))
                .map_err(|error| view.load().snapshot.engine().note(error))
        };
        match crate::threads::spawn_blocking(step).await {
            Ok(Ok(())) => drop(cleaned.send_replace(Cleanup { revision: target, stopped_at: None })),
            Ok(Err(error)) if error.damage().is_some() && !planted(Bug::EndAtCleanup) => {
                tracing::error!(%error, "the cleanup after a compaction stopped at damaged data, and frees no space beyond it");
                cleaned.send_replace(Cleanup { revision: target, stopped_at: error.damage() });
            }
            Ok(Err(error)) if disk.is_closed() && error.is_disk_full() => return,
            // As for every other write of the state. To go on would leave those waiting who asked for it.
            Ok(Err(error)) => repairs.end_process("cleaning up after a compaction", &error),
            Err(error) if error.is_panic() => {
                tracing::error!("the cleanup after a compaction panicked; the next compaction resumes it");
            }
            Err(_) => return,
        }
        if floor.changed().await.is_err() {
            return;
        }
    }
}

/// Clears RocksDB's block cache and the store's row cache after a compaction, because most of their content was used only once or has since
/// been removed. Data that is in use is cached again when it is next read.
fn clear_caches(view: &ArcSwap<Applied>, rows: &Mutex<Rows>) {
    view.load().snapshot.engine().clear_block_cache();
    let old = std::mem::take(&mut *rows.lock());
    // Apply does not wait while they are freed.
    drop(old);
}

fn clean_and_flush(view: &ArcSwap<Applied>, floor: i64, disk: &Disk, removed: &mut Removed) -> Result<(), EngineError> {
    removed.rows = 0;
    let was_behind = clean_to(view, floor, removed)?;
    if was_behind {
        // The present view still sees what was removed, and while nobody writes it stays.
        renew(view)?;
    }
    // What can wait must not use up the reserve.
    if !disk.has_space_for(FOR_STATE.bytes) {
        return Ok(());
    }
    let engine = view.load().snapshot.engine().clone();
    // Removed rows occupy space until files are merged, which files full of removals cause.
    if was_behind && removed.is_worth_a_flush() {
        engine.flush()?;
        removed.bytes = 0;
    }
    // The old files go only at the end. Until then the copy must not make the disk low, or else take what the state's own writes need.
    let margin = 2 * if disk.has_space_for(disk.enough().bytes) { limits::DISK_RESERVE_BYTES } else { FOR_STATE.bytes };
    let can_copy = |bytes: u64| disk.has_space_for(bytes + margin);
    // A blob becomes garbage only when a merge drops the reference to it.
    let tables = engine.table_bytes();
    let frees_blobs = removed.blob_bytes > tables.max(limits::BLOB_GARBAGE_BYTES) && can_copy(tables);
    if frees_blobs {
        engine.compact();
        removed.blob_bytes = 0;
    }
    engine.collect_blobs(|blobs| blobs.garbage > blobs.live + limits::BLOB_GARBAGE_BYTES, can_copy)
}

/// Gives the readers' `view` a new RocksDB snapshot of the same state, which releases the old snapshot. Does nothing if a newer batch has
/// been written since the view was created.
fn renew(view: &ArcSwap<Applied>) -> Result<(), EngineError> {
    let old = view.load_full();
    let snapshot = Snapshot::take(old.snapshot.engine());
    // Otherwise a batch was written whose view comes right away.
    if load_applied(&snapshot)?.0 == old.log_id {
        let new = Applied {
            horizon: old.horizon,
            log_id: old.log_id,
            alarms: old.alarms.clone(),
            auth: old.auth.clone(),
            snapshot,
        };
        view.compare_and_swap(&old, Arc::new(new));
    }
    Ok(())
}

/// Removes the history below `floor`, and returns whether there was anything to remove.
fn clean_to(view: &ArcSwap<Applied>, floor: i64, removed: &mut Removed) -> Result<bool, EngineError> {
    let mut writes = WriteSet::default();
    let mut engine = view.load().snapshot.engine().clone();
    let mut at = Cleaned::load(&*engine)?;
    let behind = !at.has_reached(floor);
    while !at.has_reached(floor) {
        let view = view.load_full();
        // The state may have been replaced by another, which has been cleaned up as far as it says.
        if !Arc::ptr_eq(&engine, view.snapshot.engine()) {
            engine = view.snapshot.engine().clone();
            at = Cleaned::load(&*engine)?;
            continue;
        }
        at = compact::step(&view.snapshot, at, floor, limits::COMPACTION_STEP_REVISIONS, &mut writes)?;
        let bytes = removed.add(&*engine, &writes)?;
        if let Some(before) = usage::REMOVED.load(&*engine)? {
            usage::REMOVED.save(before + bytes, &mut writes);
        }
        fault::before_cleaning().map_err(EngineError::from)?;
        engine.commit(&writes)?;
        writes.clear();
    }
    Ok(behind)
}
