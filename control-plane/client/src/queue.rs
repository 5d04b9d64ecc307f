//! A work queue of keys, as in client-go. A key is queued at most once, is never processed concurrently, may be added with a delay, and
//! backs off while it keeps failing. Unlike in client-go, a key is also held back while it writes too much.
//!
//! Upstream: `staging/src/k8s.io/client-go/util/workqueue`.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fmt::Display;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use component_metrics::{QueueMetrics, Queued, Working};
use health::Backoff;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::pace::Paces;
use crate::writes::Writes;

/// The delays before a key that has failed is processed again.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1000));
/// The longest delay with which a key can be added to the work queue. Delays can come from user input, so they are capped to keep the
/// addition to the current time from overflowing.
const LONGEST_TIMER: Duration = Duration::from_secs(365 * 24 * 3600);

struct State<T> {
    metrics: Option<Arc<QueueMetrics>>,
    ready: VecDeque<(T, Option<Queued>)>,
    /// The work queue's keys that need processing: those that wait for a worker, and those that were added again while a worker was
    /// processing them.
    dirty: HashSet<T>,
    working: HashMap<T, Option<Working>>,
    delayed: BTreeMap<Timer, T>,
    /// For each key that is waiting in `delayed`, the timer that says when it is added to the work queue. A key has only one timer at a
    /// time.
    timers: HashMap<T, Timer>,
    /// The time at which the work queue last made progress: a worker took a key, or a key was added while the queue was empty.
    moved: Instant,
    failures: HashMap<T, u32>,
    paces: Paces<T>,
    sequence: u64,
    closed: bool,
}

/// A timer of the work queue: the time at which a delayed key is due, and a number that distinguishes timers with the same time.
type Timer = (Instant, u64);

/// A deduplicating work queue with delays and backoff. Cheap to clone.
pub struct WorkQueue<T>(Arc<(Mutex<State<T>>, Notify)>);

impl<T> Clone for WorkQueue<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Clone + Eq + Hash> Default for WorkQueue<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Clone + Eq + Hash> WorkQueue<T> {
    pub fn new() -> Self {
        let state = State {
            metrics: None,
            ready: VecDeque::new(),
            dirty: HashSet::new(),
            working: HashMap::new(),
            delayed: BTreeMap::new(),
            timers: HashMap::new(),
            moved: Instant::now(),
            failures: HashMap::new(),
            paces: Paces::default(),
            sequence: 0,
            closed: false,
        };
        Self(Arc::new((Mutex::new(state), Notify::new())))
    }

    /// Creates a queue that appears under `name` in the controller manager's `workqueue_*` metrics.
    pub fn named(name: &str) -> Self {
        let queue = Self::new();
        queue.0.0.lock().metrics = Some(QueueMetrics::of_controller(name));
        queue
    }

    pub fn add(&self, key: T) {
        self.0.0.lock().add(key);
        self.0.1.notify_one();
    }

    /// Adds the key after `delay`. Only a key's earliest timer is kept, so each reconciliation must set the timers that it still needs
    /// again.
    pub fn add_after(&self, key: T, delay: Duration) {
        if delay.is_zero() {
            return self.add(key);
        }
        let is_earliest = self.0.0.lock().set_timer(key, Instant::now() + delay.min(LONGEST_TIMER));
        if is_earliest {
            self.0.1.notify_one();
        }
    }

    /// Adds the key after `period`. Further calls for the same key during that period are merged into this one, so the key is added only
    /// once.
    pub fn add_batched(&self, key: T, period: Duration) {
        if !self.0.0.lock().dirty.contains(&key) {
            self.add_after(key, period);
        }
    }

    /// Requeues the key with a backoff that grows with its number of failures.
    pub fn retry(&self, key: T) {
        let delay = {
            let mut state = self.0.0.lock();
            if let Some(metrics) = &state.metrics {
                metrics.retried();
            }
            let failures = state.failures.entry(key.clone()).or_default();
            *failures = failures.saturating_add(1);
            BACKOFF.after(*failures)
        };
        self.add_after(key, delay);
    }

    /// Resets the key's backoff after a success.
    pub fn forget(&self, key: &T) {
        self.0.0.lock().failures.remove(key);
    }

    /// Charges the writes of a reconciliation to the key's rate limits, whose bursts grow with `desired_pods`. Call it before
    /// [`done`](Self::done).
    pub fn charge(&self, key: T, writes: Writes, desired_pods: u32)
    where
        T: Display,
    {
        self.0.0.lock().paces.charge(key, writes, desired_pods);
    }

    /// Gives the key its whole bursts again, unless it keeps repeating a write.
    pub fn reset_pace(&self, key: &T) {
        self.0.0.lock().paces.refill(key);
    }

    /// Frees the rate limits of the keys that have stopped writing. Whoever charges keys must call it now and then.
    pub fn forget_idle_paces(&self) {
        self.0.0.lock().paces.forget_idle();
    }

    /// Describes the keys that have been held back for a minute, because they keep creating objects or repeating a write.
    pub fn hot_loops(&self) -> Option<String>
    where
        T: Display,
    {
        self.0.0.lock().paces.hot_loops()
    }

    pub fn failures(&self, key: &T) -> u32 {
        self.0.0.lock().failures.get(key).copied().unwrap_or(0)
    }

