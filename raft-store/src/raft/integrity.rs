//! Tracks what a running member knows about the integrity of its own data and identity. That determines whether it may vote, and when it
//! must stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::query::{Condition, LogSummary};
use super::state_machine::{Applied, StateMachine};
use super::types::{LogId, TypeConfig};
use crate::Config;
use crate::damage::Damage;
use crate::disk::Disk;
use crate::log::LogHandle;
use crate::planted::{Bug, planted};
use crate::repair::{Defect, Repairs};
use crate::threads::spawn_blocking;

type Raft = openraft::Raft<TypeConfig, StateMachine>;

pub struct Integrity {
    pub log: LogHandle,
    pub disk: Arc<Disk>,
    pub repairs: Arc<Repairs>,
    /// The id of this process, chosen at random at each start.
    pub process: u64,
    /// This member's configured peer URLs, sorted.
    pub peer_urls: Vec<String>,
    pub may_move: bool,
    pub hash_mismatch: AtomicBool,
    /// The disk space in bytes that a copy of this member's state would take, as it was last measured.
    pub copy_bytes: AtomicU64,
    /// The damage that was found in this member's stored state, if any. The member keeps running with this damage until it can be repaired.
    pub damage: Mutex<Option<Damage>>,
    /// The index of the newest applied entry while damage keeps the next one from being applied, and `None` otherwise.
    pub stalled_at: watch::Receiver<Option<u64>>,
    /// If a leader has found that this member lost log entries, the last entry that the cluster had committed at that time. This member
    /// supports no candidate for leader whose log ends before that entry.
    known_committed: Mutex<Option<LogId>>,
    /// Whether the first comparison of this member's data hash with those of the other members has finished without stopping this member.
    pub verified: watch::Sender<bool>,
    /// The reason why the member must stop, once there is one.
    pub ending: watch::Sender<Option<String>>,
    is_ending: AtomicBool,
}

impl Integrity {
    pub fn new(
        config: &Config,
        log: LogHandle,
        disk: Arc<Disk>,
        repairs: Arc<Repairs>,
        stalled_at: watch::Receiver<Option<u64>>,
    ) -> Self {
        let mut peer_urls = config.peer_urls.clone();
        peer_urls.sort();
        Self {
            log,
            disk,
            hash_mismatch: AtomicBool::new(repairs.has_dispute()),
            repairs,
            process: rand::random(),
            peer_urls,
            may_move: config.peer_urls_may_change,
            copy_bytes: AtomicU64::new(0),
            damage: Mutex::default(),
            stalled_at,
            known_committed: Mutex::default(),
            verified: watch::Sender::new(false),
            ending: watch::Sender::new(None),
            is_ending: AtomicBool::new(false),
        }
    }

    /// Returns whether damage keeps this member from applying its log. It still appends and votes, but serves nothing.
    pub fn is_stalled(&self) -> bool {
        self.stalled_at.borrow().is_some()
    }

    /// Returns how many more bytes of free disk space this member would need to take a copy of a state like its own.
    pub fn copy_shortage(&self) -> u64 {
        let disk = self.disk.status();
        self.copy_bytes.load(Ordering::Relaxed).saturating_add(disk.enough_bytes).saturating_sub(disk.free_bytes)
    }

    pub fn may_vote(&self) -> bool {
        (!self.repairs.is_pending() || planted(Bug::VoteDuringRepair))
            && !self.is_ending()
            && self.disk.hung().is_none()
    }

    /// Returns whether a candidate whose log ends at `last` may become the leader. Its log must reach the last entry that is known to be
    /// committed. Raft itself only compares the candidate's log with this member's log, which is not enough if this member's data was
    /// rolled back to an older state.
    pub fn may_lead(&self, last: Option<LogId>) -> bool {
        last >= *self.known_committed.lock()
    }

    /// Records that this member has lost log entries. The leader has detected the loss, and is sending the entries again.
    pub async fn note_reversion(&self, cause: String, committed: Option<LogId>) {
        let last = self.log.last();
        let is_news = {
            let mut known = self.known_committed.lock();
            let is_news = last >= *known;
            *known = committed.max(*known);
            is_news
        };
        if is_news {
            tracing::warn!(cause, "this member has lost entries, and gets them from the leader");
            self.record(cause).await;
        }
    }

