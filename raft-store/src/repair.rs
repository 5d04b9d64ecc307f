//! The files of a repair (ADR 0095): the marker of an unfinished repair, the old data, and the list of past repairs.
//!
//! A start that finds the marker begins the repair again, so no step needs to be resumable after a crash.

mod dispute;
mod inspect;
pub mod policy;
mod waiting;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::damage::Damage;
use crate::data_dir::{DataDir, LOST_AND_FOUND, REPAIR};
use crate::fatal::end_after_write;
use crate::log::LogStorage;
use crate::mvcc::engine::EngineError;
use crate::planted::{Bug, planted};
use crate::raft::query::RepairOrder;
use crate::{OpenError, Repair, limits};
pub use inspect::{Inspection, inspect};
pub use waiting::await_leader;

const HISTORY: &str = "repairs.json";
/// The extension of an empty file that marks old data as diverged from the cluster's. The file has the same base name as the directory into
/// which a repair has moved that data.
const DIVERGED: &str = "diverged";

static RESTART_WANTED: AtomicBool = AtomicBool::new(false);

/// Returns whether a store member in this process has stopped so that its data can be repaired at its next start. The whole program should
/// then restart, because whatever it has cached from the store may be wrong.
pub fn restart_wanted() -> bool {
    RESTART_WANTED.load(Ordering::SeqCst)
}

