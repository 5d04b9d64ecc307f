//! Offline access to the log, without Raft: reading it before a start, a restore or `--force-new-cluster`, and creating it for a member of
//! the new cluster.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::flusher::{Shared, Waiter};
use super::handle::LogHandle;
use super::head::{check_head, is_marked_empty, is_unused};
use super::record::Record;
use super::recover::scan;
use super::segment::Directory;
use super::state::State;
use super::storage::{LogReader, LogStorage};
use crate::config::OpenError;
use crate::damage::{Damage, DataError};
use crate::limits;
use crate::planted::{Bug, planted};
use crate::raft::{Entry, LogId, Vote};

/// A read-only view of a log, up to the first record that cannot be read.
pub struct Offline {
    pub log: LogHandle,
    /// The damage that keeps the rest of the log from being read, if any.
    damage: Option<Damage>,
}

/// The number of log entries that are read at a time.
const ENTRIES_AT_ONCE: u64 = 64;
const MISSING: &str = "its segments are missing";

impl LogStorage {
    /// Creates the Raft log of a member whose state already contains all entries up to `applied`. The new log has no entries: it only
    /// records that it was purged up to `applied`, and a vote in `term`.
    pub fn bootstrap(path: &Path, member: u64, applied: LogId, term: u64) -> Result<(), OpenError> {
        let records = vec![
            Record::Purged(applied),
            // No leader of an earlier term may be followed.
            Record::Vote(Vote::new(term, member)),
        ];
        Self::create(path, member, records)
    }

    /// Creates a Raft log that has no entries and holds only `vote`, so that the member rejects any leader that is older than this vote.
    pub fn begin_with_vote(path: &Path, member: u64, vote: Vote) -> Result<(), OpenError> {
        Self::create(path, member, vec![Record::Vote(vote)])
    }

    pub(super) fn create(path: &Path, member: u64, records: Vec<Record>) -> Result<(), OpenError> {
        let log = LogStorage::open(
            path,
            limits::LOG_SEGMENT_BYTES,
            member,
            Default::default(),
            Default::default(),
            Default::default(),
        )?;
        let (done, durable) = oneshot::channel();
        log.enqueue(records.into_iter(), Some(Waiter::Other(done)));
        // Dropping the log waits for its flusher, which ends the process if it fails.
        drop(log);
        drop(durable);
        std::fs::File::open(path).and_then(|directory| directory.sync_all()).map_err(OpenError::Log)
    }
}

impl Offline {
    /// Reads the Raft log of `member` from `path`. If the log is damaged, the call succeeds and the result records the damage. Any other
    /// problem is returned as an error.
    pub fn read(path: &Path, member: u64) -> Result<Self, OpenError> {
        let (directory, mut state) = (Directory::read_only(path.to_owned()), State::default());
        let read = if path.try_exists().map_err(OpenError::Log)? {
            check_head(&directory).and(scan(&directory, member, &mut state).map(drop))
        } else {
            Err(Damage::log(path, 0, MISSING).into())
        };
        let damage = read.err().map(|error| DataError::from(error).into_damage());
        let shared = Shared::new(state, member, Default::default(), Default::default());
        Ok(Self { log: LogHandle { shared: Arc::new(shared), directory }, damage: damage.transpose()? })
    }

    /// The newest entry that the log knows to be committed.
    pub fn committed(&self) -> Option<LogId> {
        self.log.shared.state.lock().committed
    }

    /// Returns whether the log directory exists but has never been written to. It then has no segment, and no head marker (the file that
    /// records the newest segment) that names one.
    pub fn is_unused(&self) -> bool {
        is_unused(self.log.directory.path())
    }

    /// Checks the Raft log, and returns a description of its damage if it has any. `applied` is the last entry that was applied to the
    /// state database. The log also counts as damaged if it lacks the entries that directly follow `applied`.
    pub fn damage(&self, applied: Option<LogId>) -> Option<Damage> {
        let (state, directory) = (self.log.shared.state.lock(), &self.log.directory);
        let is_empty = state.vote.is_none() && state.last.is_none();
        if planted(Bug::TrustMissingLog) || (planted(Bug::TrustEmptiedMember) && is_empty && applied.is_none()) {
            return None;
        }
        let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        let first = next(state.purged);
        let reason = if self.damage.is_some() {
            return self.damage.clone();
        } else if (applied.is_some() && state.vote.is_none()) || (is_empty && !is_marked_empty(directory)) {
            MISSING
        } else if first < next(state.last) && state.position(first).is_none() {
            "its oldest segment is missing"
        } else if next(applied) < first {
            "it does not continue the state, which is missing or older"
        } else {
            return None;
        };
        Some(Damage::log(directory.path(), 0, reason))
    }

    /// Visits the entries that directly follow `applied`, in order. A log that contradicts that entry has none.
    pub fn read_after(&self, applied: Option<LogId>, visit: &mut dyn FnMut(Entry) -> io::Result<()>) -> io::Result<()> {
        if applied.is_some_and(|applied| self.log.contradicts(applied)) {
            return Ok(());
        }
        let mut reader = LogReader::new(self.log.clone());
        let mut next = applied.map_or(0, |id| id.index + 1);
        loop {
            let entries = reader.entries(next..next + ENTRIES_AT_ONCE)?;
            if entries.is_empty() {
                return Ok(());
            }
            for entry in entries {
                next = entry.log_id.index + 1;
                visit(entry)?;
            }
        }
    }
}
