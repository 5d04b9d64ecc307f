//! Keeps the journal within its size and age limits. Each master measures the journal whenever it has added a fixed fraction of the size
//! limit, and then trims it. It goes on measuring during a trim, and records nothing while the journal is oversized. Only the leader deletes
//! entries because of their age.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use api_machinery::{Status, Timestamp};
use api_server::from_store;
use health::{Check, ClockSteps};
use tokio::sync::{Mutex, watch};

use crate::index::Index;
use crate::journal::Deletion;
use crate::{History, Pause, Space, journal};

/// The longest time between two measurements, and that while nothing is recorded.
const INTERVAL: Duration = Duration::from_secs(5);
const PAUSED_INTERVAL: Duration = Duration::from_millis(250);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// The time after a start of the master or a jump of its clock during which no entry of the change journal expires, because the clock may
/// be wrong.
const CLOCK_DISTRUST: Duration = Duration::from_secs(3600);
/// How long the quota must be critical before the journal is shrunk. A compaction of old revisions comes first.
const CRITICAL_FOR: Duration = Duration::from_secs(15);
/// The divisor that is applied to the journal's size limit. A master measures the journal each time it has added `limit / FRACTION` bytes.
/// While space stays critical, the whole journal is also shrunk to `limit / FRACTION` bytes.
const FRACTION: u64 = 16;
/// The size from which a purge is advised to a store that is out of space. A full disk needs as much to recover.
const WORTH_A_PURGE_BYTES: u64 = 16 << 20;
const OVERSIZED_FIX: &str = "slow down the clients that write most, which `xebec history -A` shows";

/// The index of the journal. It is loaded when it is first needed, and again after it has failed.
type SharedIndex = Mutex<Option<Index>>;

impl History {
    /// Counts the size of a newly recorded change.
    pub(crate) fn count_added(&self, bytes: u64) {
        let (before, step) = (self.added.fetch_add(bytes, Ordering::Relaxed), self.step());
        if before / step < (before + bytes) / step {
            // A large deletion could fill the quota before the next measurement.
            self.measure_space();
            self.grown.notify_one();
        }
    }

    fn step(&self) -> u64 {
        (self.limits.bytes / FRACTION).max(1)
    }

    /// Returns whether the journal is half over its limit. The other half is for what other masters add until they notice.
    pub(crate) fn is_oversized(&self) -> bool {
        let bytes = self.measured.load(Ordering::Relaxed) + self.added.load(Ordering::Relaxed);
        bytes.saturating_sub(self.limits.bytes) > self.limits.bytes / 2
    }

    fn measure_space(&self) -> Space {
        let left = self.master.space();
        self.is_space_scarce.store(left != Space::Enough, Ordering::Relaxed);
        left
    }

    /// Keeps the journal within its limits until the future is dropped. The API server must have started. `check` fails while the journal
    /// is turned on but records nothing.
    pub async fn maintain(&self, check: &Check) {
        let (index, (sender, limit)) = (SharedIndex::default(), watch::channel(self.limits.bytes));
        tokio::join!(self.keep_measuring(&index, check, sender), self.keep_trimming(&index, limit));
    }

    /// Measures the journal and the store's space, and sends the size to which the journal must be trimmed after each measurement.
    async fn keep_measuring(&self, index: &SharedIndex, check: &Check, limit: watch::Sender<u64>) {
        let mut critical_since = None;
        loop {
            self.measure_size(&mut *index.lock().await).await;
            let is_critical = self.measure_space() == Space::Critical;
            critical_since = is_critical.then(|| critical_since.unwrap_or_else(Instant::now));
            let shrinks = critical_since.is_some_and(|since| since.elapsed() >= CRITICAL_FOR);
            limit.send_replace(self.limits.bytes / if shrinks { FRACTION } else { 1 });
            let pause = self.pause().filter(|pause| !matches!(pause, Pause::Off));
            let bytes = self.measured.load(Ordering::Relaxed);
            match &pause {
                Some(why @ Pause::Oversized) => {
                    check.fail_with_fix(format_args!("changes are not recorded: {why}"), OVERSIZED_FIX)
                }
                Some(why) if self.master.is_out_of_space() && bytes >= WORTH_A_PURGE_BYTES => {
                    check.fail_with_fix(format_args!("changes are not recorded: {why}"), purge_fix(bytes))
                }
                Some(why) => check.fail(format_args!("changes are not recorded: {why}")),
                None => check.pass(),
            }
            let interval = if pause.is_some() { PAUSED_INTERVAL } else { INTERVAL };
            let _ = tokio::time::timeout(interval, self.grown.notified()).await;
        }
    }

