//! A ring buffer of the watch events of the most recent revisions. It is limited both in revisions and in bytes.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::invariant::invariant;
use crate::{Event, KeyValue};

/// All events of one revision.
#[derive(Clone, Debug)]
pub struct Revision {
    pub revision: i64,
    pub events: Arc<[Arc<Event>]>,
}

/// A ring buffer of the watch events of recent revisions, oldest first.
#[derive(Debug)]
pub struct Ring {
    revisions: VecDeque<(Revision, usize)>,
    bytes: usize,
    max_bytes: usize,
    max_revisions: usize,
    /// The ring buffer holds every watch event from this revision on. A revision without events has no entry in the buffer.
    complete_from: i64,
}

impl Ring {
    /// Creates an empty ring buffer for a store whose current revision is `revision`.
    pub fn new(revision: i64, max_bytes: usize, max_revisions: usize) -> Self {
        Self { revisions: VecDeque::new(), bytes: 0, max_bytes, max_revisions, complete_from: revision + 1 }
    }

    /// Empties the ring buffer. From now on it holds only revisions after `revision`.
    pub fn restart(&mut self, revision: i64) {
        self.revisions.clear();
        self.bytes = 0;
        self.complete_from = revision + 1;
    }

    /// Appends the events of newly applied revisions.
    pub fn push(&mut self, events: Vec<Arc<Event>>) {
        for events in events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision) {
            let revision = events[0].kv.mod_revision;
            let newest = self.revisions.back();
            let earliest = newest.map_or(self.complete_from, |(newest, _)| newest.revision + 1);
            invariant(revision >= earliest, "the revisions in the ring ascend");
            let bytes = events.iter().map(|event| event_bytes(event)).sum();
            self.revisions.push_back((Revision { revision, events: events.into() }, bytes));
            self.bytes += bytes;
        }
        while self.revisions.len() > self.max_revisions || (self.bytes > self.max_bytes && self.revisions.len() > 1) {
            if let Some((dropped, bytes)) = self.revisions.pop_front() {
                self.bytes -= bytes;
                self.complete_from = dropped.revision + 1;
            }
        }
    }

    /// Returns the buffered watch events of the revision `from` and later, grouped by revision. Returns `None` if the ring buffer no longer
    /// reaches back to `from`.
    pub fn since(&self, from: i64) -> Option<impl Iterator<Item = &Revision>> {
        if from < self.complete_from {
            return None;
        }
        let start = self.revisions.partition_point(|(revision, _)| revision.revision < from);
        Some(self.revisions.range(start..).map(|(revision, _)| revision))
    }
}

fn event_bytes(event: &Event) -> usize {
    const OVERHEAD: usize = 200;
    let size = |kv: &KeyValue| kv.key.len() + kv.value.len();
    OVERHEAD + size(&event.kv) + event.prev_kv.as_ref().map_or(0, size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EventKind;

    fn event(revision: i64) -> Arc<Event> {
        let kv = KeyValue { key: "k".into(), mod_revision: revision, ..Default::default() };
        Arc::new(Event { kind: EventKind::Put, kv, prev_kv: None, encoded: Default::default() })
    }

    #[test]
    fn watch_event_ring_buffer_evicts_the_oldest_revisions_and_reports_them_as_unavailable() {
        let mut ring = Ring::new(1, usize::MAX, 3);
        ring.push(vec![event(2), event(2), event(3)]);
        ring.push(vec![event(5), event(6)]);
        let revisions = |from| ring.since(from).map(|found| found.map(|r| r.revision).collect::<Vec<_>>());
        assert_eq!(revisions(2), None);
        assert_eq!(revisions(3), Some(vec![3, 5, 6]));
        assert_eq!(revisions(4), Some(vec![5, 6]));
        assert_eq!(revisions(7), Some(vec![]));
    }
}
