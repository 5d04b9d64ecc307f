//! The receiving end of a watch. A watch that starts at a past revision first reads events from the store's history, and then from its
//! queue of live events.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::history;
use super::hub::Hub;
use super::queue::{Dequeued, Queue, size};
use super::ring::Revision;
use crate::invariant::invariant;
use crate::raft::Applied;
use crate::{WatchBatch, WatchError, WatchRequest, limits};

/// Delivers the changes of a range, in order, each exactly once, never a part of a revision.
pub struct Watcher {
    hub: Arc<Hub>,
    view: Arc<ArcSwap<Applied>>,
    queue: Arc<Queue>,
    dispatched: watch::Receiver<i64>,
    /// The revision up to which this watcher has returned all events to its consumer.
    delivered: i64,
    /// The revision up to which this watcher must read events from the store's history. All later events arrive in the watcher's queue.
    history_until: i64,
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let request = &self.queue.filter.request;
        f.debug_struct("Watcher").field("request", request).field("delivered", &self.delivered).finish()
    }
}

impl Watcher {
    /// Registers a watcher. If `request.start_revision` is 0, the watch starts after the newest applied revision.
    pub fn new(hub: Arc<Hub>, view: Arc<ArcSwap<Applied>>, mut request: WatchRequest) -> Self {
        let applied = view.load().horizon.revision;
        if request.start_revision <= 0 {
            request.start_revision = applied + 1;
        }
        let dispatched = hub.dispatched();
        let (queue, history_until) = hub.register(&request);
        let delivered = request.start_revision - 1;
        queue.note_taken(delivered, delivered < history_until);
        Self { hub, view, queue, dispatched, delivered, history_until }
    }

    /// Waits for the next batch of events, and returns it. It is cancel safe.
    pub async fn next(&mut self) -> Result<WatchBatch, WatchError> {
        loop {
            // Read before the queue is looked at: what is dispatched by now is in the queue by then.
            let dispatched = *self.dispatched.borrow_and_update();
            let delivered = self.delivered;
            if let Some(batch) = self.poll(dispatched)? {
                let is_new = batch.events.first().is_none_or(|event| event.kv.mod_revision > delivered);
                invariant(is_new, "a watcher gets no event of a revision that it has passed");
                return Ok(batch);
            }
            if self.queue.filter.request.progress {
                tokio::select! {
                    () = self.queue.arrived.notified() => {}
                    changed = self.dispatched.changed() => changed.map_err(|_| WatchError::Closed)?,
                }
            } else {
                self.queue.arrived.notified().await;
            }
        }
    }

    /// Returns the watcher's next batch of events if one is available. All events up to the revision `dispatched` must already have been
    /// put into the watcher's queue.
    fn poll(&mut self, dispatched: i64) -> Result<Option<WatchBatch>, WatchError> {
        while self.delivered < self.history_until {
            let batch = self.read_past()?;
            // A past without events is progress too: nothing else will report it before the next change.
            if !batch.events.is_empty() || self.queue.filter.request.progress {
                return Ok(Some(batch));
            }
        }
        match self.queue.take(limits::WATCH_BATCH_REVISIONS, limits::WATCH_BATCH_BYTES) {
            Dequeued::Revisions(revisions) => {
                let batch = batch_of(revisions);
                self.advance(self.delivered.max(batch.revision));
                Ok(Some(batch))
            }
            Dequeued::Overflowed => {
                self.history_until = self.hub.resume(&self.queue);
                self.advance(self.delivered);
                self.poll(dispatched)
            }
            Dequeued::Closed => Err(WatchError::Closed),
            Dequeued::Nothing => {
                let news = dispatched > self.delivered;
                self.advance(self.delivered.max(dispatched));
                let wanted = news && self.queue.filter.request.progress;
                Ok(wanted.then(|| WatchBatch { revision: self.delivered, events: Vec::new() }))
            }
        }
    }

    /// Advances the watcher's position to the revision `upto`. Call it just before the events up to that revision are returned to the
    /// watcher's consumer.
    fn advance(&mut self, upto: i64) {
        self.delivered = upto;
        self.queue.note_taken(upto, upto < self.history_until);
    }

    /// Reads a batch of past events, from memory or from disk.
    fn read_past(&mut self) -> Result<WatchBatch, WatchError> {
        let from = self.delivered + 1;
        let filter = &self.queue.filter;
        let max = limits::WATCH_BATCH_REVISIONS;
        let (mut revisions, mut upto) = match self.hub.recent(from, self.history_until, max) {
            Some(recent) => {
                let full = recent.len() == max;
                let upto = recent.last().filter(|_| full).map_or(self.history_until, |last| last.revision);
                (recent.iter().filter_map(|revision| filter.apply(revision)).collect(), upto)
            }
            None => {
                let view = self.view.load();
                // The floor itself may still be watched.
                if from < view.horizon.compacted {
                    return Err(WatchError::Compacted { compact_revision: view.horizon.compacted });
                }
                let wants = |event: &crate::Event| filter.wants(event);
                let stretch =
                    history::read(&view.snapshot, from, self.history_until, max, filter.request.prev_kv, &wants);
                let stretch = stretch.map_err(|error| match error.damage() {
                    // No event may be skipped. Clients read the current state again after this error, and so get past the damage.
                    Some(_) => WatchError::Compacted { compact_revision: self.history_until.max(from + 1) },
                    None => WatchError::Storage(error.to_string()),
                })?;
                (stretch.revisions, stretch.upto)
            }
        };
        cut(&mut revisions, &mut upto);
        let mut batch = batch_of(revisions);
        self.advance(upto);
        batch.revision = upto;
        Ok(batch)
    }

    /// Returns the revision up to which this watcher has delivered every event through `next`. Returns `None` while it still has events to
    /// deliver.
    pub fn progress(&self) -> Option<i64> {
        let dispatched = *self.dispatched.borrow();
        let synced = self.delivered >= self.history_until && self.queue.is_empty();
        // A watcher that starts in the future has no progress before that.
        let started = self.delivered <= self.view.load().horizon.revision;
        (synced && started).then(|| self.delivered.max(dispatched))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.hub.unregister(&self.queue);
    }
}

/// Limits `revisions` to one watch batch: it drops all revisions after the one that reaches the batch's size limit. If any are dropped,
/// `upto` is lowered to the last revision that is kept.
fn cut(revisions: &mut Vec<Revision>, upto: &mut i64) {
    let mut bytes = 0;
    let over = revisions.iter().position(|revision| {
        bytes += size(revision);
        bytes >= limits::WATCH_BATCH_BYTES
    });
    if let Some(last) = over
        && last + 1 < revisions.len()
    {
        *upto = revisions[last].revision;
        revisions.truncate(last + 1);
    }
}

fn batch_of(revisions: Vec<Revision>) -> WatchBatch {
    let revision = revisions.last().map_or(0, |last| last.revision);
    let mut events = Vec::with_capacity(revisions.iter().map(|revision| revision.events.len()).sum());
    for revision in revisions {
        events.extend(revision.events.iter().cloned());
    }
    WatchBatch { revision, events }
}
