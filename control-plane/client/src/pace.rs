//! The rate limits of a controller's keys (ADR 0160). They bound a controller that cannot reach its goal, and leave room for all the
//! work that the size of an object explains.

use std::collections::HashMap;
use std::fmt::Display;
use std::hash::Hash;
use std::time::Duration;

use component_helpers::{Rate, TokenBucket};
use tokio::time::Instant;

use crate::writes::Writes;

/// The limit on reconciliations that write. Its rate is the one that upstream allows a whole controller.
const WRITING: Limit = Limit { interval: Duration::from_millis(50), burst: 1000, burst_per_pod: 10 };
/// The limit on creations. Each pod counts, and all other objects of one reconciliation count as one.
const CREATING: Limit = Limit { interval: Duration::from_millis(100), burst: 100, burst_per_pod: 2 };
/// How long a key must keep exceeding a limit to count as a hot loop.
const HOT_LOOP_AFTER: Duration = Duration::from_secs(60);
/// How long a key must stay within the limits to end a hot loop.
const COOL_AFTER: Duration = Duration::from_secs(10);
/// How often in a row a key must repeat its last write to count as making no progress. A lagging informer explains a few repeats, and a
/// timestamp in the write ends the row each second.
const REPEATS: u32 = 8;
/// The most keys that one controller names in a health check.
const NAMED_KEYS_LIMIT: usize = 3;

/// A rate whose burst grows with the number of pods.
struct Limit {
    interval: Duration,
    burst: u32,
    burst_per_pod: u32,
}

