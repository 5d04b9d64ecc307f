//! The bounded history of one kind's recent changes. Watches resume from it, and lists use it to reconstruct older revisions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::CachedObject;
use super::event::CacheEvent;
use crate::storage::scope::Keys;
use crate::storage::store::Revision;

/// The maximum number of changes in one kind's history.
const EVENTS_LIMIT: usize = 8192;
/// The maximum size of the objects in one kind's history, once it has more than [`EVENTS_RETAINED`] changes.
const BYTES_LIMIT: usize = 4 << 20;
/// The extra bytes of watch history that are allowed for each object of the kind. Listing a kind with many objects takes longer, and a
/// watch must still be able to start at the list's revision afterwards.
const BYTES_PER_OBJECT: usize = 256;
/// The number of most recent changes that a kind's watch history keeps even if they exceed its byte limit, and even after a compaction.
const EVENTS_RETAINED: usize = 128;
/// The number of bytes by which a kind's watch history may exceed its byte limit in order to retain its most recent changes. Without this
/// cap, objects of a megabyte would take hundreds of megabytes per kind.
const RETAINED_BYTES: usize = 4 << 20;
/// The maximum size in bytes of the changes from before a compaction that the watch cache of one kind still retains after that compaction.
/// It is limited because a kind without further writes keeps these changes indefinitely.
const COMPACTED_BYTES: usize = 256 << 10;

/// Recent changes, oldest first.
#[derive(Debug)]
pub(super) struct History {
    events: VecDeque<Arc<CacheEvent>>,
    bytes: usize,
    /// The revision after which the history contains every change.
    since: Revision,
}

impl History {
    pub fn new(since: Revision) -> Self {
        Self { events: VecDeque::new(), bytes: 0, since }
    }

    /// The revision after which the history contains every change.
    pub fn since(&self) -> Revision {
        self.since
    }

    /// Appends a change and trims the history to its limits. `objects` is the kind's number of objects.
    pub fn push(&mut self, event: Arc<CacheEvent>, objects: usize) {
        self.bytes += event.weight();
        self.events.push_back(event);
        let bytes_limit = BYTES_LIMIT + objects * BYTES_PER_OBJECT;
        self.trim(EVENTS_RETAINED, |history| history.events.len() > EVENTS_LIMIT || history.bytes > bytes_limit);
        self.trim(2, |history| history.bytes > bytes_limit + RETAINED_BYTES);
    }

    /// Drops the changes up to `revision` from a kind's watch history, but retains a few of the newest. `objects` is the kind's current
    /// number of objects. If it is 0, those few are dropped too, because the kind's CRD may have been deleted.
    pub fn compact(&mut self, revision: Revision, objects: usize) {
        let retained = if objects == 0 { 0 } else { EVENTS_RETAINED };
        let is_old = |history: &Self| history.events[0].revision <= revision;
        self.trim(retained, is_old);
        self.trim(0, |history| is_old(history) && history.bytes > COMPACTED_BYTES);
        self.events.shrink_to_fit();
    }

    fn trim(&mut self, retained: usize, is_too_long: impl Fn(&Self) -> bool) {
        while self.events.len() > retained && is_too_long(self) {
            let Some(oldest) = self.events.pop_front() else {
                break;
            };
            self.bytes -= oldest.weight();
            self.since = oldest.revision;
            oldest.mark_evicted();
        }
        if self.events.is_empty() {
            assert_eq!(self.bytes, 0, "an empty history counts no bytes");
        }
    }

    /// Changes after `revision`, in order.
    pub fn after(&self, revision: Revision) -> impl DoubleEndedIterator<Item = &Arc<CacheEvent>> {
        let first = self.events.partition_point(|e| e.revision <= revision);
        self.events.range(first..)
    }

    /// Returns the objects in the range `keys` that have changed since `revision`, each as it was at `revision`. An object that did not
    /// exist then is `None`.
    pub fn undo(&self, revision: Revision, keys: &Keys) -> BTreeMap<&str, Option<&Arc<CachedObject>>> {
        let mut then = BTreeMap::new();
        for event in self.after(revision).rev().filter(|e| keys.contain(e.key())) {
            then.insert(event.key(), event.previous.as_ref());
        }
        then
    }
}
