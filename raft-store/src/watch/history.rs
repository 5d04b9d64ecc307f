//! Reading past events from the store's history, whole revisions at a time.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::ring::Revision;
use crate::mvcc::engine::{EngineError, Family, Read, Step};
use crate::mvcc::keys::{self, Revision as At};
use crate::mvcc::range;
use crate::mvcc::record::Change;
use crate::{Event, EventKind, limits};

/// The watch events that one read of the store's history has returned.
#[derive(Debug, Default)]
pub struct EventPage {
    pub revisions: Vec<Revision>,
    /// The revision up to which this page contains all events from the store's history.
    pub upto: i64,
}

/// The maximum number of changes that a lagging watcher scans in one read of the stored history, whether or not they match its keys.
/// Together with a limit on their size in bytes, it bounds how long that read blocks a thread that has other work.
const MAX_CHANGES: usize = 256;
const MAX_BYTES: usize = limits::WATCH_BATCH_BYTES;

/// Reads the events of the revisions `from..=upto` that `wants` accepts. It stops early after `max_revisions` revisions, or at a limit on
/// the changes or bytes read, but never in the middle of a revision.
pub fn read(
    view: &dyn Read,
    from: i64,
    upto: i64,
    max_revisions: usize,
    prev_kv: bool,
    wants: &dyn Fn(&Event) -> bool,
) -> Result<EventPage, EngineError> {
    let start = keys::revision_key(At { main: from, sub: 0 });
    let end = keys::revision_key(At { main: upto + 1, sub: 0 });
    let mut found: Vec<(Event, Option<At>)> = Vec::new();
    let mut stretch = EventPage { revisions: Vec::new(), upto };
    let (mut last, mut revisions, mut changes, mut bytes) = (0, 0, 0, 0);
    view.scan(Family::Rev, &start, Some(&end), &mut |key, raw| {
        let at = keys::parse_revision_key(key).ok_or(crate::codec::DecodeError("not a revision"));
        let at = at.map_err(EngineError::damaged(Family::Rev))?;
        if at.main != last {
            if revisions == max_revisions || changes >= MAX_CHANGES || bytes >= MAX_BYTES {
                stretch.upto = last;
                return Ok(Step::Stop);
            }
            revisions += 1;
            last = at.main;
        }
        changes += 1;
        bytes += raw.len();
        let change = Change::decode(Bytes::copy_from_slice(raw)).map_err(EngineError::damaged(Family::Rev))?;
        let kind = if change.deleted { EventKind::Delete } else { EventKind::Put };
        let previous = change.previous;
        let kv = change.into_key_value(at.main);
        let event = Event { kind, kv, prev_kv: None, encoded: OnceLock::new() };
        if wants(&event) {
            found.push((event, previous));
        }
        Ok(Step::Next)
    })?;
    let mut events = Vec::with_capacity(found.len());
    for (mut event, previous) in found {
        if prev_kv && let Some(previous) = previous {
            let change = range::change(view, previous)?;
            event.prev_kv = change.map(|change| change.into_key_value(previous.main));
        }
        events.push(Arc::new(event));
    }
    let by_revision = events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision);
    stretch.revisions =
        by_revision.map(|events| Revision { revision: events[0].kv.mod_revision, events: events.into() }).collect();
    Ok(stretch)
}
