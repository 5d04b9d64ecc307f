//! The watch hub. The code that applies Raft entries publishes their events into the hub's ring buffer and never waits. A separate task
//! dispatches the events to the matching watchers.
//!
//! If that task falls so far behind that the ring buffer no longer has its events, the watchers are told to read them from the store's
//! history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::index::{Group, Index};
use super::queue::Queue;
use super::ring::{Revision, Ring};
use crate::invariant::invariant;
use crate::metrics::Metrics;
use crate::mvcc::RevisionBounds;
use crate::planted::{Bug, planted};
use crate::raise::raise;
use crate::threads::on_another_thread;
use crate::{Event, WatchRequest, limits};

pub struct Hub {
    ring: Mutex<Ring>,
    /// The newest applied revision whose events have been added to the ring buffer of recent watch events.
    applied: watch::Sender<i64>,
    published: Notify,
    /// Whether so many events have been published at once that their dispatch would hold up Raft's thread.
    has_many_events: AtomicBool,
    watchers: Mutex<Watchers>,
    /// The revision up to which all events have been put into the queues of the matching watchers.
    dispatched: watch::Sender<i64>,
    pub metrics: Metrics,
}

struct Watchers {
    index: Index,
    /// The revision up to which events have been dispatched to the watchers in `index`.
    dispatched: i64,
    closed: bool,
}

impl Hub {
    pub fn new(revision: i64, ring_bytes: usize, metrics: Metrics) -> Self {
        metrics.revision.set(revision);
        Self {
            ring: Mutex::new(Ring::new(revision, ring_bytes, limits::WATCH_RING_REVISIONS)),
            applied: watch::Sender::new(revision),
            published: Notify::new(),
            has_many_events: AtomicBool::new(false),
            watchers: Mutex::new(Watchers { index: Index::default(), dispatched: revision, closed: false }),
            dispatched: watch::Sender::new(revision),
            metrics,
        }
    }

    /// Publishes the events of newly applied revisions for dispatch to watchers. The state machine calls it once those revisions are
    /// visible to readers.
    pub fn publish(&self, horizon: RevisionBounds, events: Vec<Arc<Event>>) {
        let applied = *self.applied.borrow();
        invariant(applied <= horizon.revision, "apply never lowers the revision");
        if applied == horizon.revision {
            invariant(events.is_empty(), "watch events have a new revision");
            return;
        }
        self.metrics.revision.set(horizon.revision);
        if events.len() >= limits::MANY_CHANGED_KEYS {
            self.has_many_events.store(true, Ordering::Relaxed);
        }
        self.ring.lock().push(events);
        self.applied.send_replace(horizon.revision);
        if !self.pass_unwatched(horizon.revision) {
            self.published.notify_one();
        }
    }

    /// Marks the revisions up to `upto` as dispatched if there are no watchers, and returns whether it did. That saves waking the dispatch
    /// task on another thread.
    fn pass_unwatched(&self, upto: i64) -> bool {
        let Some(mut watchers) = self.watchers.try_lock() else {
            return false;
        };
        if watchers.closed || !watchers.index.is_empty() {
            return false;
        }
        watchers.dispatched = upto;
        drop(watchers);
        raise(&self.dispatched, upto);
        true
    }

    /// Makes all watchers read the events that they have missed from the stored history. It is called when the store's whole state was
    /// replaced, and `horizon` holds the revision bounds of the new state. Call it after the new state has become visible to reads.
    pub fn jump(&self, horizon: RevisionBounds) {
        self.metrics.revision.set(horizon.revision);
        self.ring.lock().restart(horizon.revision);
        self.applied.send_replace(horizon.revision);
        self.published.notify_one();
    }

    /// Dispatches events to the watchers until the hub is closed.
    pub async fn dispatch(self: &Arc<Self>) {
        loop {
            self.published.notified().await;
            while let Some(told) = self.dispatch_next().await {
                if told < limits::WATCH_CROWD {
                    tokio::task::yield_now().await;
                } else {
                    tokio::time::sleep(limits::WATCH_CROWD_PAUSE).await;
                }
            }
            if self.watchers.lock().closed {
                return;
            }
        }
    }

    /// Calls [`Self::dispatch_once`], on another thread if there are many events.
    async fn dispatch_next(self: &Arc<Self>) -> Option<usize> {
        if !self.has_many_events.swap(false, Ordering::Relaxed) {
            return self.dispatch_once();
        }
        let hub = self.clone();
        on_another_thread(move || hub.dispatch_once()).await
    }

