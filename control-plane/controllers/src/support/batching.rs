//! Batches a controller's reactions to many changes into one write while the rate of pod changes is high. While that rate is low, nothing
//! is delayed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api_client::{ObjectKey, shrink};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::{Context, Queue};

/// The batching period for controllers whose work must be done before a rollout can take its next step.
pub(crate) const SHORT_BATCH: Duration = Duration::from_millis(100);
/// The longer of the two periods over which a controller batches changes before it syncs. It equals upstream's batch period for Jobs.
pub(crate) const LONG_BATCH: Duration = Duration::from_secs(1);
/// How long a controller may postpone writing a status that it expects to change again soon.
const STATUS_DELAY: Duration = Duration::from_secs(2);

/// The rate of pod changes per second up to which a cluster counts as quiet, so that writes are not batched. `QUIET_BURST` is the allowed
/// burst.
const QUIET_RATE: f64 = 100.0;
const QUIET_BURST: f64 = 200.0;

/// The rate of pod changes, as the level of a leaky bucket and the time at which it was measured.
pub(crate) struct Churn(Mutex<(f64, Instant)>);

impl Churn {
    fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new((0.0, Instant::now()))))
    }

    fn watch(context: &Context) -> Arc<Self> {
        let churn = Self::new();
        let counted = churn.clone();
        context.informer::<Pod>().on_change(move |_| {
            counted.add(1.0);
        });
        churn
    }

    fn add(&self, changes: f64) -> f64 {
        let (level, at) = &mut *self.0.lock();
        let now = Instant::now();
        let leaked = (now - std::mem::replace(at, now)).as_secs_f64() * QUIET_RATE;
        *level = ((*level - leaked).max(0.0) + changes).min(2.0 * QUIET_BURST);
        *level
    }

    /// Returns a delay between zero and `longest`, depending on how fast pods are currently changing. The delay is zero in a quiet cluster,
    /// and `longest` in a busy one.
    fn scale(&self, longest: Duration) -> Duration {
        longest.mul_f64((self.add(0.0) / QUIET_BURST - 1.0).max(0.0))
    }
}

/// A wrapper of a controller's work queue that delays keys, so that several changes are handled in one reconciliation. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Batcher {
    queue: Queue,
    churn: Arc<Churn>,
    period: Duration,
    /// The time at which a postponed status write is due, by the key of the object whose status is written.
    postponed: Arc<Mutex<HashMap<ObjectKey, Instant>>>,
}

impl Batcher {
    pub(crate) fn new(context: &Context, queue: &Queue, period: Duration) -> Self {
        Self {
            queue: queue.clone(),
            churn: context.churn.get_or_init(|| Churn::watch(context)).clone(),
            period,
            postponed: Arc::default(),
        }
    }

    pub(crate) fn queue(&self) -> &Queue {
        &self.queue
    }

    pub(crate) fn add(&self, key: ObjectKey) {
        self.queue.add_batched(key, self.churn.scale(self.period));
    }

    /// Returns whether the status write for `key` should be postponed, and if so requeues the key for the time when the write is due. A
    /// write is never postponed if `may_wait` is false.
    pub(crate) fn postpones(&self, key: &ObjectKey, may_wait: bool) -> bool {
        let (now, delay) = (Instant::now(), self.churn.scale(STATUS_DELAY));
        let postpones = may_wait && !delay.is_zero() && {
            let mut postponed = self.postponed.lock();
            let due = *postponed.entry(key.clone()).or_insert(now + delay);
            if now < due {
                self.queue.add_after(key.clone(), due - now);
            }
            now < due
        };
        if !postpones {
            self.forget(key);
        }
        postpones
    }

    pub(crate) fn forget(&self, key: &ObjectKey) {
        let mut postponed = self.postponed.lock();
        postponed.remove(key);
        shrink(&mut postponed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Returns the numbers of reconciliations and status writes that `changes` changes of one owner's pods cause in ten seconds.
    async fn work(changes: u32) -> (u32, u32) {
        let (queue, churn) = (Queue::new(), Churn::new());
        let batcher = Batcher { queue, churn, period: SHORT_BATCH, postponed: Arc::default() };
        let (mut reconciled, mut written) = (0, 0);
        batcher.churn.add(f64::from(changes / 10));
        for _ in 0..changes {
            batcher.churn.add(1.0);
            batcher.add(ObjectKey::default());
            while let Some(Some(key)) = batcher.queue.next().now_or_never() {
                reconciled += 1;
                written += u32::from(!batcher.postpones(&key, true));
                batcher.queue.done(&key);
            }
            tokio::time::advance(Duration::from_secs(10) / changes).await;
        }
        (reconciled, written)
    }

    #[tokio::test(start_paused = true)]
    async fn reconciliations_are_batched_only_at_a_high_pod_change_rate_and_still_write_statuses() {
        assert_eq!(work(500).await, (500, 500));
        let (reconciled, written) = work(5000).await;
        assert!(reconciled < 150 && (4..=5).contains(&written), "{reconciled}, {written}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_dequeued_before_its_postponed_status_write_is_due_is_queued_again() {
        let batcher =
            Batcher { queue: Queue::new(), churn: Churn::new(), period: SHORT_BATCH, postponed: Arc::default() };
        let key = ObjectKey::default();
        batcher.churn.add(2.0 * QUIET_BURST);
        assert!(batcher.postpones(&key, true));
        batcher.add(key.clone());
        for postpones in [true, false] {
            tokio::time::timeout(STATUS_DELAY, batcher.queue.next()).await.expect("the key comes again");
            assert_eq!(batcher.postpones(&key, true), postpones);
            batcher.queue.done(&key);
        }
    }
}
