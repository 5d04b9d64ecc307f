//! Keeps the journal within its size and age limits. Each master trims the journal to its size limit whenever it has added a fixed fraction
//! of that limit. Only the leader deletes entries because of their age.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use api_machinery::{Status, Timestamp};
use api_server::from_store;
use health::{Check, ClockSteps};

use crate::index::Index;
use crate::{History, Pause, Space, journal};

const SPACE_INTERVAL: Duration = Duration::from_secs(5);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// The time after a start of the master or a jump of its clock during which no entry of the change journal expires, because the clock may
/// be wrong.
const CLOCK_DISTRUST: Duration = Duration::from_secs(3600);
/// The divisor that is applied to the journal's size limit. A master trims the journal each time it has added `limit / FRACTION` bytes.
/// While disk space is critically low, the whole journal is also shrunk to `limit / FRACTION` bytes.
const FRACTION: u64 = 16;

impl History {
    /// Adds the size of a newly recorded change to the byte count that triggers the next trim of the journal.
    ///
    /// `bytes` is the change's actual size in the store. The size with which the change counts against the journal's limit is not used
    /// here. That size can be several times larger, and would cause several times as many trims.
    pub(crate) fn count_added(&self, bytes: u64) {
        let (before, step) = (self.added.fetch_add(bytes, Ordering::Relaxed), self.step());
        if before / step < (before + bytes) / step {
            // A large deletion could fill the quota during one trim, and trimming frees nothing until a compaction.
            self.measure_space();
            self.grown.notify_one();
        }
    }

    fn step(&self) -> u64 {
        (self.limits.bytes / FRACTION).max(1)
    }

    fn measure_space(&self) -> Space {
        let left = self.master.space();
        self.is_space_scarce.store(left != Space::Enough, Ordering::Relaxed);
        left
    }

    fn has_grown(&self) -> bool {
        self.added.load(Ordering::Relaxed) >= self.step()
    }

    /// Keeps the journal within its limits until the future is dropped. The API server must have started. The `space` check fails while the
    /// journal is paused for lack of space.
    pub async fn maintain(&self, space: &Check) {
        let is_off = self.limits.age.is_zero();
        let expiry_interval = if is_off { EXPIRY_INTERVAL } else { EXPIRY_INTERVAL.min(self.limits.age) };
        let distrust = CLOCK_DISTRUST.min(self.limits.age);
        let (mut clock, mut next_expiry) = (ClockSteps::new(), Instant::now() + distrust);
        let (mut trimmed_to, mut index) = (u64::MAX, None);
        loop {
            self.follow(&mut index).await;
            let left = self.measure_space();
            if left != Space::Enough && !is_off {
                space.fail(format_args!("changes are not recorded: {}", Pause::LowSpace))
            } else {
                space.pass()
            }
            if std::mem::take(&mut clock).has_stepped() {
                next_expiry = Instant::now() + distrust;
            }
            let expires = self.master.is_leader() && next_expiry <= Instant::now();
            let limit = match (is_off && expires, left == Space::Critical) {
                (true, _) => 0,
                (false, true) => self.limits.bytes / FRACTION,
                (false, false) => self.limits.bytes,
            };
            trimmed_to = trimmed_to.max(limit);
            let has_grown = self.has_grown();
            if expires || limit < trimmed_to || has_grown {
                self.added.store(0, Ordering::Relaxed);
                let oldest = Timestamp::now().checked_sub(self.limits.age).ok().filter(|_| expires);
                trimmed_to = u64::MAX;
                match self.trim(&mut index, limit, oldest).await {
                    Ok(()) if expires => next_expiry = Instant::now() + expiry_interval,
                    // Entries are counted before they are committed, so the next round looks again.
                    Ok(()) if has_grown => {}
                    Ok(()) => trimmed_to = limit,
                    Err(status) => tracing::warn!(%status, "failed to trim the journal; retrying"),
                }
            }
            let _ = tokio::time::timeout(SPACE_INTERVAL, self.grown.notified()).await;
        }
    }

    /// Deletes the history entries that exceed the history's size `limit`, and those that are older than `oldest`. If `index` is `None`,
    /// the index of the entries is loaded from the store first.
    async fn trim(&self, index: &mut Option<Index>, limit: u64, oldest: Option<Timestamp>) -> Result<(), Status> {
        let store = self.host().store();
        let mut current = match index.take() {
            Some(index) => index,
            None => Index::load(store).await?,
        };
        current.follow(store.read_index().await.map_err(from_store)?).await?;
        let keys = index.insert(current).keys_to_delete(limit, oldest);
        journal::delete(store, keys).await
    }

    /// Advances the journal's index to the store's applied revision, so that it stays ahead of the store's compaction. Sets `index` to
    /// `None` if it has fallen behind the compaction.
    async fn follow(&self, index: &mut Option<Index>) {
        let Some(current) = index else { return };
        let applied = *self.host().store().applied().borrow();
        if current.follow(applied).await.is_err() {
            *index = None;
        }
    }
}
