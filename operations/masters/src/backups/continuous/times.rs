//! Records the time at which this master applied each revision of the store. A recorded time is never earlier than the actual time of the
//! change, so a point-in-time restore contains no change that happened after the requested time.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use raft_store::Store;

const RESOLUTION: Duration = Duration::from_millis(20);
/// The maximum number of samples that are kept, each of which records the time by which a revision had been applied. They cover more than
/// the ten minutes between compactions.
const MAX_SAMPLES: usize = 1 << 16;

pub struct Times {
    store: Store,
    /// Samples of the store's revision in ascending order. Each is a revision and a time by which that revision had been applied.
    samples: Mutex<VecDeque<(i64, Timestamp)>>,
    pub clock: Box<dyn Fn() -> Timestamp + Send + Sync>,
}

impl Times {
    pub fn new(store: Store) -> Self {
        Self { store, samples: Mutex::default(), clock: Box::new(Timestamp::now) }
    }

    /// Returns the current time, rounded up to whole milliseconds, the precision that the backup archive stores.
    pub fn now(&self) -> Timestamp {
        Timestamp::from_millisecond((self.clock)().as_millisecond() + 1).unwrap_or(Timestamp::MAX)
    }

    /// Returns the time at which this master applied `revision`, which must already be applied.
    pub fn of(&self, revision: i64) -> Timestamp {
        let mut samples = self.samples.lock();
        let at = samples.partition_point(|(sampled, _)| *sampled < revision);
        if let Some((_, time)) = samples.get(at) {
            return *time;
        }
        let compacted = self.store.compacted_revision();
        while samples.len() >= MAX_SAMPLES || samples.front().is_some_and(|(first, _)| *first < compacted) {
            samples.pop_front();
        }
        let sample = (self.store.revision().max(revision), self.now());
        samples.push_back(sample);
        sample.1
    }

    pub async fn follow(&self) {
        let mut applied = self.store.applied();
        applied.mark_changed();
        while applied.changed().await.is_ok() {
            self.of(self.store.revision());
            tokio::time::sleep(RESOLUTION).await;
        }
    }

    #[cfg(test)]
    pub fn knows(&self, revision: i64) -> bool {
        self.samples.lock().back().is_some_and(|(last, _)| *last >= revision)
    }
}