    /// Returns the damage that a read or a write of the log or the state has encountered, if any.
    pub fn damage_met(&self, view: &ArcSwap<Applied>) -> Option<Damage> {
        let of_state = view.load().snapshot.engine().damage().cloned();
        of_state.or_else(|| self.log.damage().cloned())
    }

    /// Returns whether this member must stop, because it knows that its data is wrong or that another process is the legitimate holder of
    /// its member identity.
    pub fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed)
    }

    pub fn end(&self, why: String) {
        if !self.is_ending.swap(true, Ordering::Relaxed) {
            self.ending.send_replace(Some(why));
        }
    }

    /// Stops this member, and records `defect` and `cause` so that the member is repaired at its next start.
    pub fn end_for_repair(&self, defect: Defect, cause: &str) {
        self.repairs.require(defect, cause);
        self.end(format!("{cause}; the next start repairs this member"));
    }

    pub fn summary(&self, raft: &Raft) -> LogSummary {
        let committed = raft.data_metrics().borrow_watched().local_committed;
        let mark = |id| self.log.mark_of(id);
        LogSummary {
            condition: if self.repairs.is_pending() { Condition::Repairing } else { Condition::Normal },
            vote: self.log.vote(),
            committed: committed.map(mark),
            last: self.log.last().max(committed).map(mark),
            repair_number: self.repairs.number(),
            may_move: self.may_move,
        }
    }

    /// Sets [`Self::hash_mismatch`], which says whether the hashes of the members' data differ, to `is_disputed`. Also records the value on
    /// disk for the next start.
    pub async fn set_disputed(&self, is_disputed: bool) {
        let was_disputed = self.hash_mismatch.swap(is_disputed, Ordering::Relaxed);
        // A dispute is written after each comparison, in case the disk was full before.
        if !is_disputed && !was_disputed {
            return;
        }
        let repairs = self.repairs.clone();
        if let Ok(Err(error)) = spawn_blocking(move || repairs.record_dispute(is_disputed)).await {
            tracing::warn!(%error, "failed to record whether the members' hashes differ");
        }
    }

    /// Records a repair that did not replace any of the member's data, such as recreating a deleted file. `cause` describes what happened.
    pub async fn record(&self, cause: String) {
        let repairs = self.repairs.clone();
        if let Ok(Err(error)) = spawn_blocking(move || repairs.record_local(&cause)).await {
            tracing::warn!(%error, "failed to record a repair");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::data_dir::DataDir;
    use crate::limits::LOG_SEGMENT_BYTES;
    use crate::log::LogStorage;

    fn open(path: &Path) -> Integrity {
        let data_dir = Arc::new(DataDir::open(path, None, || (1, 1)).unwrap());
        std::fs::create_dir_all(data_dir.state()).unwrap();
        let log =
            LogStorage::open(&data_dir.log(), LOG_SEGMENT_BYTES, 1, Default::default(), Arc::default(), Arc::default());
        let disk = Arc::new(Disk::new(&data_dir, 0));
        let repairs = Arc::new(Repairs::load(data_dir).unwrap());
        Integrity::new(&Config::new(path), log.unwrap().handle(), disk, repairs, watch::channel(None).1)
    }

    #[tokio::test]
    async fn member_may_not_vote_during_a_repair_or_once_it_must_stop() {
        let dir = tempfile::tempdir().unwrap();
        let integrity = open(dir.path());
        integrity.repairs.note(Defect::Wrong, "a cause");
        assert!(!integrity.may_vote());
        integrity.repairs.finish().unwrap();
        assert!(integrity.may_vote());
        integrity.end("a reason".to_owned());
        assert!(!integrity.may_vote());
    }

    #[tokio::test]
    async fn start_and_end_of_a_dispute_are_recorded_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let integrity = open(dir.path());
        for is_disputed in [true, false] {
            integrity.set_disputed(is_disputed).await;
            assert_eq!(integrity.repairs.has_dispute(), is_disputed);
        }
        std::fs::write(dir.path().join("state/dispute.json"), "").unwrap();
        assert!(integrity.repairs.has_dispute(), "a damaged record counts");
    }
}
