//! The files of a repair (ADR 0095): the marker of an unfinished one, the old data, and the list of past repairs.
//!
//! A start that finds the marker begins the repair again, so no step has to survive a crash half done.

mod waiting;

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::data_dir::{DataDir, LOST_AND_FOUND, REPAIR};
use crate::fatal::end_process;
use crate::log::LogStorage;
use crate::raft::Vote;
use crate::{OpenError, Repair, limits};
pub use waiting::{Contact, await_leader};

const HISTORY: &str = "repairs.json";

static RESTART_WANTED: AtomicBool = AtomicBool::new(false);

/// Whether a member in this process has ended in order to be repaired by its next start. The program should start again:
/// whatever it has cached of the store may be wrong.
pub fn restart_wanted() -> bool {
    RESTART_WANTED.load(Ordering::SeqCst)
}

/// Whether an error says that stored data is damaged. By its text: errors of RocksDB and openraft have nothing else.
pub fn is_damage(error: &dyn Display) -> bool {
    let text = error.to_string();
    let lost_file = text.contains("No such file")
        && [".sst", ".blob", "MANIFEST"]
            .iter()
            .any(|name| text.contains(name));
    lost_file
        || [
            "Corruption",
            "is corrupted",
            "log is damaged",
            "damaged row",
        ]
        .iter()
        .any(|sign| text.contains(sign))
}

