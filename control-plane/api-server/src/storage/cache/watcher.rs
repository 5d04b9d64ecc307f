//! The bounded queue of one watcher. It carries changes from the feed, which is the task that watches the store, to the watcher's
//! connection.
//!
//! The feed only ever appends. A watcher whose queue fills up is terminated and resumes from the last resourceVersion that it saw, so that
//! it delays no other watcher and holds no memory.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use foldhash::HashMap;
use futures::task::AtomicWaker;
use parking_lot::Mutex;

use super::event::CacheEvent;
use super::unread::{Account, Charge};
use crate::storage::scope::Scope;
use crate::storage::store::Revision;

/// The maximum number of changes queued for one watcher.
const QUEUE_LIMIT: usize = 8192;
/// The maximum total size in bytes of the objects that are queued for one watcher. It applies only while more than [`EVENTS_RETAINED`]
/// changes are queued.
const QUEUE_BYTES_LIMIT: usize = 8 << 20;
/// The factor by which `QUEUE_LIMIT` and `QUEUE_BYTES_LIMIT` are multiplied for a watcher that is allowed to lag behind.
const LAG_FACTOR: usize = 32;
/// The number of changes that may be queued for one watcher even if their total size exceeds `QUEUE_BYTES_LIMIT`.
const EVENTS_RETAINED: usize = 16;

/// The objects whose changes a watcher receives: all of them, those in one namespace, one object, or the pods on one node. Watchers are
/// indexed by this value, so that each change is passed only to the watchers that it may concern.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Interest {
    All,
    Namespace(Box<str>),
    /// The watcher is interested only in changes to the object with this key.
    Object(Box<str>),
    /// The watcher is interested only in changes to the pods that are bound to this node.
    Node(Box<str>),
}

#[derive(Debug, Default)]
struct Queue {
    events: VecDeque<Arc<CacheEvent>>,
    bytes: usize,
    /// Whether the watcher was terminated, because it was too slow or the cache was reloaded.
    closed: bool,
    may_lag: bool,
    charge: Charge,
}

#[derive(Debug)]
struct Shared {
    queue: Mutex<Queue>,
    waker: AtomicWaker,
    scope: Arc<Scope>,
    /// The revision after which this watcher starts. Changes up to and including it are skipped.
    start: Revision,
}

/// The receiving end of a watcher's queue. Dropping it ends the watch.
#[derive(Debug)]
pub(crate) struct Watcher(Arc<Shared>);

/// The result of polling a watcher's queue.
#[derive(Debug)]
pub(crate) enum WatcherEvents {
    Events(VecDeque<Arc<CacheEvent>>),
    /// The watcher was terminated, and no more events will arrive.
    Closed,
}

impl Watcher {
    /// Returns the revision after which this watcher receives changes.
    pub fn start(&self) -> Revision {
        self.0.start
    }

    pub fn scope(&self) -> &Scope {
        &self.0.scope
    }

    pub fn allow_lag(&self) {
        self.0.queue.lock().may_lag = true;
    }

    pub(super) fn charge_to(&self, account: Account) {
        self.0.queue.lock().charge = Charge::to(account);
    }

    /// Polls the queue and takes all queued events.
    pub fn poll(&self, cx: &mut Context<'_>) -> Poll<WatcherEvents> {
        if let Some(events) = self.take() {
            return Poll::Ready(events);
        }
        self.0.waker.register(cx.waker());
        self.take().map_or(Poll::Pending, Poll::Ready)
    }

    fn take(&self) -> Option<WatcherEvents> {
        let mut queue = self.0.queue.lock();
        if queue.events.is_empty() {
            return queue.closed.then_some(WatcherEvents::Closed);
        }
        queue.bytes = 0;
        queue.charge.release();
        Some(WatcherEvents::Events(std::mem::take(&mut queue.events)))
    }
}

/// The watchers of one kind, indexed by what they watch: all objects, one namespace, one object, or the pods of one node.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    by_interest: HashMap<Interest, Vec<Weak<Shared>>>,
    len: usize,
    /// The number of watchers that remained after the last cleanup of dropped watchers. The next cleanup runs when the number of registered
    /// watchers (`len`) has doubled.
    swept: usize,
}

impl Watchers {
    pub fn add(
        &mut self,
        interest: Interest,
        scope: Arc<Scope>,
        start: Revision,
        backlog: VecDeque<Arc<CacheEvent>>,
    ) -> Watcher {
        // Watchers that went away unseen are cleared out each time their number could have doubled.
        if self.len >= 2 * self.swept {
            self.sweep();
        }
        let queue = Mutex::new(Queue {
            bytes: backlog.iter().map(|event| event.weight()).sum(),
            events: backlog,
            ..Queue::default()
        });
        let shared = Arc::new(Shared { queue, waker: AtomicWaker::new(), scope, start });
        self.by_interest.entry(interest).or_default().push(Arc::downgrade(&shared));
        self.len += 1;
        Watcher(shared)
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn dispatch(&mut self, event: &Arc<CacheEvent>, interest: Interest) {
        let Some(watchers) = self.by_interest.get_mut(&interest) else {
            return;
        };
        let before = watchers.len();
        watchers.retain(|watcher| watcher.upgrade().is_some_and(|w| w.push(event)));
        self.len -= before - watchers.len();
        if watchers.is_empty() {
            self.by_interest.remove(&interest);
        }
    }

    /// Removes the watchers that have been dropped but are still registered, because no change has been delivered to them since.
    fn sweep(&mut self) {
        let indexed: usize = self.by_interest.values().map(Vec::len).sum();
        assert_eq!(self.len, indexed, "every watcher is counted once");
        self.by_interest.retain(|_, watchers| {
            watchers.retain(|w| w.strong_count() > 0);
            !watchers.is_empty()
        });
        self.len = self.by_interest.values().map(Vec::len).sum();
        self.swept = self.len;
    }

    /// Terminates all watchers.
    pub fn close(&mut self) {
        for watcher in self.by_interest.drain().flat_map(|(_, w)| w).filter_map(|w| w.upgrade()) {
            watcher.queue.lock().closed = true;
            watcher.waker.wake();
        }
        self.len = 0;
    }
}

impl Shared {
    /// Queues an event unless it is outside the watcher's scope, and returns whether the watcher is still active.
    fn push(&self, event: &Arc<CacheEvent>) -> bool {
        if event.revision <= self.start || !self.scope.may_see(event) {
            return true;
        }
        let mut queue = self.queue.lock();
        assert!(!queue.closed, "a terminated watcher gets no more changes");
        let waiting = queue.events.len();
        let bytes = queue.bytes + event.weight();
        let factor = if queue.may_lag { LAG_FACTOR } else { 1 };
        let is_full =
            waiting >= factor * QUEUE_LIMIT || (bytes > factor * QUEUE_BYTES_LIMIT && waiting >= EVENTS_RETAINED);
        if is_full || !queue.charge.set(bytes) {
            *queue = Queue { closed: true, ..Queue::default() };
        } else {
            queue.bytes = bytes;
            queue.events.push_back(event.clone());
        }
        let (open, first) = (!queue.closed, queue.events.len() <= 1);
        drop(queue);
        if first {
            self.waker.wake();
        }
        open
    }
}
