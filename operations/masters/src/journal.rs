//! Tells the change journal how much space is left in this master's quota and on its disk.

use history::{Master, Space};
use raft_store::Store;
use raft_store::limits::DISK_RESERVE_BYTES;

/// The safety margin, in bytes, for entries that are still written to the change journal after it has stopped recording because of low
/// space. Such entries come from `deletecollection` requests that were already in progress.
const IN_FLIGHT_BYTES: u64 = 48 << 20;

/// The parts of this master from which it decides whether the change journal, which records changes for `xebec undo`, must stop recording
/// for now.
pub struct JournalHost {
    pub store: Store,
}

impl Master for JournalHost {
    fn is_out_of_space(&self) -> bool {
        self.store.is_out_of_space()
    }

    fn space(&self) -> Space {
        space(self.store.used_bytes(), self.store.quota_bytes(), self.store.disk_status().free_bytes)
    }

    fn is_leader(&self) -> bool {
        self.store.leader().is_leader
    }
}

/// Classifies the space that is left for the journal, from the bytes that the store has `used`, its `quota` (0 for none), and the `free`
/// bytes of its disk. Only the quota can be critical, because all masters share the journal, and the others' disks may have space.
fn space(used: u64, quota: u64, free: u64) -> Space {
    let of_disk = if free < DISK_RESERVE_BYTES * 2 { Space::Scarce } else { Space::Enough };
    of_disk.max(quota_space(used, quota))
}

/// Classifies the space that is left in the `quota` alone.
pub(crate) fn quota_space(used: u64, quota: u64) -> Space {
    let percent = |bytes: u64| (bytes * 100).checked_div(quota).unwrap_or(0);
    let margin = IN_FLIGHT_BYTES.clamp(quota / 10, quota / 3);
    if percent(used) >= 90 {
        Space::Critical
    } else if percent(used + margin) >= 90 {
        Space::Scarce
    } else {
        Space::Enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_disk_makes_the_space_for_the_journal_scarce_and_only_the_quota_makes_it_critical() {
        // All in MiB. The reserve on the disk is 64.
        for (used, quota, free, expected) in [
            (790, 1000, 5000, Space::Enough),
            (800, 1000, 5000, Space::Scarce),
            (900, 1000, 5000, Space::Critical),
            // The margin of a small quota is a third of it.
            (33, 60, 5000, Space::Enough),
            (34, 60, 5000, Space::Scarce),
            (9000, 0, 128, Space::Enough),
            (1, 1000, 127, Space::Scarce),
            (1, 1000, 0, Space::Scarce),
        ] {
            let found = space(used << 20, quota << 20, free << 20);
            assert_eq!(found, expected, "{used} of {quota}, {free} free");
        }
    }
}