impl Limit {
    fn for_pods(&self, pods: u32) -> Rate {
        Rate { interval: self.interval, burst: self.burst.saturating_add(self.burst_per_pod.saturating_mul(pods)) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum HotLoop {
    /// The key exceeds [`CREATING`].
    Creating,
    /// The key exceeds [`WRITING`] with the same write each time. A key that is merely busy writes something else each time.
    Repeating,
}

/// A period in which a key has exceeded a limit again and again.
#[derive(Clone, Copy)]
struct Excess {
    kind: HotLoop,
    first: Instant,
    last: Instant,
    ends: Instant,
}

/// The rate limits of one key.
struct Pace {
    writing: TokenBucket,
    creating: TokenBucket,
    /// The most pods that the object has asked for. A DaemonSet that loses nodes keeps its burst.
    pods: u32,
    last_digest: Option<u64>,
    repeats: u32,
    excess: Option<Excess>,
    /// The earliest time of the key's next reconciliation.
    ready_at: Instant,
}

impl Pace {
    fn new(now: Instant) -> Self {
        Self {
            writing: TokenBucket::full(now.into_std()),
            creating: TokenBucket::full(now.into_std()),
            pods: 0,
            last_digest: None,
            repeats: 0,
            excess: None,
            ready_at: now,
        }
    }

    /// Charges a reconciliation that has written.
    fn charge(&mut self, writes: Writes, desired_pods: u32, now: Instant) {
        // The object may have been scaled down while its pods were created.
        self.pods = self.pods.max(desired_pods).max(writes.created_pods);
        if writes.digest.is_some() {
            let is_repeat = writes.digest == self.last_digest && !writes.has_created;
            self.repeats = if is_repeat { self.repeats.saturating_add(1) } else { 0 };
            self.last_digest = writes.digest;
        }
        let creations = writes.created_pods.max(writes.has_created.into());
        // Reconciliations that overlap must not add up to a long delay.
        let for_writing = self.writing.take(WRITING.for_pods(self.pods), 1, now.into_std()).min(WRITING.interval);
        let for_creating = self.creating.take(CREATING.for_pods(self.pods), creations, now.into_std());
        self.ready_at = now + for_writing.max(for_creating);
        if !for_creating.is_zero() {
            self.exceed(HotLoop::Creating, now);
        } else if !for_writing.is_zero() && self.repeats >= REPEATS {
            self.exceed(HotLoop::Repeating, now);
        }
    }

    fn exceed(&mut self, kind: HotLoop, now: Instant) {
        let first = self.excess_at(now).map_or(now, |excess| excess.first);
        self.excess = Some(Excess { kind, first, last: now, ends: self.ready_at + COOL_AFTER });
    }

    /// Refills the bursts, unless the key repeats itself: the new generation may then be the result of its own write.
    fn refill(&mut self, now: Instant) {
        self.creating = TokenBucket::full(now.into_std());
        if self.repeats < REPEATS {
            *self = Self { last_digest: self.last_digest, repeats: self.repeats, ..Self::new(now) };
        }
    }

    fn excess_at(&self, now: Instant) -> Option<Excess> {
        self.excess.filter(|excess| now < excess.ends)
    }

    fn hot_loop(&self, now: Instant) -> Option<HotLoop> {
        self.excess_at(now).filter(|excess| excess.last - excess.first >= HOT_LOOP_AFTER).map(|excess| excess.kind)
    }

    /// Returns whether both buckets are full, so that the key can be forgotten.
    fn is_idle(&self, now: Instant) -> bool {
        self.writing.is_full(now.into_std()) && self.creating.is_full(now.into_std())
    }
}

/// The rate limits of the keys that have written lately.
pub(crate) struct Paces<T>(HashMap<T, Pace>);

impl<T> Default for Paces<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T: Eq + Hash> Paces<T> {
    pub fn charge(&mut self, key: T, writes: Writes, desired_pods: u32)
    where
        T: Display,
    {
        let now = Instant::now();
        let mut pace = self.0.remove(&key).unwrap_or_else(|| Pace::new(now));
        pace.charge(writes, desired_pods, now);
        if pace.ready_at > now {
            tracing::debug!(%key, delay = ?(pace.ready_at - now), "key is rate-limited");
        }
        self.0.insert(key, pace);
    }

    /// Returns when the key may be reconciled again, if that is in the future.
    pub fn held_until(&self, key: &T) -> Option<Instant> {
        self.0.get(key).map(|pace| pace.ready_at).filter(|ready_at| *ready_at > Instant::now())
    }

    pub fn refill(&mut self, key: &T) {
        if let Some(pace) = self.0.get_mut(key) {
            pace.refill(Instant::now());
        }
    }

    pub fn forget_last_write(&mut self, key: &T) {
        if let Some(pace) = self.0.get_mut(key) {
            pace.last_digest = None;
        }
    }

    pub fn forget_idle(&mut self) {
        let now = Instant::now();
        self.0.retain(|_, pace| !pace.is_idle(now));
        crate::shrink(&mut self.0);
    }

    /// Describes the keys that are in a hot loop, if there are any.
    pub fn hot_loops(&self) -> Option<String>
    where
        T: Display,
    {
        let now = Instant::now();
        let mut all =
            Vec::from_iter(self.0.iter().filter_map(|(key, pace)| Some((pace.hot_loop(now)?, key.to_string()))));
        all.sort();
        let describe = |same: &[(HotLoop, String)]| {
            let keys = Vec::from_iter(same.iter().take(NAMED_KEYS_LIMIT).map(|(_, key)| key.as_str())).join(", ");
            let (action, advice) = match same[0].0 {
                HotLoop::Creating => ("creating objects", "whether they fail, or are changed or deleted"),
                HotLoop::Repeating => ("repeating a write", "what undoes it"),
            };
            format!("keeps {action} for {keys}, and is rate-limited; see {advice}")
        };
        (!all.is_empty()).then(|| Vec::from_iter(all.chunk_by(|a, b| a.0 == b.0).map(describe)).join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reconciles as fast as allowed. Returns the whole seconds of delay, and whether the key is then a hot loop.
    fn run(desired_pods: u32, rounds: u32, created_pods: u32) -> (u64, bool) {
        let start = Instant::now();
        let mut pace = Pace::new(start);
        let writes = Writes { has_written: true, has_created: created_pods > 0, created_pods, digest: None };
        for _ in 0..rounds {
            pace.charge(writes, desired_pods, pace.ready_at);
        }
        assert_eq!(pace.hot_loop(pace.ready_at + COOL_AFTER), None);
        ((pace.ready_at - start).as_secs(), pace.hot_loop(pace.ready_at).is_some())
    }

    #[test]
    fn work_that_the_size_of_a_workload_explains_is_not_delayed() {
        assert_eq!(run(10_000, 40, 500), (0, false), "every pod is created and replaced");
        assert_eq!(run(10_000, 10_000, 1), (0, false), "one pod at a time");
        assert_eq!(run(10_000, 100_000, 0), (0, false), "the steps of a rollout");
        assert_eq!(run(0, 1, 500), (0, false), "it was scaled to zero meanwhile");
        assert_eq!(run(u32::MAX, 1, 500), (0, false));
    }

    #[test]
    fn endless_creations_are_limited_whatever_their_batch_size_and_are_a_hot_loop_after_a_minute() {
        assert_eq!(run(3, 100, 3), (19, false));
        assert_eq!(run(3, 1000, 3), (289, true));
        assert_eq!(run(500, 6, 500), (190, true));
    }

    #[test]
    fn repeated_write_that_raises_the_generation_is_a_hot_loop() {
        let mut pace = Pace::new(Instant::now());
        for _ in 0..3000 {
            let now = pace.ready_at;
            pace.charge(Writes { has_written: true, digest: Some(1), ..Writes::default() }, 0, now);
            pace.refill(now);
        }
        assert_eq!(pace.hot_loop(pace.ready_at), Some(HotLoop::Repeating));
    }

    #[tokio::test(start_paused = true)]
    async fn key_is_forgotten_when_its_buckets_are_full() {
        let mut paces = Paces::default();
        paces.charge("key", Writes { has_written: true, ..Writes::default() }, 0);
        tokio::time::advance(WRITING.interval).await;
        paces.forget_idle();
        assert!(paces.0.is_empty());
    }

    #[test]
    fn endless_failed_writes_are_limited_but_are_no_hot_loop() {
        assert_eq!(run(0, 1000, 0), (0, false));
        assert_eq!(run(0, 5000, 0), (200, false));
    }
}
