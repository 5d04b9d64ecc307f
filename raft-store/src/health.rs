//! A member's view of the health of all members: the facts from which a program decides whether the cluster can lose a member now.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The health of all members, as one of them sees it. Each member probes all others once a second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// All members, this one included, in the order of their ids.
    pub members: Vec<MemberHealth>,
    /// The election timeout that is currently used for the most distant member, which is the one with the longest round-trip time.
    pub election_timeout: Duration,
}

/// The health of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberHealth {
    pub id: u64,
    /// Whether the member responded to the last probe, or to a heartbeat since. If not, the other fields hold their last known values.
    pub responds: bool,
    /// The other members that this member cannot call. It is `None` if that is not known: the member runs version 0.6 or older, or names a
    /// member that has only just returned.
    pub cannot_reach: Option<BTreeSet<u64>>,
    /// Whether the member has sent a response that does not parse. It gets no replication.
    pub is_incompatible: bool,
    /// Whether the member's disk is nearly full. It votes, but stops the cluster's writes once they need it.
    pub is_disk_low: bool,
    /// The round-trip time to the member, or `None` for the local member and for one that has never responded.
    pub round_trip: Option<Duration>,
    /// The number of entries of the leader's log that the member has not applied.
    pub lag_entries: u64,
    /// How long the member has been missing such an entry. It grows on all members while the leader commits nothing.
    pub lag: Duration,
    /// Whether a part of the member's state is unreadable. The member still votes.
    pub damaged: bool,
    /// How long a sync of the member's disk has been unfinished, once that is more than [`crate::limits::DISK_HUNG_AFTER`].
    pub disk_hung: Option<Duration>,
    /// Whether the hash of the member's state differs from that of another member, while no majority of members agrees on a hash that would
    /// show which of them is wrong.
    pub hash_mismatch: bool,
    /// The minimum number of additional bytes of disk space that the member needs to receive the leader's state, or 0 if it is not waiting
    /// for space.
    pub missing_bytes: u64,
    /// The number of additional bytes of disk space that the member would need if it had to receive the leader's state, as after a long
    /// outage. It is 0 if the member has enough.
    pub copy_shortage_bytes: u64,
    /// The latest occasions on which the member found its own data wrong and replaced it, oldest first.
    pub repairs: Vec<Repair>,
}

impl MemberHealth {
    /// Returns whether the cluster can count on this member: it responds, is undamaged, and keeps up with the leader in log and state.
    /// Removals of members, the choice of the next leader, repairs and the cluster's redundancy all go by this.
    pub fn is_useful(&self) -> bool {
        self.responds
            && !self.is_incompatible
            && !self.damaged
            && !self.is_repairing()
            && self.disk_hung.is_none()
            && self.missing_bytes == 0
            && self.lag < crate::limits::MAX_LAG
    }

    fn reaches(&self, other: &Self) -> bool {
        self.cannot_reach.as_ref().is_none_or(|ids| !ids.contains(&other.id))
    }

    /// Returns the size of the largest group of these `members` that all have disk space and reach each other. The cluster can count on no
    /// more of them: whichever of the group fail, the others go on together.
    pub fn largest_group(members: &[&Self]) -> usize {
        let without = |id| {
            let others = Vec::from_iter(members.iter().copied().filter(|member| member.id != id));
            Self::largest_group(&others)
        };
        if let Some(low) = members.iter().find(|member| member.is_disk_low) {
            return without(low.id);
        }
        let mut pairs = members.iter().flat_map(|one| members.iter().map(move |other| (one, other)));
        match pairs.find(|(one, other)| !one.reaches(other)) {
            Some((one, other)) => without(one.id).max(without(other.id)),
            None => members.len(),
        }
    }

    /// Returns whether a group of `size` of these `members` exists only with the member `id`.
    pub fn is_needed(members: &[&Self], id: u64, size: usize) -> bool {
        let others = Vec::from_iter(members.iter().copied().filter(|member| member.id != id));
        Self::largest_group(members) >= size && Self::largest_group(&others) < size
    }

    /// Returns whether the member is waiting for a repair or being repaired. Meanwhile it neither serves nor votes.
    pub fn is_repairing(&self) -> bool {
        self.repairs.iter().any(|repair| repair.finished_unix_seconds.is_none())
    }

    /// Returns the paths at which repairs of this member have kept old data that [contradicted](Repair::diverged) the cluster's data. The
    /// paths are on the member's machine. Each path is returned until an operator deletes the data there.
    pub fn diverged_data(&self) -> impl Iterator<Item = &Path> {
        let diverged = self.repairs.iter().filter(|repair| repair.diverged);
        diverged.filter_map(|repair| repair.old_data.as_deref())
    }
}

/// A repair, in which a member found its data wrong and replaced it, or is about to replace it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Repair {
    /// A sentence that describes what was wrong with the member's data.
    pub cause: String,
    pub started_unix_seconds: u64,
    pub finished_unix_seconds: Option<u64>,
    /// The path to which the repair moved the old data, on the repaired member's machine. It is `None` if nothing was moved, or if the old
    /// data has since been deleted.
    pub old_data: Option<PathBuf>,
    /// Whether the data that this repair replaced contradicted the cluster's data. If so, it may hold acknowledged writes that the cluster
    /// lacks, and the store never deletes it.
    #[serde(default)]
    pub diverged: bool,
}
