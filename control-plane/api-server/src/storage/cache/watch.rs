//! The receiving end of a watch on the watch cache. It yields the existing objects and then the changes, limited to the objects that the
//! watch selects.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use flow_control::Reservation;
use futures::StreamExt;

use super::CachedObject;
use super::event::{CacheEvent, EventType};
use super::replay::{Batches, ResumeError};
use super::unread::{Account, Charge, SMALL_BYTES};
use super::watcher::{Watcher, WatcherEvents};
use crate::storage::store::Revision;

/// A running watch. Dropping it ends it.
pub(crate) struct Watch {
    pub(super) existing: std::vec::IntoIter<Arc<CachedObject>>,
    /// The charge for the references in `existing`, which no other watch shares.
    existing_charge: Option<Reservation<'static>>,
    /// The revision at which the initial objects in `existing` were read, which is reported to the client when the initial events end. It
    /// is `None` once the client has been told that they have ended, or if it requested no initial events.
    pub(super) complete: Option<Revision>,
    watcher: Watcher,
    events: VecDeque<Arc<CacheEvent>>,
    /// The charge for `events`, which lasts until the next ones are polled.
    charge: Charge,
    /// The revision of the last change that this watch took from its queue `events`, or 0 before the first one.
    last_change: Revision,
    /// The older changes that are replayed from the store when the watch resumes from a revision that the cache no longer has. They are
    /// sent before the live changes from `watcher`.
    replay: Option<Batches>,
    /// The error with which the replay of changes from the store has failed. It is kept until the watch has reported it.
    failure: Option<ResumeError>,
}

/// One item that a watch sends.
#[derive(Debug)]
pub(crate) enum Change {
    /// An object that already existed when the watch began.
    Exists(Arc<CachedObject>),
    /// Marks the end of the initial objects, which are the complete state at this revision.
    Complete(Revision),
    Event(Arc<CacheEvent>, EventType),
}

impl Watch {
    /// Creates a watch that first sends the objects that exist at `revision`.
    pub(super) fn with_state(watcher: Watcher, mut existing: Vec<Arc<CachedObject>>, revision: Revision) -> Self {
        existing.shrink_to_fit();
        Self { complete: Some(revision), existing: existing.into_iter(), ..Self::of_changes(watcher) }
    }

    pub(super) fn of_changes(watcher: Watcher) -> Self {
        Self {
            existing: Vec::new().into_iter(),
            existing_charge: None,
            complete: None,
            watcher,
            events: VecDeque::new(),
            charge: Charge::default(),
            last_change: 0,
            replay: None,
            failure: None,
        }
    }

    /// Returns the revision after which the watcher receives changes.
    pub(super) fn start(&self) -> Revision {
        self.watcher.start()
    }

    pub(super) fn replay_first(&mut self, first: VecDeque<Arc<CacheEvent>>, rest: Batches) {
        (self.events, self.replay) = (first, Some(rest));
    }

    /// Returns whether this watch may send a bookmark at `revision` while no change is queued. A client resumes from a bookmark, so it must
    /// not skip changes that are still to be replayed from the store. It also must not be older than a revision that the client has already
    /// seen, possibly on another master.
    pub fn allows_bookmark(&self, revision: Revision) -> bool {
        self.replay.is_none() && revision >= self.start().max(self.last_change)
    }

    /// Removes and returns the error that terminated the watch. Returns `None` if the client can simply resume the watch.
    pub fn take_failure(&mut self) -> Option<ResumeError> {
        self.failure.take()
    }

    /// Lets the watch fall much further behind before it is terminated. Meant for in-process informers, which would otherwise list again.
    pub fn allow_lag(&self) {
        self.watcher.allow_lag();
    }

    /// Charges the watch's unread events to a user. Returns `false` if the first ones already exceed that user's share.
    pub fn charge_to(&mut self, account: Account) -> bool {
        self.watcher.charge_to(account);
        self.charge = Charge::to(account);
        let bytes = size_of_val(self.existing.as_slice());
        if bytes >= SMALL_BYTES {
            self.existing_charge = account.reserve(bytes);
            if self.existing_charge.is_none() {
                return false;
            }
        }
        self.charge_events()
    }

    fn charge_events(&mut self) -> bool {
        self.charge.set(self.events.iter().map(|event| event.weight()).sum())
    }

    /// Returns the size of the next initial object, or 0 if none is left.
    pub fn next_existing_bytes(&self) -> usize {
        self.existing.as_slice().first().map_or(0, |object| object.json_len())
    }

    /// Returns the next queued change, without waiting.
    pub fn next_change(&mut self) -> Option<Change> {
        if let Some(object) = self.existing.next() {
            return Some(Change::Exists(object));
        }
        if let Some(revision) = self.complete.take() {
            // Frees the emptied buffer.
            self.existing = Vec::new().into_iter();
            self.existing_charge = None;
            return Some(Change::Complete(revision));
        }
        while let Some(event) = self.events.pop_front() {
            self.last_change = event.revision;
            if let Some(event_type) = self.watcher.scope().change(&event) {
                return Some(Change::Event(event, event_type));
            }
        }
        None
    }

    /// Polls for further changes once the queued ones are consumed. Yields `false` if the watch was terminated.
    pub fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let polled = self.poll_events(cx);
        if self.charge_events() {
            return polled;
        }
        self.events.clear();
        Poll::Ready(false)
    }

    fn poll_events(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if let Some(replay) = &mut self.replay {
            match ready!(replay.poll_next_unpin(cx)) {
                Some(Ok(events)) => {
                    self.events.extend(events);
                    return Poll::Ready(true);
                }
                Some(Err(error)) => {
                    self.failure = Some(error);
                    return Poll::Ready(false);
                }
                None => self.replay = None,
            }
        }
        self.watcher.poll(cx).map(|events| match events {
            WatcherEvents::Events(events) => {
                if self.events.is_empty() {
                    self.events = events;
                } else {
                    self.events.extend(events)
                }
                true
            }
            WatcherEvents::Closed => false,
        })
    }
}
