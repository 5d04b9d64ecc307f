//! A watch as its reader sees it: what exists, then what changes, and nothing outside its scope.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::StreamExt;

use super::CachedObject;
use super::event::{CacheEvent, EventType};
use super::replay::{Batches, ResumeError};
use super::watcher::{Watcher, WatcherEvents};
use crate::storage::scope::Scope;
use crate::storage::store::Revision;

/// A running watch. Dropping it ends it.
pub(crate) struct Watch {
    scope: Arc<Scope>,
    pub(super) existing: std::vec::IntoIter<Arc<CachedObject>>,
    /// The revision at which `existing` is all that exists; none once that was sent, or if nobody asked.
    pub(super) complete: Option<Revision>,
    watcher: Watcher,
    events: VecDeque<Arc<CacheEvent>>,
    /// Changes from the store, which come before those of the watcher.
    replay: Option<Batches>,
    /// Why the replay has failed, until that is reported.
    failure: Option<ResumeError>,
}

/// What a watch sends.
#[derive(Debug)]
pub(crate) enum Change {
    /// An object that was there when the watch began.
    Exists(Arc<CachedObject>),
    /// That was all that existed at this revision.
    Complete(Revision),
    Event(Arc<CacheEvent>, EventType),
}

impl Watch {
    /// With what exists at a revision to be sent first.
    pub(super) fn with_state(
        scope: Arc<Scope>,
        watcher: Watcher,
        existing: Vec<Arc<CachedObject>>,
        revision: Revision,
    ) -> Self {
        Self {
            complete: Some(revision),
            existing: existing.into_iter(),
            ..Self::of_changes(scope, watcher)
        }
    }

    pub(super) fn of_changes(scope: Arc<Scope>, watcher: Watcher) -> Self {
        Self {
            scope,
            existing: Vec::new().into_iter(),
            complete: None,
            watcher,
            events: VecDeque::new(),
            replay: None,
            failure: None,
        }
    }

    /// The watcher gets the changes after this revision.
    pub(super) fn start(&self) -> Revision {
        self.watcher.start()
    }

    pub(super) fn replay_first(&mut self, first: VecDeque<Arc<CacheEvent>>, rest: Batches) {
        (self.events, self.replay) = (first, Some(rest));
    }

    /// While this holds, the watch is behind the cache even if nothing waits to be sent.
    pub fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    /// Why the watch was cut off, if the client cannot simply resume.
    pub fn take_failure(&mut self) -> Option<ResumeError> {
        self.failure.take()
    }

    /// Lets the watch fall much further behind before it is cut off: for informers in this process, which would start over.
    pub fn allow_lag(&self) {
        self.watcher.allow_lag();
    }

    /// What is there to be sent, without waiting.
    pub fn next_change(&mut self) -> Option<Change> {
        if let Some(object) = self.existing.next() {
            return Some(Change::Exists(object));
        }
        if let Some(revision) = self.complete.take() {
            // Frees the emptied buffer.
            self.existing = Vec::new().into_iter();
            return Some(Change::Complete(revision));
        }
        while let Some(event) = self.events.pop_front() {
            if let Some(event_type) = self.scope.change(&event) {
                return Some(Change::Event(event, event_type));
            }
        }
        None
    }

    /// Waits until there is more to be sent, once nothing is left. `false`: the watch was cut off.
    pub fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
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
