//! Locks on free volumes that are currently being bound to a claim. Other workers skip them, because otherwise many claims that wait for
//! few volumes would all try the same one.

use std::collections::HashSet;

use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct VolumeLocks(Mutex<HashSet<String>>);

/// A lock that keeps other workers away from a volume until it is dropped.
pub(super) struct VolumeLock<'a> {
    locks: &'a VolumeLocks,
    volume: String,
}

impl VolumeLocks {
    pub(super) fn has(&self, volume: &str) -> bool {
        self.0.lock().contains(volume)
    }

    /// Locks a volume. Returns `None` if another worker already holds its lock.
    pub(super) fn take(&self, volume: &str) -> Option<VolumeLock<'_>> {
        let is_first = self.0.lock().insert(volume.to_owned());
        is_first.then(|| VolumeLock { locks: self, volume: volume.to_owned() })
    }
}

impl Drop for VolumeLock<'_> {
    fn drop(&mut self) {
        self.locks.0.lock().remove(&self.volume);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_lock_has_one_holder_at_a_time() {
        let locks = VolumeLocks::default();
        let hold = locks.take("v");
        assert!(hold.is_some() && locks.has("v"));
        assert!(locks.take("v").is_none());
        drop(hold);
        assert!(locks.take("v").is_some());
    }
}
