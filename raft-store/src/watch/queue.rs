//! The queue of revisions for one watcher, bounded in revisions and bytes. When it overflows it is emptied, and the watcher reads history
//! instead.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ring::Revision;
use crate::invariant::invariant;
use crate::{Event, EventKind, KeyValue, WatchRequest, limits};

/// The queue of revisions for one watcher. It holds only the events that pass the watcher's filter.
pub struct Queue {
    pub filter: Filter,
    state: Mutex<State>,
    pub arrived: Notify,
    /// Whether the watcher has fallen behind, so that it reads past events from the store's history instead of from this queue.
    behind: AtomicBool,
    /// The revision up to which the queue's watcher has consumed everything.
    taken: AtomicI64,
}

#[derive(Default)]
struct State {
    revisions: VecDeque<Revision>,
    /// The memory that the events in a watcher's queue occupy, in bytes. The function `held` computes it from their keys and values,
    /// including the previous values.
    bytes: usize,
    events: usize,
    overflowed: bool,
    closed: bool,
}

impl State {
    fn push(&mut self, revision: Revision) {
        self.bytes += held(&revision);
        self.events += revision.events.len();
        self.revisions.push_back(revision);
    }

    fn pop(&mut self) -> Option<Revision> {
        let revision = self.revisions.pop_front()?;
        self.bytes -= held(&revision);
        self.events -= revision.events.len();
        if self.revisions.is_empty() {
            invariant(self.bytes == 0 && self.events == 0, "an empty queue counts nothing");
        }
        Some(revision)
    }

    fn is_full(&self, revision: &Revision) -> bool {
        self.revisions.len() >= limits::WATCH_QUEUE_REVISIONS
            || (self.bytes + held(revision) > limits::WATCH_QUEUE_BYTES && !self.revisions.is_empty())
    }

    fn clear(&mut self) {
        self.revisions = VecDeque::new();
        (self.bytes, self.events) = (0, 0);
    }
}

/// How far a watcher is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Whether the watcher is catching up by reading past revisions from the store, or needs to start doing so.
    pub reads_history: bool,
    /// The number of revisions that have not been delivered to the watcher.
    pub revisions: i64,
    /// The number of events in the watcher's queue.
    pub events: usize,
}

/// The result of a watcher's attempt to dequeue revisions.
pub enum Dequeued {
    Nothing,
    Revisions(Vec<Revision>),
    /// The watcher's queue has overflowed and dropped some revisions. The watcher must read the missing revisions from the store's history.
    Overflowed,
    Closed,
}

/// Selects which of the events in a watcher's range the watcher wants.
#[derive(Clone, Debug)]
pub struct Filter {
    pub request: WatchRequest,
}

impl Filter {
    pub fn wants(&self, event: &Event) -> bool {
        let kind = match event.kind {
            EventKind::Put => !self.request.no_put,
            EventKind::Delete => !self.request.no_delete,
        };
        kind && self.request.range.contains(&event.kv.key)
    }

    fn drops_kinds(&self) -> bool {
        self.request.no_put || self.request.no_delete
    }

    /// Returns the events of `revision` that the watcher wants. The event list is shared if it wants all of them.
    pub fn apply(&self, revision: &Revision) -> Option<Revision> {
        if revision.events.iter().all(|event| self.wants(event)) {
            return Some(revision.clone());
        }
        let events: Arc<[_]> = revision.events.iter().filter(|event| self.wants(event)).cloned().collect();
        (!events.is_empty()).then_some(Revision { revision: revision.revision, events })
    }

    /// Returns the events of `revision` that the watcher wants, or `None` if it wants none. The events must already be known to be in the
    /// watcher's key range, so they are filtered only if the watcher excludes puts or deletes.
    pub fn apply_to_matched(&self, revision: &Revision) -> Option<Revision> {
        if self.drops_kinds() { self.apply(revision) } else { Some(revision.clone()) }
    }
}

impl Queue {
    pub fn new(request: WatchRequest) -> Self {
        Self {
            filter: Filter { request },
            state: Mutex::default(),
            arrived: Notify::new(),
            behind: AtomicBool::new(false),
            taken: AtomicI64::new(0),
        }
    }

    /// Adds the events of one revision to a watcher's queue. They must be in the watcher's key range. Returns whether that made the queue
    /// overflow.
    pub fn push(&self, revision: &Revision) -> bool {
        let Some(revision) = self.filter.apply_to_matched(revision) else {
            return false;
        };
        let mut state = self.state.lock();
        if state.overflowed || revision.revision < self.filter.request.start_revision {
            return false;
        }
        let full = state.is_full(&revision);
        if full {
            state.clear();
            state.overflowed = true;
        } else {
            state.push(revision);
        }
        drop(state);
        self.arrived.notify_one();
        full
    }

