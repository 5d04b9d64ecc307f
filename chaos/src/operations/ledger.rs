//! Tracks which of a client's numbered writes must exist in the cluster, and which ones a restore must have removed. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

/// The record of which writes must exist and which must not, for one client that sends one write at a time.
#[derive(Clone, Default)]
pub struct Ledger {
    /// Maps the sequence number of each write whose outcome is known to `true` if the write must exist, or to `false` if it must be absent.
    exists: BTreeMap<u64, bool>,
    /// The number of the last write that was sent.
    last: u64,
    /// The sequence number of the last write that was sent before the cluster was last restored from a backup. Acknowledgements of writes
    /// up to this number are ignored, because they may come from the cluster that the restore replaced.
    replaced_up_to: u64,
}

/// A saved state to which the cluster can be restored.
#[derive(Clone)]
pub struct Checkpoint {
    /// The ledger of writes as it was just before this checkpoint of the cluster was saved.
    pub before: Ledger,
    /// The number of the last write that the backup may contain, which is the last write that had been sent when the backup finished. It is
    /// `None` if the backup keeps receiving the cluster's later writes.
    pub last_possible: Option<u64>,
}

impl Ledger {
    /// Records that the client sends another write, and returns the sequence number of that write.
    pub fn send(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub fn last(&self) -> u64 {
        self.last
    }

    pub fn acknowledge(&mut self, write: u64) {
        if write > self.replaced_up_to {
            self.exists.insert(write, true);
        }
    }

    /// Resets the record of expected writes to the checkpoint `to`, from which the cluster has been restored. It must be called after all
    /// of the old masters have stopped. `first_new` is the number of the first write that may have reached the restored cluster; earlier
    /// writes can only have reached the old masters.
    pub fn go_back(&mut self, to: &Checkpoint, first_new: u64) {
        self.exists.clone_from(&to.before.exists);
        let undone = to.last_possible.map_or(first_new, |last| last + 1)..first_new;
        self.exists.extend(undone.map(|write| (write, false)));
        self.replaced_up_to = self.last;
    }

    pub fn check(&self, found: &BTreeSet<u64>) -> Result<()> {
        let wrong = self.exists.iter().filter(|(write, exists)| found.contains(write) != **exists);
        let (undone, lost): (Vec<u64>, Vec<u64>) =
            wrong.map(|(write, _)| *write).partition(|write| found.contains(write));
        ensure!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
        ensure!(undone.is_empty(), "writes from after the snapshot survived its restore: {undone:?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_check_expects_writes_from_before_the_snapshot_to_exist_and_later_ones_to_be_gone() {
        let write = |ledger: &mut Ledger| {
            let number = ledger.send();
            ledger.acknowledge(number);
        };
        let mut ledger = Ledger::default();
        write(&mut ledger);
        let before = ledger.clone();
        write(&mut ledger);
        let snapshot = Checkpoint { before, last_possible: Some(ledger.last()) };
        write(&mut ledger);
        let in_flight = ledger.send();
        ledger.go_back(&snapshot, in_flight);
        ledger.acknowledge(in_flight);
        write(&mut ledger);
        for (found, is_right) in
            [(&[1, 5][..], true), (&[1, 2, 4, 5], true), (&[5], false), (&[1], false), (&[1, 3, 5], false)]
        {
            let checked = ledger.check(&found.iter().copied().collect());
            assert_eq!(checked.is_ok(), is_right, "{found:?}");
        }
    }
}