    /// Advances the index to the store's applied revision, which also keeps it ahead of the store's compaction.
    async fn measure_size(&self, index: &mut Option<Index>) {
        let Some(current) = index else { return };
        let added = self.added.load(Ordering::Relaxed);
        if current.follow(self.host().store().applied()).await.is_ok() {
            self.measured.store(current.bytes, Ordering::Relaxed);
            self.added.fetch_sub(added, Ordering::Relaxed);
        } else {
            *index = None;
        }
    }

    /// Deletes entries whenever a measurement calls for it, or their expiry is due.
    async fn keep_trimming(&self, index: &SharedIndex, mut limits: watch::Receiver<u64>) {
        let is_off = self.limits.age.is_zero();
        let expiry_interval = if is_off { EXPIRY_INTERVAL } else { EXPIRY_INTERVAL.min(self.limits.age) };
        let distrust = CLOCK_DISTRUST.min(self.limits.age);
        let (mut clock, mut next_expiry) = (ClockSteps::new(), Instant::now() + distrust);
        while limits.changed().await.is_ok() {
            if std::mem::take(&mut clock).has_stepped() {
                next_expiry = Instant::now() + distrust;
            }
            let expires = self.master.is_leader() && next_expiry <= Instant::now();
            let limit = if is_off && expires { 0 } else { *limits.borrow_and_update() };
            // A trim visits every entry, so it waits until there is enough to delete.
            let fits =
                index.lock().await.as_ref().is_some_and(|index| index.bytes.saturating_sub(limit) <= limit / FRACTION);
            if fits && !expires {
                continue;
            }
            let oldest = Timestamp::now().checked_sub(self.limits.age).ok().filter(|_| expires);
            let trim = async { journal::delete(self.host().store(), self.excess(index, limit, oldest).await?).await };
            match trim.await {
                Ok(()) if expires => next_expiry = Instant::now() + expiry_interval,
                Ok(()) => {}
                Err(status) => tracing::warn!(%status, "failed to trim the history; retrying"),
            }
        }
    }

    /// Returns the entries that exceed the size `limit`, and those that are older than `oldest`.
    async fn excess(
        &self,
        index: &SharedIndex,
        limit: u64,
        oldest: Option<Timestamp>,
    ) -> Result<Vec<Deletion>, Status> {
        let store = self.host().store();
        let loaded = if index.lock().await.is_none() { Some(Index::load(store).await?) } else { None };
        let newest = store.read_index().await.map_err(from_store)?;
        let mut index = index.lock().await;
        let Some(mut current) = index.take().or(loaded) else {
            return Ok(Vec::new());
        };
        current.follow(newest).await?;
        Ok(index.insert(current).deletions(limit, oldest))
    }
}

/// Returns the advice for a store that is out of space, and whose journal holds `bytes`.
fn purge_fix(bytes: u64) -> String {
    format!(
        "make space as the check `store-space` says. Once 32 MiB of the disk are free, and not before, `xebec history -A --purge` frees up \
        to {} MiB more within ten minutes, but nothing that happened before can then be undone",
        bytes >> 20
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Limits, Master};

    struct Roomy;

    impl Master for Roomy {
        fn is_out_of_space(&self) -> bool {
            false
        }

        fn space(&self) -> Space {
            Space::Enough
        }

        fn is_leader(&self) -> bool {
            true
        }
    }

    /// history.md: "half over its size".
    #[test]
    fn recording_pauses_while_no_trim_keeps_the_journal_near_its_limit() {
        let history = History::new(Limits { age: EXPIRY_INTERVAL, bytes: 1000 }, Roomy);
        history.measured.store(1000, Ordering::Relaxed);
        history.count_added(500);
        assert!(history.pause().is_none());
        history.count_added(1);
        assert!(matches!(history.pause(), Some(Pause::Oversized)));
    }
}
