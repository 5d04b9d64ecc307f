//! A running member checks every second that its files are still there, and whether a read has found its state damaged.

use std::sync::atomic::Ordering;

use arc_swap::ArcSwap;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::prober::Prober;
use super::state_machine::Applied;
use crate::damage::{Damage, is_bad_block};
use crate::limits;
use crate::repair::Defect;
use crate::repair::policy::{Action, Prospect, Verdict, decide};
use crate::threads::spawn_blocking;

/// Periodically checks that the member's files exist and are undamaged. Never returns.
pub async fn watch_files(prober: &Prober, view: &ArcSwap<Applied>) {
    let own = &prober.integrity;
    let mut damaged_since = None;
    loop {
        sleep(limits::DISK_LOOK_INTERVAL).await;
        let engine = view.load().snapshot.engine().clone();
        let (log, repairs, measured) = (own.log.clone(), own.repairs.clone(), engine.clone());
        let has_others = own.log.durable_commit() > 0 && prober.raft.voter_ids().count() > 1;
        // One job, because each wakes two threads.
        let look = move || {
            repairs.forget_deleted();
            if has_others {
                repairs.note_other_members();
            }
            (log.restore_deleted(), repairs.check_directory(), measured.copy_bytes())
        };
        let Ok((restored, deleted, copy_bytes)) = spawn_blocking(look).await else {
            continue;
        };
        note_restored_log(prober, restored).await;
        let damage = deleted.or_else(|| engine.damage().cloned());
        own.damage.lock().clone_from(&damage);
        own.copy_bytes.store(copy_bytes, Ordering::Relaxed);
        damaged_since = damage.as_ref().and(damaged_since.or(Some(Instant::now())));
        // The others hear of the damage first. Two members that are hit at once must not count on each other.
        let is_reported = damaged_since.is_some_and(|since| since.elapsed() > limits::PROBE_INTERVAL * 3 / 2);
        if let Some(damage) = damage.filter(|_| is_reported) {
            let cause = damage.to_string();
            let prospect =
                if own.disk.require_space(copy_bytes) { prober.prospect_of_repair() } else { Prospect::Later };
            if decide(&Verdict::BadBlock(cause.clone()), prospect) == Action::AwaitRepair {
                own.end_for_repair(Defect::Unreadable, &cause);
            }
        }
        drop(engine);
        flush_members(prober).await;
    }
}

/// Acts on the attempt to recreate deleted Raft log segments from the files that are still open. If the log has lost entries, the member
/// stops, because it no longer has entries that it has acknowledged.
async fn note_restored_log(prober: &Prober, restored: std::io::Result<bool>) {
    const WRITTEN_BACK: &str = "files of the Raft log (*.log) were deleted, and were written back from the open files";
    let own = &prober.integrity;
    match restored {
        Ok(true) => {
            tracing::error!("{WRITTEN_BACK}; they hold the store's data and must not be deleted");
            own.record(WRITTEN_BACK.to_owned()).await;
        }
        Err(error) => match error.downcast::<Damage>() {
            Ok(damage) => own.end_for_repair(Defect::Unreadable, &damage.to_string()),
            Err(error) if is_bad_block(&error) => {
                own.end_for_repair(Defect::Unreadable, &format!("the log is damaged: {error}"))
            }
            Err(error) => {
                tracing::error!(%error, "failed to check the files of the Raft log, or to write deleted ones back; retrying")
            }
        },
        Ok(false) => {}
    }
}

/// Flushes the state to disk after a membership change. If the log is then lost, the next start can tell from the state that a log existed,
/// and which members can repair this one.
async fn flush_members(prober: &Prober) {
    let is_due = {
        let metrics = prober.raft.metrics();
        let metrics = metrics.borrow_watched();
        let changed = *metrics.committed_membership_config.log_id();
        metrics.snapshot < changed && changed <= metrics.last_applied
    };
    if is_due && prober.integrity.disk.has_space_for(limits::DISK_RESERVE_BYTES) {
        // It fails only once Raft has stopped.
        let _ = prober.raft.trigger().snapshot().await;
    }
}