    /// Marks a watcher's queue as overflowed and empties it, because the dispatcher has skipped events. Returns false if the queue had
    /// already overflowed.
    pub fn overflow(&self) -> bool {
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.overflowed, true);
        state.clear();
        drop(state);
        self.arrived.notify_one();
        !before
    }

    /// Records that the watcher has consumed all events up to revision `upto`. `behind` says whether the watcher has fallen behind and is
    /// reading its events from the store's history.
    pub fn note_taken(&self, upto: i64, behind: bool) {
        self.taken.store(upto, Ordering::Relaxed);
        self.behind.store(behind, Ordering::Relaxed);
    }

    /// Returns how far the watcher is behind the store, whose current revision is `revision`.
    pub fn backlog(&self, revision: i64) -> Backlog {
        let state = self.state.lock();
        let reads_history = state.overflowed || self.behind.load(Ordering::Relaxed);
        let taken = match state.revisions.front() {
            _ if reads_history => self.taken.load(Ordering::Relaxed),
            Some(first) => first.revision - 1,
            None => revision,
        };
        Backlog { reads_history, revisions: (revision - taken).max(0), events: state.events }
    }

    pub fn close(&self) {
        self.state.lock().closed = true;
        self.arrived.notify_one();
    }

    /// Empties a watcher's queue after it has overflowed, so that it accepts the events of new revisions again.
    pub fn reset(&self) {
        let mut state = self.state.lock();
        state.clear();
        state.overflowed = false;
    }

    pub fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.revisions.is_empty() && !state.overflowed
    }

    /// Dequeues revisions until `max_revisions` or `max_bytes` is reached.
    pub fn take(&self, max_revisions: usize, max_bytes: usize) -> Dequeued {
        let mut state = self.state.lock();
        if state.overflowed {
            return Dequeued::Overflowed;
        }
        if state.revisions.is_empty() {
            return if state.closed { Dequeued::Closed } else { Dequeued::Nothing };
        }
        let mut taken = Vec::new();
        let mut bytes = 0;
        while taken.len() < max_revisions
            && bytes < max_bytes
            && let Some(revision) = state.pop()
        {
            bytes += size(&revision);
            taken.push(revision);
        }
        Dequeued::Revisions(taken)
    }
}

/// Returns the number of bytes of memory that a queued revision holds.
fn held(revision: &Revision) -> usize {
    let bytes = |kv: &KeyValue| kv.key.len() + kv.value.len();
    let events = revision.events.iter();
    let previous = events.filter_map(|event| event.prev_kv.as_ref());
    size(revision) + previous.map(bytes).sum::<usize>()
}

/// Returns the size of a revision's keys and values, in bytes.
pub fn size(revision: &Revision) -> usize {
    revision.events.iter().map(|event| event.kv.key.len() + event.kv.value.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(revision: i64, bytes: usize) -> Revision {
        let kv =
            KeyValue { key: "k".into(), value: vec![0; bytes].into(), mod_revision: revision, ..Default::default() };
        let event = Event { kind: EventKind::Put, prev_kv: Some(kv.clone()), kv, encoded: Default::default() };
        Revision { revision, events: [Arc::new(event)].into() }
    }

    fn queue() -> Queue {
        let request = WatchRequest { range: crate::KeyRange::single("k"), ..Default::default() };
        Queue::new(request)
    }

    fn backlog(reads_history: bool, revisions: i64, events: usize) -> Backlog {
        Backlog { reads_history, revisions, events }
    }

    #[test]
    fn watcher_queue_overflows_at_its_byte_limit_and_previous_values_count_towards_it() {
        let queue = queue();
        let third = limits::WATCH_QUEUE_BYTES / 6;
        queue.note_taken(1, false);
        assert!(!queue.push(&revision(2, third)));
        assert!(!queue.push(&revision(3, third)));
        assert_eq!(queue.backlog(4), backlog(false, 3, 2));
        assert!(!queue.push(&revision(4, 0)), "no more than fits");
        assert!(queue.push(&revision(5, third)));
        assert!(!queue.push(&revision(6, 0)), "only once");
        assert_eq!(queue.backlog(6), backlog(true, 5, 0));
        assert!(matches!(queue.take(9, 9), Dequeued::Overflowed));
        queue.reset();
        queue.note_taken(4, true);
        assert_eq!(queue.backlog(6), backlog(true, 2, 0));
        queue.note_taken(6, false);
        assert_eq!(queue.backlog(6), backlog(false, 0, 0));
    }

    #[test]
    fn empty_watcher_queue_accepts_a_revision_that_is_larger_than_its_byte_limit() {
        let queue = queue();
        assert!(!queue.push(&revision(2, limits::WATCH_QUEUE_BYTES)));
        assert!(queue.push(&revision(3, 0)));
    }

    #[test]
    fn watcher_queue_overflows_at_its_limit_on_the_number_of_revisions() {
        let queue = queue();
        let full = limits::WATCH_QUEUE_REVISIONS as i64;
        assert!((0..full).all(|at| !queue.push(&revision(at + 2, 0))));
        assert!(matches!(queue.take(1, 9), Dequeued::Revisions(taken) if taken.len() == 1));
        assert!(!queue.push(&revision(full + 2, 0)));
        assert!(queue.push(&revision(full + 3, 0)));
    }
}
