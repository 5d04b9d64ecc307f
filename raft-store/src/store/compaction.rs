//! Background compaction: watches the compaction floor and removes unreadable revisions in small steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::quota::Quota;
use crate::disk::{Disk, FOR_STATE, is_disk_full};
use crate::engine::Snapshot;
use crate::fault;
use crate::limits;
use crate::metrics::Metrics;
use crate::mvcc::compact::{self, Cleaned};
use crate::mvcc::engine::{EngineError, Family, Read, WriteSet};
use crate::raft::{Applied, load_applied};
use crate::repair::Repairs;

/// Bytes of the changes that were removed since the last flush. A flush writes and syncs a dozen files, which is more than an
/// idle cluster writes between two compactions.
struct Unflushed(AtomicUsize);

impl Unflushed {
    fn is_due(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= limits::REMOVED_BYTES_PER_FLUSH
    }

    fn add(&self, view: &dyn Read, removals: &WriteSet) -> Result<(), EngineError> {
        let rows = removals.family(Family::Rev);
        if rows.len() >= limits::REMOVED_ROWS_PER_FLUSH {
            self.0
                .store(limits::REMOVED_BYTES_PER_FLUSH, Ordering::Relaxed);
        }
        for key in rows.keys().take_while(|_| !self.is_due()) {
            let bytes = view.get(Family::Rev, key)?.map_or(0, |row| row.len());
            self.0.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Cleans up behind the floor until the store stops; publishes its progress.
pub async fn clean(
    view: Arc<ArcSwap<Applied>>,
    mut floor: watch::Receiver<i64>,
    cleaned: watch::Sender<i64>,
    quota: Arc<Quota>,
    disk: Arc<Disk>,
    repairs: Arc<Repairs>,
    metrics: Metrics,
) {
    // What the previous process left is not known.
    let unflushed = Arc::new(Unflushed(limits::REMOVED_BYTES_PER_FLUSH.into()));
    loop {
        let target = *floor.borrow_and_update();
        metrics.compacted_revision.set(target);
        let (view, quota, own_disk) = (view.clone(), quota.clone(), disk.clone());
        let unflushed = unflushed.clone();
        let step = move || {
            own_disk.retry_blocking(FOR_STATE, || {
                clean_and_flush(&view, target, &quota, &own_disk, &unflushed)
            })
        };
        match crate::threads::spawn_blocking(step).await {
            Ok(Ok(())) => drop(cleaned.send_replace(target)),
            Ok(Err(error)) if disk.is_closed() && is_disk_full(&error) => return,
            // As for every other write of the state. To go on would leave those waiting who asked for it.
            Ok(Err(error)) => repairs.end_process("cleaning up after a compaction", &error),
            Err(error) if error.is_panic() => {
                tracing::error!(
                    "the cleanup after a compaction panicked; the next compaction resumes it"
                );
            }
            Err(_) => return,
        }
        if floor.changed().await.is_err() {
            return;
        }
    }
}

fn clean_and_flush(
    view: &ArcSwap<Applied>,
    floor: i64,
    quota: &Quota,
    disk: &Disk,
    unflushed: &Unflushed,
) -> Result<(), EngineError> {
    let removed = clean_to(view, floor, unflushed)?;
    if removed {
        // The present view still sees what was removed, and while nobody writes it stays.
        renew(view)?;
    }
    // What can wait must not use up the reserve.
    if !disk.has_space_for(FOR_STATE.bytes) {
        return Ok(());
    }
    let engine = view.load().snapshot.engine().clone();
    // Removed rows occupy space until files are merged, which files full of removals cause. All of them are merged where space
    // is scarce.
    if removed && unflushed.is_due() {
        engine.flush()?;
        unflushed.0.store(0, Ordering::Relaxed);
    }
    if quota.is_scarce(engine.size().1) {
        engine.compact();
    }
    engine.collect_blobs(|blobs| {
        blobs.garbage > blobs.live + limits::BLOB_GARBAGE_BYTES
            && disk.has_space_for(blobs.live + FOR_STATE.bytes)
    })
}

/// Replaces the current view by one of the same state, if that still is the newest.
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

/// Whether there was anything to do.
fn clean_to(
    view: &ArcSwap<Applied>,
    floor: i64,
    unflushed: &Unflushed,
) -> Result<bool, EngineError> {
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
        at = compact::step(
            &view.snapshot,
            at,
            floor,
            limits::COMPACTION_STEP_REVISIONS,
            &mut writes,
        )?;
        unflushed.add(&view.snapshot, &writes)?;
        fault::before_cleaning().map_err(|error| EngineError::Io(error.to_string()))?;
        engine.commit(&writes)?;
        writes.clear();
    }
    Ok(behind)
}
