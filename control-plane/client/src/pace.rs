//! The rate limits of one key of a work queue (ADR 0160). They bound a controller that cannot reach its goal, and leave room for all the
//! work that the size of its object explains. It reads no clock.

use std::time::Duration;

use tokio::time::Instant;

use crate::writes::Writes;

/// The limit on reconciliations that write. Its rate is the one that upstream allows a whole controller.
const WRITING: Limit = Limit { interval: Duration::from_millis(50), burst: 1000, burst_per_pod: 10 };
/// The limit on creations. Each pod counts, and all other objects of one reconciliation count as one.
const CREATING: Limit = Limit { interval: Duration::from_millis(100), burst: 100, burst_per_pod: 2 };
/// How long a key must keep exceeding [`CREATING`] to count as a hot loop.
const HOT_LOOP_AFTER: Duration = Duration::from_secs(60);
/// How long a key must stay within [`CREATING`] to end a hot loop.
const COOL_AFTER: Duration = Duration::from_secs(10);

/// A token bucket that gains one token in each `interval`.
struct Limit {
    interval: Duration,
    burst: u32,
    burst_per_pod: u32,
}

impl Limit {
    /// Takes `tokens` from a bucket that is full again at `full_at`, and returns how long the bucket stays overdrawn.
    fn take(&self, full_at: &mut Instant, tokens: u32, pods: u32, now: Instant) -> Duration {
        *full_at = now.max(*full_at) + self.interval * tokens;
        let burst = self.burst.saturating_add(self.burst_per_pod.saturating_mul(pods));
        (*full_at - now).saturating_sub(self.interval * burst)
    }
}

/// A period in which a key has exceeded [`CREATING`] again and again.
#[derive(Clone, Copy)]
struct Excess {
    first: Instant,
    last: Instant,
    ends: Instant,
}

pub(crate) struct Pace {
    writing_full_at: Instant,
    creating_full_at: Instant,
    /// The most pods that the object has asked for. A DaemonSet that loses nodes keeps its burst.
    pods: u32,
    excess: Option<Excess>,
    /// The earliest time of the key's next reconciliation.
    pub ready_at: Instant,
}

impl Pace {
    pub fn new(now: Instant) -> Self {
        Self { writing_full_at: now, creating_full_at: now, pods: 0, excess: None, ready_at: now }
    }

    /// Charges a reconciliation that has written.
    pub fn charge(&mut self, writes: Writes, desired_pods: u32, now: Instant) {
        // The object may have been scaled down while its pods were created.
        self.pods = self.pods.max(desired_pods).max(writes.created_pods);
        let creations = writes.created_pods.max(writes.has_created.into());
        let for_writing = WRITING.take(&mut self.writing_full_at, 1, self.pods, now);
        let for_creating = CREATING.take(&mut self.creating_full_at, creations, self.pods, now);
        self.ready_at = now + for_writing.max(for_creating);
        if !for_creating.is_zero() {
            let first = self.excess_at(now).map_or(now, |excess| excess.first);
            self.excess = Some(Excess { first, last: now, ends: self.ready_at + COOL_AFTER });
        }
    }

    fn excess_at(&self, now: Instant) -> Option<Excess> {
        self.excess.filter(|excess| now < excess.ends)
    }

    pub fn is_hot_loop(&self, now: Instant) -> bool {
        self.excess_at(now).is_some_and(|excess| excess.last - excess.first >= HOT_LOOP_AFTER)
    }

    /// Returns whether both buckets are full, so that the key can be forgotten.
    pub fn is_idle(&self, now: Instant) -> bool {
        self.writing_full_at.max(self.creating_full_at) <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reconciles as fast as allowed. Returns the whole seconds of delay, and whether the key is then a hot loop.
    fn run(desired_pods: u32, rounds: u32, created_pods: u32) -> (u64, bool) {
        let start = Instant::now();
        let mut pace = Pace::new(start);
        let writes = Writes { has_written: true, has_created: created_pods > 0, created_pods };
        for _ in 0..rounds {
            pace.charge(writes, desired_pods, pace.ready_at);
        }
        assert!(!pace.is_hot_loop(pace.ready_at + COOL_AFTER));
        ((pace.ready_at - start).as_secs(), pace.is_hot_loop(pace.ready_at))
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
    fn endless_updates_are_limited_but_are_no_hot_loop() {
        assert_eq!(run(0, 1000, 0), (0, false));
        assert_eq!(run(0, 5000, 0), (200, false));
    }
}