/// What is wrong with a member's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Defect {
    /// A part cannot be read. Checksums keep it from being served, so a member that nobody can repair may try to go on.
    Unreadable,
    /// It can be read, and is not the cluster's.
    Wrong,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Marker {
    /// A reset gives the directory to another member, and voids the marker.
    member: u64,
    number: u64,
    defect: Defect,
    repair: Repair,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct History {
    /// The number of the last repair that replaced the data.
    number: u64,
    repairs: Vec<Repair>,
}

/// Where the old data is, if `data_dir` holds only what a repair has received so far.
pub fn moved_aside(data_dir: &DataDir) -> Option<PathBuf> {
    let marker: Marker =
        serde_json::from_slice(&fs::read(data_dir.path().join(REPAIR)).ok()?).ok()?;
    marker
        .repair
        .old_data
        .filter(|_| marker.member == data_dir.identity.member_id)
}

/// The repairs of one data directory. No lock is held while the disk is written: probes are answered from here.
pub struct Repairs {
    data_dir: Arc<DataDir>,
    marker: Mutex<Option<Marker>>,
    history: Mutex<History>,
}

impl Repairs {
    pub fn load(data_dir: Arc<DataDir>) -> io::Result<Self> {
        let (path, member) = (data_dir.path(), data_dir.identity.member_id);
        let marker: Option<Marker> = match fs::read(path.join(REPAIR)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            raw => Some(serde_json::from_slice(&raw?)?),
        };
        // The list only informs, and an operator may delete it with the old data.
        let history = fs::read(path.join(LOST_AND_FOUND).join(HISTORY)).unwrap_or_default();
        let is_void = marker
            .as_ref()
            .is_some_and(|marker| marker.member != member);
        let repairs = Self {
            data_dir,
            marker: Mutex::new(marker),
            history: Mutex::new(serde_json::from_slice(&history).unwrap_or_default()),
        };
        if is_void {
            repairs.clear()?;
        }
        Ok(repairs)
    }

    /// The defect and the cause of the repair that is unfinished.
    pub fn pending(&self) -> Option<(Defect, String)> {
        self.marker
            .lock()
            .as_ref()
            .map(|marker| (marker.defect, marker.repair.cause.clone()))
    }

    pub fn is_pending(&self) -> bool {
        self.marker.lock().is_some()
    }

    /// Changes whenever the data is replaced. What others remember of the data holds only under the same number.
    pub fn number(&self) -> u64 {
        self.history.lock().number
    }

    /// Oldest first, the unfinished one included.
    pub fn list(&self) -> Vec<Repair> {
        let mut repairs = self.history.lock().repairs.clone();
        repairs.extend(
            self.marker
                .lock()
                .iter()
                .map(|marker| marker.repair.clone()),
        );
        repairs
    }

    /// Notes in memory that a repair is needed. That is enough for what every start finds again, and an operator who puts missing
    /// files back needs no repair.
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

    /// Has the next start repair the member.
    pub fn require(&self, defect: Defect, cause: &str) {
        self.note(defect, cause);
        match self.save_marker() {
            Ok(()) => RESTART_WANTED.store(true, Ordering::SeqCst),
            Err(error) => {
                tracing::error!(%error, "failed to record that this member needs a repair")
            }
        }
    }

    /// Moves log and state aside, and begins an empty log that follows the leader of `vote`. Neither may be open.
    pub fn move_aside(&self, vote: Vote) -> Result<(), OpenError> {
        let aside = {
            let mut marker = self.marker.lock();
            let marker = marker.as_mut().expect("a repair is pending");
            marker.defect = Defect::Wrong;
            marker
                .repair
                .old_data
                .insert(self.old_data(marker.number))
                .clone()
        };
        self.move_to(&aside).map_err(|source| OpenError::DataDir {
            path: aside.clone(),
            source,
        })?;
        tracing::warn!(old_data = %aside.display(), "moved this member's data aside; it takes the leader's state, and does not vote until then");
        LogStorage::begin_with_vote(&self.data_dir.log(), self.data_dir.identity.member_id, vote)
    }

    fn move_to(&self, aside: &Path) -> io::Result<()> {
        fs::create_dir_all(aside)?;
        self.save_marker()?;
        self.data_dir.mark_joined()?;
        // With an identity, the old data is a data directory that can be opened.
        self.data_dir.write(
            &aside.join("store.json"),
            &self.data_dir.identity.without_generations(),
        )?;
        for (from, to) in [
            (self.data_dir.log(), aside.join("log")),
            (self.data_dir.state(), aside.join("state")),
        ] {
            fs::create_dir_all(&from)?;
            match to.exists() {
                // An earlier attempt has moved the old data, and this is what it received.
                true => fs::remove_dir_all(from)?,
                false => fs::rename(from, to)?,
            }
        }
        aside
            .ancestors()
            .take(3)
            .try_for_each(|directory| File::open(directory)?.sync_all())
    }

    /// Ends the repair: the member has everything durably that it may once have acknowledged.
    pub fn finish(&self) -> io::Result<()> {
        let marker = self.marker.lock().clone().expect("a repair is pending");
        self.history.lock().number = marker.number;
        self.record(marker.repair)?;
        self.clear()
    }

    /// Records a repair that needed no other member.
    pub fn record_local(&self, cause: &str) -> io::Result<()> {
        self.record(starting(cause))
    }

    fn record(&self, repair: Repair) -> io::Result<()> {
        let mut history = self.history.lock().clone();
        // The same repair may have come this far before a crash. Of local repairs, the last is enough.
        history
            .repairs
            .retain(|other| (&other.cause, &other.old_data) != (&repair.cause, &repair.old_data));
        history.repairs.push(Repair {
            finished_unix_seconds: Some(now()),
            ..repair
        });
        let directory = self.data_dir.path().join(LOST_AND_FOUND);
        let with_data = history
            .repairs
            .iter_mut()
            .rev()
            .filter(|repair| repair.old_data.is_some());
        for outdated in with_data
            .skip(limits::OLD_DATA_KEPT)
            .filter_map(|repair| repair.old_data.take())
        {
            // By its name only: the list may have been copied from another directory. An operator may have deleted it.
            let _ = outdated
                .file_name()
                .map(|name| fs::remove_dir_all(directory.join(name)));
        }
        history
            .repairs
            .drain(..history.repairs.len().saturating_sub(limits::REPAIRS_KEPT));
        fs::create_dir_all(&directory)?;
        self.data_dir.write(&directory.join(HISTORY), &history)?;
        *self.history.lock() = history;
        Ok(())
    }

    /// Stops listing old data that an operator has deleted. Blocks.
    pub fn forget_deleted(&self) {
        let listed = self.list().into_iter().filter_map(|repair| repair.old_data);
        let deleted: Vec<PathBuf> = listed.filter(|path| !path.exists()).collect();
        for repair in &mut self.history.lock().repairs {
            repair.old_data.take_if(|path| deleted.contains(path));
        }
    }

    /// A founder that loses both log and state then waits for the others, and does not found an empty cluster. Blocks.
    pub fn note_other_members(&self) {
        if let Err(error) = self.data_dir.mark_joined() {
            tracing::debug!(%error, "failed to record that the cluster has other members; retrying");
        }
    }

    /// Writes a deleted identity back, and returns the cause of a repair if the state is deleted. Blocks.
    pub fn check_directory(&self) -> Option<String> {
        const CAUSE: &str = "store.json was deleted, and was written back";
        let (state, is_deleted) = (self.data_dir.state(), self.data_dir.state_is_deleted());
        let restored = match self.data_dir.restore_identity() {
            Ok(true) => self.record_local(CAUSE),
            other => other.map(drop),
        };
        if let Err(error) = restored {
            tracing::error!(%error, "failed to write the deleted store.json back");
        }
        is_deleted.then(|| format!("the state database {} was deleted", state.display()))
    }

    /// Removes the marker.
    pub fn clear(&self) -> io::Result<()> {
        fs::remove_file(self.data_dir.path().join(REPAIR))?;
        self.data_dir.sync()?;
        *self.marker.lock() = None;
        Ok(())
    }

    /// Ends the process after a failed write of the state. If damage is the cause, the next start repairs it.
    pub fn end_process(&self, what: &str, error: &dyn Display) -> ! {
        if is_damage(error) {
            self.require(Defect::Unreadable, &error.to_string());
        }
        end_process(what, error)
    }

    fn save_marker(&self) -> io::Result<()> {
        let marker = self.marker.lock().clone();
        self.data_dir
            .write(&self.data_dir.path().join(REPAIR), &marker)
    }

    fn old_data(&self, number: u64) -> PathBuf {
        self.data_dir
            .path()
            .join(LOST_AND_FOUND)
            .join(format!("repair-{number}"))
    }
}

fn starting(cause: &str) -> Repair {
    Repair {
        cause: cause.to_owned(),
        started_unix_seconds: now(),
        ..Repair::default()
    }
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs())
}