    /// Dispatches the published events. Returns the number of watchers that received some, or `None` if there was nothing to dispatch.
    fn dispatch_once(&self) -> Option<usize> {
        let mut watchers = self.watchers.lock();
        let from = watchers.dispatched + 1;
        // The revision is read first: everything up to it is in the ring by then.
        let upto = *self.applied.borrow();
        if upto < from {
            return None;
        }
        let revisions: Option<Vec<Revision>> = if watchers.index.is_empty() {
            Some(Vec::new())
        } else {
            let ring = self.ring.lock();
            ring.since(from).map(|found| found.take_while(|found| found.revision <= upto).cloned().collect())
        };
        let told = match revisions {
            Some(revisions) => {
                let told = revisions.iter().map(|revision| self.hand_out(&mut watchers.index, revision));
                told.max().unwrap_or(0)
            }
            // Fallen behind the ring.
            None => {
                let queues = watchers.index.groups().flatten();
                self.note_overflows(queues.filter(|queue| queue.overflow()).count());
                0
            }
        };
        watchers.dispatched = upto;
        drop(watchers);
        raise(&self.dispatched, upto);
        Some(told)
    }

    /// Puts the events of `revision` into the queues of all watchers whose keys match, and returns the number of those watchers.
    fn hand_out(&self, index: &mut Index, revision: &Revision) -> usize {
        if planted(Bug::DropWatchEvent) && revision.revision % 97 == 0 {
            return 0;
        }
        let mut told = 0;
        if let [event] = revision.events.as_ref() {
            index.matching(&event.kv.key, &mut |group| {
                self.metrics.watch_events.inc_by(group.len() as u64);
                self.push(group, revision);
                told += group.len();
            });
            return told;
        }
        // Several events: gather each group's share first, so that no revision is split.
        let mut shares: Vec<(Group, Vec<Arc<Event>>)> = Vec::new();
        let mut known: std::collections::HashMap<usize, usize> = std::collections::HashMap::new();
        for event in revision.events.iter() {
            index.matching(&event.kv.key, &mut |group| {
                let share = *known.entry(group.as_ptr() as usize).or_insert_with(|| {
                    shares.push((group.clone(), Vec::new()));
                    shares.len() - 1
                });
                shares[share].1.push(event.clone());
            });
        }
        for (group, events) in shares {
            self.metrics.watch_events.inc_by((group.len() * events.len()) as u64);
            let share = Revision { revision: revision.revision, events: events.into() };
            self.push(&group, &share);
            told += group.len();
        }
        told
    }

    fn push(&self, group: &Group, revision: &Revision) {
        let full = group.iter().filter(|queue| queue.push(revision));
        self.note_overflows(full.count());
    }

    fn note_overflows(&self, count: usize) {
        if count > 0 {
            self.metrics.watch_overflows.inc_by(count as u64);
        }
    }

    /// Updates the metrics of how far watchers lag.
    pub fn measure(&self) {
        let revision = *self.applied.borrow();
        let (mut slow, mut lag, mut events) = (0, 0, 0);
        let watchers = self.watchers.lock();
        for queue in watchers.index.groups().flatten() {
            let backlog = queue.backlog(revision);
            slow += i64::from(backlog.reads_history);
            lag = lag.max(backlog.revisions);
            events += backlog.events as i64;
        }
        drop(watchers);
        self.metrics.slow_watchers.set(slow);
        self.metrics.watch_lag.set(lag);
        self.metrics.pending_events.set(events);
    }

    /// Adds a watcher. Returns its queue, and a revision after which all matching events are delivered to that queue.
    pub fn register(&self, request: &WatchRequest) -> (Arc<Queue>, i64) {
        let queue = Arc::new(Queue::new(request.clone()));
        let mut watchers = self.watchers.lock();
        if watchers.closed {
            queue.close();
        } else {
            watchers.index.insert(&request.range, queue.clone());
            self.metrics.watchers.inc();
        }
        (queue, watchers.dispatched)
    }

    /// Lets a watcher's queue accept events again after it has overflowed. Returns the revision after which the queue receives every event.
    pub fn resume(&self, queue: &Queue) -> i64 {
        let watchers = self.watchers.lock();
        queue.reset();
        watchers.dispatched
    }

    pub fn unregister(&self, queue: &Arc<Queue>) {
        let mut watchers = self.watchers.lock();
        if !watchers.closed {
            watchers.index.remove(&queue.filter.request.range, queue);
            self.metrics.watchers.dec();
        }
    }

    /// Ends all watchers.
    pub fn close(&self) {
        let mut watchers = self.watchers.lock();
        watchers.closed = true;
        let index = std::mem::take(&mut watchers.index);
        drop(watchers);
        index.groups().flatten().for_each(|queue| queue.close());
        self.published.notify_one();
    }

    /// Returns a receiver of the revision up to which events have been dispatched to the watchers.
    pub fn dispatched(&self) -> watch::Receiver<i64> {
        self.dispatched.subscribe()
    }

    /// Returns the watch events of the revisions `from..=upto` from the in-memory ring buffer, grouped by revision and limited to `max`
    /// revisions. Returns `None` if the buffer no longer reaches back to `from`.
    pub fn recent(&self, from: i64, upto: i64, max: usize) -> Option<Vec<Revision>> {
        let ring = self.ring.lock();
        let found = ring.since(from)?;
        Some(found.take_while(|found| found.revision <= upto).take(max).cloned().collect())
    }
}
