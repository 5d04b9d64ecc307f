//! What a member knows of the health of all members: the facts from which a program decides whether one may fail now.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The members as one of them sees them. Each asks all others once a second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// All members, this one included, in the order of their ids.
    pub members: Vec<MemberHealth>,
    /// The election timeout in effect towards the most distant member.
    pub election_timeout: Duration,
}

/// One member. Of a member of version 0.3, only `responds` and `round_trip` are known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberHealth {
    pub id: u64,
    /// Whether it responded to the last probe, or to a heartbeat since. If it did not, the other fields are the last that were known.
    pub responds: bool,
    /// None for this member, and for one that has never responded.
    pub round_trip: Option<Duration>,
    /// Committed entries that it has not applied.
    pub lag_entries: u64,
    /// For how long it has lacked an entry that is committed.
    pub lag: Duration,
    /// For how long its disk has not finished a sync, once that is more than [`crate::limits::DISK_HUNG_AFTER`].
    pub disk_hung: Option<Duration>,
    /// Its hash differs from another member's, and no majority shows which of them is wrong.
    pub hash_mismatch: bool,
    /// The disk space that it lacks in order to take the leader's state, at least; 0 if it waits for none.
    pub missing_bytes: u64,
    /// Its latest repairs, oldest first.
    pub repairs: Vec<Repair>,
}

impl MemberHealth {
    /// Whether it waits for a repair or is in the middle of one. Meanwhile it neither serves nor votes.
    pub fn is_repairing(&self) -> bool {
        self.repairs
            .iter()
            .any(|repair| repair.finished_unix_seconds.is_none())
    }

    /// The old data of its [diverged](Repair::diverged) repairs, on its machine, until an operator deletes it.
    pub fn diverged_data(&self) -> impl Iterator<Item = &Path> {
        let diverged = self.repairs.iter().filter(|repair| repair.diverged);
        diverged.filter_map(|repair| repair.old_data.as_deref())
    }
}

/// A member found its data wrong and replaced it, or is about to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Repair {
    /// What was wrong, as a sentence.
    pub cause: String,
    pub started_unix_seconds: u64,
    pub finished_unix_seconds: Option<u64>,
    /// Where the old data is, on that member's machine. None if nothing was moved, or if it has been deleted.
    pub old_data: Option<PathBuf>,
    /// The old data contradicted the cluster's, so it may hold acknowledged writes that the cluster lacks. The store never deletes it.
    #[serde(default)]
    pub diverged: bool,
}
