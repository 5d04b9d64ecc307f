//! A handle through which the code that verifies the log can access it while Raft owns the open log.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::appender::Appender;
use super::flusher::{Shared, Waiter};
use super::record::Record;
use super::segment::Directory;
use super::storage::LogReader;
use crate::damage::Damage;
use crate::limits;
use crate::raft::{LogId, Payload, Vote};

/// Identifies a Raft log entry uniquely. The log id alone is not enough, because a cluster that was rolled back reuses log ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryMark {
    pub id: LogId,
    /// Identifies the proposal behind a log entry: a random id of the process that proposed it, and its sequence number within that
    /// process. Both are zero for entries that Raft itself creates. It is `None` if the entry has been purged.
    pub origin: Option<(u64, u64)>,
}

#[derive(Clone)]
pub struct LogHandle {
    pub(super) shared: Arc<Shared>,
    pub(super) directory: Directory,
}

impl LogHandle {
    pub fn vote(&self) -> Option<Vote> {
        self.shared.state.lock().vote
    }

    pub fn purged(&self) -> Option<LogId> {
        self.shared.state.lock().purged
    }

    pub fn last(&self) -> Option<LogId> {
        self.shared.state.lock().last
    }

    /// Returns whether the committed entries after the index `applied` are more than a member should have waiting.
    pub fn is_far_ahead_of(&self, applied: u64) -> bool {
        let state = self.shared.state.lock();
        let committed = state.committed.map_or(0, |id| id.index);
        committed.saturating_sub(applied) > limits::APPLY_BACKLOG_ENTRIES
            || state.end_within(applied + 1, committed + 1, limits::APPLY_BACKLOG_BYTES) <= committed
    }

    /// Returns the durable commit index. The log never loses the entries up to this index, even after a crash or an election.
    pub fn durable_commit(&self) -> u64 {
        self.shared.durable_commit.load(Ordering::Relaxed)
    }

    /// Returns the [`EntryMark`] that uniquely identifies the log entry at `index`, or `None` if the log does not hold the entry or cannot
    /// read it.
    pub fn mark(&self, index: u64) -> Option<EntryMark> {
        let entry = LogReader::new(self.clone()).entries(index..=index).ok()?.pop()?;
        let origin = match &entry.payload {
            Payload::Normal(proposal) => (proposal.batch().origin.boot, proposal.batch().origin.sequence),
            Payload::Blank | Payload::Membership(_) => (0, 0),
        };
        Some(EntryMark { id: entry.log_id, origin: Some(origin) })
    }

    /// Returns whether the end of the log cannot have been committed, given that `committed` was: the log has another entry at that index,
    /// or it ends before that index in a later term.
    pub fn contradicts(&self, committed: LogId) -> bool {
        match self.mark(committed.index) {
            Some(mark) => mark.id != committed,
            None => self.last().is_some_and(|last| last.index < committed.index && last > committed),
        }
    }

    /// Waits until all that was appended is durable; false if the log was closed first.
    pub async fn sync(&self) -> bool {
        let (done, durable) = oneshot::channel();
        let committed = Record::Committed(self.shared.state.lock().committed);
        self.shared.enqueue([committed].into_iter(), Some(Waiter::Other(done)));
        durable.await.is_ok()
    }

    /// Makes the log compress its records from now on. Before the call, a format version that allows compression must have been durably
    /// recorded in the data directory.
    pub fn compress(&self) {
        self.shared.compresses.store(true, Ordering::SeqCst);
    }

    /// Returns the first damage that a read of the log has encountered, if any.
    pub fn damage(&self) -> Option<&Damage> {
        self.shared.damage.get()
    }

    /// Returns the `EntryMark` that uniquely identifies the log entry `id`. Unlike [`Self::mark`], it also works for an entry that has been
    /// purged, whose `EntryMark` then has only the id.
    pub fn mark_of(&self, id: LogId) -> EntryMark {
        self.mark(id.index).filter(|mark| mark.id == id).unwrap_or(EntryMark { id, origin: None })
    }

    /// Writes deleted segments back from their open files, and returns whether there were any. Fails with [`Damage`] if a segment was
    /// truncated. This call blocks.
    pub fn restore_deleted(&self) -> io::Result<bool> {
        let mut writer = self.shared.writer.lock();
        let Some(flusher) = writer.as_mut() else {
            return Ok(false);
        };
        let mut restored = false;
        for segment in &mut flusher.segments {
            let (number, path) = (segment.number, self.directory.path_of(segment.number));
            if segment.is_cut_short()? || flusher.cut_short == Some(number) {
                return Err(io::Error::other(Damage::log(&path, 0, "the segment was cut short")));
            }
            if path.try_exists()? {
                continue;
            }
            self.directory.write_back(segment)?;
            *segment = self.directory.open_segment(number)?;
            if let Some(active) = flusher.active.as_mut().filter(|active| active.segment.number == number) {
                let reopened = self.directory.open_segment(number)?;
                *active = Appender::new(&self.directory, reopened, active.end, &mut flusher.blocks)?;
            }
            flusher.head = None;
            restored = true;
        }
        Ok(restored)
    }
}
