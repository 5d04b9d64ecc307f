//! The recent changes of one kind, bounded: what watches resume from and what undoes the cache to an older revision.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::CachedObject;
use super::event::CacheEvent;
use crate::storage::scope::Keys;
use crate::storage::store::Revision;

/// Changes that one kind remembers at most.
const EVENTS_LIMIT: usize = 8192;
/// Bytes of objects that one kind's changes hold at most, once there are more than [`EVENTS_RETAINED`] of them.
const BYTES_LIMIT: usize = 4 << 20;
/// So many bytes more for each object of the kind: its lists take longer, and must still be followed by a watch.
const BYTES_PER_OBJECT: usize = 256;
/// Changes that are remembered even beyond that, and after a compaction.
const EVENTS_RETAINED: usize = 128;
/// How far beyond the limit of bytes these may go. Objects of a megabyte would otherwise take hundreds for each kind.
const RETAINED_BYTES: usize = 4 << 20;
/// Bytes that they may hold after a compaction, which a quiet kind keeps for good.
const COMPACTED_BYTES: usize = 256 << 10;

/// Recent changes, oldest first.
#[derive(Debug)]
pub(super) struct History {
    events: VecDeque<Arc<CacheEvent>>,
    bytes: usize,
    /// Every change after this revision is held.
    since: Revision,
}

impl History {
    pub fn new(since: Revision) -> Self {
        Self {
            events: VecDeque::new(),
            bytes: 0,
            since,
        }
    }

    /// Every change after this revision is held.
    pub fn since(&self) -> Revision {
        self.since
    }

    /// `objects` is the size of the kind.
    pub fn push(&mut self, event: Arc<CacheEvent>, objects: usize) {
        self.bytes += event.weight();
        self.events.push_back(event);
        let bytes_limit = BYTES_LIMIT + objects * BYTES_PER_OBJECT;
        self.trim(EVENTS_RETAINED, |history| {
            history.events.len() > EVENTS_LIMIT || history.bytes > bytes_limit
        });
        self.trim(2, |history| history.bytes > bytes_limit + RETAINED_BYTES);
    }

    /// Forgets changes up to `revision`. A kind without `objects` retains none of them: its CRD may be gone for good.
    pub fn compact(&mut self, revision: Revision, objects: usize) {
        let retained = if objects == 0 { 0 } else { EVENTS_RETAINED };
        let is_old = |history: &Self| history.events[0].revision <= revision;
        self.trim(retained, is_old);
        self.trim(0, |history| {
            is_old(history) && history.bytes > COMPACTED_BYTES
        });
        self.events.shrink_to_fit();
    }

    fn trim(&mut self, retained: usize, is_too_long: impl Fn(&Self) -> bool) {
        while self.events.len() > retained && is_too_long(self) {
            let Some(oldest) = self.events.pop_front() else {
                break;
            };
            self.bytes -= oldest.weight();
            self.since = oldest.revision;
        }
    }

    /// Changes after `revision`, in order.
    pub fn after(&self, revision: Revision) -> impl DoubleEndedIterator<Item = &Arc<CacheEvent>> {
        let first = self.events.partition_point(|e| e.revision <= revision);
        self.events.range(first..)
    }

    /// What differs between now and `revision` among the keys: the state then, none for objects that were not there.
    pub fn undo(
        &self,
        revision: Revision,
        keys: &Keys,
    ) -> BTreeMap<&str, Option<&Arc<CachedObject>>> {
        let mut then = BTreeMap::new();
        for event in self.after(revision).rev().filter(|e| keys.contain(e.key())) {
            then.insert(event.key(), event.previous.as_ref());
        }
        then
    }
}