/// The kind of defect in a member's data, as `repair.json` records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Defect {
    /// Part of the member's data cannot be read. Checksums prevent that part from being served, so the member may try to keep running if no
    /// other member can repair it.
    Unreadable,
    /// The member's data can be read, but differs from that of the other members.
    Wrong,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Marker {
    /// The id of the member that this repair marker applies to. A cluster reset gives the data directory a new member id, which invalidates
    /// the marker.
    member: u64,
    number: u64,
    defect: Defect,
    repair: Repair,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct History {
    /// The sequence number of the last repair that replaced the member's data.
    number: u64,
    repairs: Vec<Repair>,
}

fn read_marker(data_dir: &DataDir) -> io::Result<Option<Marker>> {
    match fs::read(data_dir.path().join(REPAIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        raw => Ok(Some(serde_json::from_slice(&raw?)?)),
    }
}

/// Rebuilds the warnings about diverged data, in case the list of `repairs` was lost or was rewritten by Xebec 0.4.
///
/// `directory` holds the old data that earlier repairs have replaced. A `diverged` marker file next to such data means that it contradicted
/// the cluster's data. The repair for that data is then marked as diverged, and is added to `repairs` if it is missing.
fn restore_alarms(directory: &Path, pending: Option<&Path>, repairs: &mut Vec<Repair>) {
    // The folder may be the file system's own, which only root can read.
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let file = entry.path();
        let old_data = file.with_extension("");
        let is_pending = pending.is_some_and(|path| path.file_name() == old_data.file_name());
        if file.extension().is_none_or(|end| end != DIVERGED) || !old_data.exists() || is_pending {
            continue;
        }
        let old_data = Some(old_data);
        match repairs.iter_mut().find(|repair| repair.old_data == old_data) {
            Some(listed) => listed.diverged = true,
            None => repairs.push(Repair {
                finished_unix_seconds: Some(now()),
                diverged: true,
                old_data,
                ..starting("the data had diverged")
            }),
        }
    }
}

/// Returns the path to which an unfinished repair has moved the member's old data. Returns `None` unless `data_dir` is still being filled
/// by such a repair.
pub fn moved_aside(data_dir: &DataDir) -> Option<PathBuf> {
    let marker = read_marker(data_dir).ok()??;
    marker.repair.old_data.filter(|_| marker.member == data_dir.identity.member_id)
}

/// The repair records of one data directory. No lock is held while the disk is written, because probes are answered from these records.
pub struct Repairs {
    data_dir: Arc<DataDir>,
    marker: Mutex<Option<Marker>>,
    history: Mutex<History>,
}

impl Repairs {
    pub fn load(data_dir: Arc<DataDir>) -> io::Result<Self> {
        let (marker, member) = (read_marker(&data_dir)?, data_dir.identity.member_id);
        let directory = data_dir.path().join(LOST_AND_FOUND);
        // An operator may delete the list with the old data.
        let history = fs::read(directory.join(HISTORY)).unwrap_or_default();
        let mut history: History = serde_json::from_slice(&history).unwrap_or_default();
        for repair in &mut history.repairs {
            // By its name only: the data directory may have been moved or copied.
            let name = repair.old_data.as_deref().and_then(Path::file_name);
            repair.old_data = name.map(|name| directory.join(name));
        }
        let pending = marker.as_ref().and_then(|marker| marker.repair.old_data.as_deref());
        restore_alarms(&directory, pending, &mut history.repairs);
        let is_void = marker.as_ref().is_some_and(|marker| marker.member != member);
        let repairs = Self { data_dir, marker: Mutex::new(marker), history: Mutex::new(history) };
        if is_void {
            repairs.clear()?;
        }
        Ok(repairs)
    }

    pub fn is_pending(&self) -> bool {
        self.marker.lock().is_some()
    }

    /// Returns a number that changes whenever a repair replaces this member's data. What other members have recorded about this member's
    /// data is valid only while the number stays the same.
    pub fn number(&self) -> u64 {
        self.history.lock().number
    }

    /// Returns the repairs, oldest first, including an unfinished one.
    pub fn list(&self) -> Vec<Repair> {
        let mut repairs = self.history.lock().repairs.clone();
        repairs.extend(self.marker.lock().iter().map(|marker| marker.repair.clone()));
        repairs
    }

    /// Records that a repair is needed, but only in memory and not on disk. That is enough for a defect that is detected again at every
    /// start. It also means that no repair runs if an operator restores the missing files before the next start.
    pub fn note(&self, defect: Defect, cause: &str) {
        let mut number = self.number() + 1;
        while self.old_data(number).exists() {
            number += 1;
        }
        self.marker.lock().get_or_insert(Marker {
            member: self.data_dir.identity.member_id,
            number,
            defect,
            repair: starting(cause),
        });
    }

    /// Records `defect` in a marker file, so that the member is repaired at its next start.
    pub fn require(&self, defect: Defect, cause: &str) {
        self.note(defect, cause);
        match self.save_marker() {
            Ok(()) => RESTART_WANTED.store(true, Ordering::SeqCst),
            Err(error) => {
                tracing::error!(%error, "failed to record that this member needs a repair")
            }
        }
    }

    /// Begins a repair: moves the member's Raft log and state database into a directory that keeps old data, and creates an empty log. That
    /// log holds a vote for the leader that ordered the repair. The log and the database must both be closed.
    pub fn move_aside(&self, order: RepairOrder) -> Result<(), OpenError> {
        let aside = {
            let mut marker = self.marker.lock();
            let marker = marker.as_mut().expect("a repair is pending");
            if marker.repair.old_data.is_none() && !planted(Bug::ForgetLostWrites) {
                marker.repair.diverged = order.diverged || marker.defect == Defect::Wrong;
            }
            marker.defect = Defect::Wrong;
            marker.repair.old_data.insert(self.old_data(marker.number)).clone()
        };
        self.move_to(&aside).map_err(|source| OpenError::DataDir { path: aside.clone(), source })?;
        tracing::warn!(old_data = %aside.display(), "moved this member's data aside; it takes the leader's state, and does not vote until then");
        LogStorage::begin_with_vote(&self.data_dir.log(), self.data_dir.identity.member_id, order.vote)
    }

    fn move_to(&self, aside: &Path) -> io::Result<()> {
        fs::create_dir_all(aside)?;
        self.save_marker()?;
        let is_diverged = self.marker.lock().as_ref().is_some_and(|marker| marker.repair.diverged);
        let mark = aside.with_extension(DIVERGED);
        if is_diverged {
            File::create(mark)?;
        } else if mark.exists() {
            // It is left from deleted data with this number.
            fs::remove_file(mark)?;
        }
        self.data_dir.mark_joined()?;
        // With an identity, the old data is a data directory that can be opened.
        let mut identity = self.data_dir.identity.without_generations();
        identity.format = self.data_dir.format();
        self.data_dir.write(&aside.join("store.json"), &identity)?;
        for (from, to) in [(self.data_dir.log(), aside.join("log")), (self.data_dir.state(), aside.join("state"))] {
            fs::create_dir_all(&from)?;
            if to.exists() {
                // An earlier attempt has moved the old data, and this is what it received.
                fs::remove_dir_all(from)?
            } else {
                fs::rename(from, to)?
            }
        }
        aside.ancestors().take(3).try_for_each(|directory| File::open(directory)?.sync_all())
    }

    /// Marks the pending repair of this member's data as finished. Call it once the member again holds, durably, every log entry that it
    /// may have acknowledged before the repair.
    pub fn finish(&self) -> io::Result<()> {
        let marker = self.marker.lock().clone().expect("a repair is pending");
        self.history.lock().number = marker.number;
        self.record(marker.repair)?;
        self.clear()
    }

    /// Records a repair of this member's data directory that the member made by itself, without data from another member. `cause` describes
    /// what had happened.
    pub fn record_local(&self, cause: &str) -> io::Result<()> {
        self.record(starting(cause))
    }

    fn record(&self, repair: Repair) -> io::Result<()> {
        let mut history = self.history.lock().clone();
        // The same repair may have come this far before a crash. Of local repairs, the last is enough.
        history.repairs.retain(|other| (&other.cause, &other.old_data) != (&repair.cause, &repair.old_data));
        history.repairs.push(Repair { finished_unix_seconds: Some(now()), ..repair });
        let directory = self.data_dir.path().join(LOST_AND_FOUND);
        let with_data = history.repairs.iter_mut().rev().filter(|repair| repair.old_data.is_some() && !repair.diverged);
        for outdated in with_data.skip(limits::OLD_DATA_KEPT).filter_map(|repair| repair.old_data.take()) {
            // An operator may have deleted it.
            let _ = fs::remove_dir_all(outdated);
        }
        let mut excess = history.repairs.len().saturating_sub(limits::REPAIRS_KEPT);
        history.repairs.retain(|repair| {
            let is_dropped = excess > 0 && repair.old_data.is_none();
            excess -= usize::from(is_dropped);
            !is_dropped
        });
        fs::create_dir_all(&directory)?;
        self.data_dir.write(&directory.join(HISTORY), &history)?;
        *self.history.lock() = history;
        Ok(())
    }

    /// Updates the list of past repairs, so that it no longer names directories of old data that an operator has deleted. This call blocks.
    pub fn forget_deleted(&self) {
        let listed = self.list().into_iter().filter_map(|repair| repair.old_data);
        let deleted: Vec<PathBuf> = listed.filter(|path| !path.exists()).collect();
        for repair in &mut self.history.lock().repairs {
            repair.old_data.take_if(|path| deleted.contains(path));
        }
    }

    /// Records in the data directory that the cluster has other members. If this member later loses its state, it then waits for them
    /// instead of creating a new cluster. This call blocks.
    pub fn note_other_members(&self) {
        if let Err(error) = self.data_dir.mark_joined() {
            tracing::debug!(%error, "failed to record that the cluster has other members; retrying");
        }
    }

    /// Checks the data directory for deleted files. Writes the identity file `store.json` again if it was deleted, and returns a `Damage`
    /// if the member's state was deleted. This call blocks.
    pub fn check_directory(&self) -> Option<Damage> {
        const CAUSE: &str = "store.json was deleted, and was written back";
        let (state, is_deleted) = (self.data_dir.state(), self.data_dir.state_is_deleted());
        let restored = match self.data_dir.restore_identity() {
            Ok(true) => self.record_local(CAUSE),
            other => other.map(drop),
        };
        if let Err(error) = restored {
            tracing::error!(%error, "failed to write the deleted store.json back");
        }
        is_deleted.then(|| Damage::State(format!("{} was deleted", state.display())))
    }

    /// Removes the marker file of the unfinished repair.
    pub fn clear(&self) -> io::Result<()> {
        match fs::remove_file(self.data_dir.path().join(REPAIR)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.and_then(|()| self.data_dir.sync())?,
        }
        *self.marker.lock() = None;
        Ok(())
    }

    /// Exits the process after a write to the state database has failed. If damaged data is the cause, the next start knows of it.
    pub fn end_process(&self, what: &str, error: &EngineError) -> ! {
        if let Some(damage) = error.damage() {
            self.require(Defect::Unreadable, &damage.to_string());
        }
        end_after_write(what, error)
    }

    fn save_marker(&self) -> io::Result<()> {
        let marker = self.marker.lock().clone();
        self.data_dir.write(&self.data_dir.path().join(REPAIR), &marker)
    }

    fn old_data(&self, number: u64) -> PathBuf {
        self.data_dir.path().join(LOST_AND_FOUND).join(format!("repair-{number}"))
    }
}

fn starting(cause: &str) -> Repair {
    Repair { cause: cause.to_owned(), started_unix_seconds: now(), ..Repair::default() }
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// self-repair.md: "A member keeps the old data from its last three repairs".
    #[test]
    fn old_data_is_kept_of_the_last_three_repairs_and_of_all_that_diverged() {
        let dir = tempfile::tempdir().unwrap();
        let repairs = Repairs::load(Arc::new(DataDir::open(dir.path(), None, || (1, 1)).unwrap())).unwrap();
        for number in 1..=6 {
            let old_data = repairs.old_data(number);
            fs::create_dir_all(&old_data).unwrap();
            repairs.record(Repair { old_data: Some(old_data), diverged: number == 1, ..starting("a cause") }).unwrap();
        }
        assert_eq!(Vec::from_iter((1..=6).filter(|number| repairs.old_data(*number).exists())), [1, 4, 5, 6]);
    }

    #[test]
    fn list_of_repairs_drops_only_the_oldest_beyond_its_limit() {
        let dir = tempfile::tempdir().unwrap();
        let repairs = Repairs::load(Arc::new(DataDir::open(dir.path(), None, || (1, 1)).unwrap())).unwrap();
        let causes = Vec::from_iter((0..=limits::REPAIRS_KEPT).map(|number| format!("cause {number}")));
        for cause in &causes {
            repairs.record_local(cause).unwrap();
        }
        assert_eq!(Vec::from_iter(repairs.list().into_iter().map(|repair| repair.cause)), &causes[1..]);
    }

    #[test]
    fn repair_does_not_reuse_the_directory_of_unlisted_old_data() {
        let dir = tempfile::tempdir().unwrap();
        let repairs = Repairs::load(Arc::new(DataDir::open(dir.path(), None, || (1, 1)).unwrap())).unwrap();
        fs::create_dir_all(repairs.old_data(1)).unwrap();
        repairs.note(Defect::Wrong, "a cause");
        repairs.finish().unwrap();
        assert_eq!(repairs.number(), 2);
    }

    #[test]
    fn saved_repair_is_pending_at_the_next_start_only_for_the_same_member() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(DataDir::open(dir.path(), None, || (1, 1)).unwrap());
        let file = dir.path().join(REPAIR);
        for (member, is_kept) in [(1, true), (2, false)] {
            let marker = Marker { member, number: 1, defect: Defect::Wrong, repair: starting("a cause") };
            data_dir.write(&file, &marker).unwrap();
            assert_eq!(Repairs::load(data_dir.clone()).unwrap().is_pending(), is_kept, "member {member}");
            assert_eq!(file.exists(), is_kept, "member {member}");
        }
    }

    #[test]
    fn repair_stays_pending_if_its_marker_cannot_be_removed() {
        let dir = tempfile::tempdir().unwrap();
        let repairs = Repairs::load(Arc::new(DataDir::open(dir.path(), None, || (1, 1)).unwrap())).unwrap();
        repairs.note(Defect::Wrong, "a cause");
        fs::create_dir(repairs.data_dir.path().join(REPAIR)).unwrap();
        assert!(repairs.clear().is_err());
        assert!(repairs.is_pending());
    }
}
