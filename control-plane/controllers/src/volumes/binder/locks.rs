//! Free volumes that are being given to a claim right now. The other workers leave them alone: many claims that wait for few
//! volumes would all try for the same one.

use std::collections::HashSet;

use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct VolumeLocks(Mutex<HashSet<String>>);

/// Keeps others away from a volume until it is dropped.
pub(super) struct VolumeLock<'a> {
    locks: &'a VolumeLocks,
    volume: String,
}

impl VolumeLocks {
    pub(super) fn has(&self, volume: &str) -> bool {
        self.0.lock().contains(volume)
    }

    /// Nothing if somebody else was faster.
    pub(super) fn take(&self, volume: &str) -> Option<VolumeLock<'_>> {
        let is_first = self.0.lock().insert(volume.to_owned());
        is_first.then(|| VolumeLock {
            locks: self,
            volume: volume.to_owned(),
        })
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
    fn a_volume_is_held_by_one_at_a_time() {
        let locks = VolumeLocks::default();
        let hold = locks.take("v");
        assert!(hold.is_some() && locks.has("v"));
        assert!(locks.take("v").is_none());
        drop(hold);
        assert!(locks.take("v").is_some());
    }
}
