//! What a running member knows about its own data and identity: whether it may vote, and when it has to end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::query::{Condition, LogSummary};
use super::relocation::has_spare_voter;
use super::state_machine::{Applied, StateMachine};
use super::types::{LogId, TypeConfig};
use crate::disk::{Disk, is_disk_full};
use crate::log::{EntryMark, LogHandle};
use crate::planted::{Bug, planted};
use crate::repair::{Defect, Repairs};
use crate::threads::spawn_blocking;
use crate::{Config, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

pub struct Integrity {
    pub log: LogHandle,
    pub disk: Arc<Disk>,
    pub repairs: Arc<Repairs>,
    /// Chosen at random by each start.
    pub process: u64,
    /// As configured, sorted.
    pub peer_urls: Vec<String>,
    pub may_move: bool,
    pub hash_mismatch: AtomicBool,
    /// Damage of the state that the member goes on with, because the others have no majority without it.
    pub damage: Mutex<Option<String>>,
    /// The first comparison of hashes is over, and has not ended the member.
    pub verified: watch::Sender<bool>,
    /// Why the member has to end.
    pub ending: watch::Sender<Option<String>>,
    is_ending: AtomicBool,
}

impl Integrity {
    pub fn new(config: &Config, log: LogHandle, disk: Arc<Disk>, repairs: Arc<Repairs>) -> Self {
        let mut peer_urls = config.peer_urls.clone();
        peer_urls.sort();
        Self {
            log,
            disk,
            repairs,
            process: rand::random(),
            peer_urls,
            may_move: config.peer_urls_may_change,
            hash_mismatch: AtomicBool::new(false),
            damage: Mutex::default(),
            verified: watch::Sender::new(false),
            ending: watch::Sender::new(None),
            is_ending: AtomicBool::new(false),
        }
    }

    pub fn may_vote(&self) -> bool {
        (!self.repairs.is_pending() || planted(Bug::VoteDuringRepair))
            && !self.is_ending()
            && self.disk.hung().is_none()
    }

    /// Whether the member knows that its data is wrong, or that another process is the member.
    pub fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed)
    }

    pub fn end(&self, why: String) {
        if !self.is_ending.swap(true, Ordering::Relaxed) {
            self.ending.send_replace(Some(why));
        }
    }

    /// Ends the member, and has its next start repair it.
    pub fn end_for_repair(&self, defect: Defect, cause: &str) {
        self.repairs.require(defect, cause);
        self.end(format!("{cause}; the next start repairs this member"));
    }

    pub fn summary(&self, raft: &Raft) -> LogSummary {
        let committed = raft.data_metrics().borrow_watched().local_committed;
        let mark = |id: LogId| {
            self.log
                .mark(id.index)
                .filter(|mark| mark.id == id)
                .unwrap_or(EntryMark { id, origin: None })
        };
        LogSummary {
            condition: if self.repairs.is_pending() {
                Condition::Repairing
            } else {
                Condition::Normal
            },
            vote: self.log.vote(),
            committed: committed.map(mark),
            last: self.log.last().max(committed).map(mark),
            repair_number: self.repairs.number(),
            may_move: self.may_move,
        }
    }

    /// Checks every second that the member's files are still there, and that no read has found the state damaged. Never returns.
    pub async fn watch_files(&self, raft: &Raft, view: &ArcSwap<Applied>) {
        loop {
            tokio::time::sleep(limits::DISK_LOOK_INTERVAL).await;
            let (log, repairs) = (self.log.clone(), self.repairs.clone());
            let has_others = self.log.durable_commit() > 0 && raft.voter_ids().count() > 1;
            let check = move || {
                repairs.forget_deleted();
                if has_others {
                    repairs.note_other_members();
                }
                log.restore_deleted()
            };
            match spawn_blocking(check).await {
                Ok(Ok(true)) => self.record_restored().await,
                Ok(Err(error)) if is_disk_full(&error) => {
                    tracing::error!(%error, "files of the Raft log were deleted: free up space, so that they can be written back")
                }
                Ok(Err(error)) => {
                    self.end_for_repair(Defect::Unreadable, &format!("the log is damaged: {error}"))
                }
                Ok(Ok(false)) | Err(_) => {}
            }
            let repairs = self.repairs.clone();
            let deleted = spawn_blocking(move || repairs.check_directory())
                .await
                .unwrap_or_default();
            match deleted.or_else(|| view.load().snapshot.engine().damage().cloned()) {
                Some(damage) if has_spare_voter(raft) => {
                    self.end_for_repair(Defect::Unreadable, &damage)
                }
                damage => *self.damage.lock() = damage,
            }
            self.flush_members(raft).await;
        }
    }

    async fn record_restored(&self) {
        const CAUSE: &str =
            "files of the Raft log (*.log) were deleted, and were written back from the open files";
        tracing::error!("{CAUSE}; they hold the store's data and must not be deleted");
        let repairs = self.repairs.clone();
        if let Ok(Err(error)) = spawn_blocking(move || repairs.record_local(CAUSE)).await {
            tracing::warn!(%error, "failed to record a repair");
        }
    }

    /// Flushes the state after a change of members. A start without the log then sees that there was one, and who can repair it.
    async fn flush_members(&self, raft: &Raft) {
        let is_due = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let changed = *metrics.committed_membership_config.log_id();
            metrics.snapshot < changed && changed <= metrics.last_applied
        };
        if is_due && self.disk.has_space_for(limits::DISK_RESERVE_BYTES) {
            // It fails only once Raft has stopped.
            let _ = raft.trigger().snapshot().await;
        }
    }
}