    /// Returns the number of keys that are ready to be processed.
    pub fn len(&self) -> usize {
        self.0.0.lock().ready.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns how long the queue has had ready keys without a worker taking any of them. It is zero if no key is ready.
    pub fn stalled_for(&self) -> Duration {
        let state = self.0.0.lock();
        if state.ready.is_empty() { Duration::ZERO } else { state.moved.elapsed() }
    }

    /// Waits for the next key, or returns `None` once the queue is closed. Every key taken must be passed to [`done`](Self::done).
    pub async fn next(&self) -> Option<T> {
        loop {
            let notified = self.0.1.notified();
            let deadline = {
                let mut state = self.0.0.lock();
                if state.closed {
                    self.0.1.notify_one();
                    return None;
                }
                let now = Instant::now();
                state.release_due(now);
                if let Some((key, queued)) = state.ready.pop_front() {
                    state.moved = now;
                    state.dirty.remove(&key);
                    state.working.insert(key.clone(), queued.map(Queued::start));
                    if !state.ready.is_empty() {
                        self.0.1.notify_one();
                    }
                    return Some(key);
                }
                state.delayed.keys().next().map(|(at, _)| *at)
            };
            match deadline {
                None => notified.await,
                Some(at) => tokio::select! { () = notified => {}, () = sleep_until(at) => {} },
            }
        }
    }

    /// Marks the key as processed. If it was added meanwhile, it becomes ready again.
    pub fn done(&self, key: &T) {
        let mut state = self.0.0.lock();
        state.working.remove(key);
        if state.dirty.contains(key) {
            state.push(key.clone());
            drop(state);
            self.0.1.notify_one();
        }
    }

    /// Closes the queue, so that every current and future call of [`next`](Self::next) returns `None`.
    pub fn close(&self) {
        self.0.0.lock().closed = true;
        self.0.1.notify_waiters();
        self.0.1.notify_one();
    }
}

impl<T: Clone + Eq + Hash> State<T> {
    fn add(&mut self, key: T) {
        if self.dirty.insert(key.clone()) && !self.working.contains_key(&key) {
            self.push(key);
        }
    }

    /// Sets the key's timer, unless it has an earlier one. Returns whether it did.
    fn set_timer(&mut self, key: T, at: Instant) -> bool {
        self.sequence += 1;
        let timer = (at, self.sequence);
        if self.timers.get(&key).is_some_and(|known| *known < timer) {
            return false;
        }
        if let Some(later) = self.timers.insert(key.clone(), timer) {
            self.delayed.remove(&later);
        }
        self.delayed.insert(timer, key);
        true
    }

    fn push(&mut self, key: T) {
        if let Some(ready_at) = self.paces.held_until(&key) {
            self.dirty.remove(&key);
            self.set_timer(key, ready_at);
            return;
        }
        let queued = self.metrics.as_ref().map(QueueMetrics::queued);
        if self.ready.is_empty() {
            self.moved = Instant::now();
        }
        self.ready.push_back((key, queued));
    }

    fn release_due(&mut self, now: Instant) {
        while let Some(due) = self.delayed.first_entry().filter(|first| first.key().0 <= now) {
            let key = due.remove();
            self.timers.remove(&key);
            crate::shrink(&mut self.timers);
            self.add(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_queue_holds_a_key_only_once_and_never_hands_it_to_two_workers_at_once() {
        let queue = WorkQueue::new();
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.len(), 1);
        let key = queue.next().await.expect("open");
        queue.add("a");
        assert_eq!(queue.len(), 0, "not handed out while it is being worked on");
        queue.done(&key);
        assert_eq!(queue.next().await, Some("a"));
    }

    #[tokio::test(start_paused = true)]
    async fn delayed_keys_leave_the_queue_in_the_order_of_their_due_times() {
        let queue = WorkQueue::new();
        queue.add_after("late", Duration::from_secs(20));
        queue.add_after("soon", Duration::from_secs(10));
        assert_eq!(queue.next().await, Some("soon"));
        assert_eq!(queue.next().await, Some("late"));
    }

    #[tokio::test]
    async fn closing_the_queue_wakes_waiting_workers() {
        let queue = WorkQueue::<u8>::new();
        let waiting = tokio::spawn({
            let queue = queue.clone();
            async move { queue.next().await }
        });
        tokio::task::yield_now().await;
        queue.close();
        assert_eq!(waiting.await.expect("no panic"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn key_added_with_several_delays_is_delivered_only_once_after_the_shortest() {
        let (queue, start) = (WorkQueue::new(), Instant::now());
        for seconds in [u64::MAX, 20, 10, 30] {
            queue.add_after("a", Duration::from_secs(seconds));
        }
        queue.add_after("b", Duration::from_secs(40));
        for expected in [("a", 10), ("b", 40)] {
            let key = queue.next().await.expect("open");
            assert_eq!((key, start.elapsed().as_secs()), expected);
            queue.done(&key);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stall_time_of_a_queue_counts_only_while_keys_wait_and_none_is_taken() {
        let (queue, minute) = (WorkQueue::new(), Duration::from_secs(60));
        tokio::time::advance(minute).await;
        queue.add("a");
        queue.add("b");
        tokio::time::advance(minute).await;
        assert_eq!(queue.stalled_for(), minute);
        queue.next().await;
        assert_eq!(queue.stalled_for(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn paced_key_delays_no_other_key_and_is_released_by_time_or_by_a_reset() {
        let queue = WorkQueue::new();
        let start = Instant::now();
        let create_pods = || {
            queue.charge("hot", Writes { has_written: true, has_created: true, created_pods: 100, digest: None }, 100)
        };
        (0..4).for_each(|_| create_pods());
        queue.add("hot");
        queue.add("other");
        for expected in [("other", 0), ("hot", 10)] {
            let key = queue.next().await.expect("open");
            assert_eq!((key, start.elapsed().as_secs()), expected);
            queue.done(&key);
        }
        create_pods();
        queue.forget_idle_paces();
        queue.add("hot");
        assert_eq!(queue.len(), 0);
        queue.reset_pace(&"hot");
        queue.add("hot");
        assert_eq!(queue.len(), 1);
    }
}
