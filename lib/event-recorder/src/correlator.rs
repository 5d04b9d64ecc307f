//! Decides which occurrences share an `Event` object, and when that object is written. It does no I/O.
//!
//! Identical occurrences increment one event's count. Once ten different messages have had the same reason and object, the tenth and later
//! ones are all counted in one combined event. Occurrences that upstream's spam filter would drop are counted too, but written less often.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/record/events_cache.go`.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use component_helpers::Lru;
use foldhash::HashMap;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::Occurrence;

/// The maximum number of events that wait to be written.
const PENDING_LIMIT: usize = 20_000;
/// The capacity of each of the Event correlator's two caches, which remember at least this many entries. One cache holds the written
/// Events, so that repeats can be counted in them. The other holds groups of similar Events, which have the same reason and object.
const REMEMBERED_LIMIT: usize = 8192;
/// How long after an Event's last occurrence a repeat is still counted in the same Event object. A later repeat starts a new Event.
const WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// How many different messages with the same reason and object each get their own Event. Further messages are combined into one Event.
const MESSAGES_LIMIT: usize = 9;
const COMBINED: &str = "(combined from similar events): ";
/// How long the write of a repeated Event is delayed, so that further repeats can share the same write.
const REPEAT_DELAY: Duration = Duration::from_secs(1);
/// How long the API write for another occurrence of an Event is delayed, once the same Event has been written many times in a short period.
const SLOW_REPEAT_DELAY: Duration = Duration::from_secs(30);
const BURST: u32 = 25;

/// The identity of an event series: a hash of the fields that all its occurrences share.
pub(super) type SeriesId = u64;
/// The hash of the object that an event is about.
pub(super) type ObjectId = u64;

#[derive(Clone, Copy)]
pub(super) struct Series {
    /// The time of the Event's first occurrence. It is adjusted to be unique, because it is part of the Event's name.
    pub first: Timestamp,
    last: Timestamp,
    pub count: i32,
    /// How many times this Event has already been written to the API, not counting a pending write.
    pub writes: u32,
}

/// A pending write of an event.
pub(super) struct Write {
    pub latest: Occurrence,
    pub series: Series,
    /// The number of occurrences of the event that no earlier write has recorded, and that are therefore lost if this write fails.
    pub unwritten: u64,
}

/// The result of recording one occurrence of an Event: a write is scheduled, the occurrence is counted in a pending write, or the queue is
/// full.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Observed {
    WriteAfter(SeriesId, Duration),
    /// This occurrence of an Event was counted in a write of that Event that is already pending.
    Counted,
    QueueFull,
}

pub(super) struct Correlator {
    hasher: RandomState,
    /// For each combination of object, event type and reason: the time of its last occurrence, and the ids of its event series. At most
    /// [`MESSAGES_LIMIT`] + 1 series are kept for each combination.
    similar: Lru<u64, (Timestamp, Vec<SeriesId>)>,
    written: Lru<SeriesId, Series>,
    pending: HashMap<SeriesId, Box<Write>>,
    newest: Timestamp,
}

impl Correlator {
    pub fn new() -> Self {
        Self {
            hasher: RandomState::new(),
            similar: Lru::new(REMEMBERED_LIMIT),
            written: Lru::new(REMEMBERED_LIMIT),
            pending: HashMap::default(),
            newest: Timestamp::UNIX_EPOCH,
        }
    }

    pub fn object_of(&self, Occurrence { regarding, .. }: &Occurrence) -> ObjectId {
        self.hasher.hash_one((&regarding.kind, &regarding.namespace, &regarding.name))
    }

    pub fn observe(&mut self, mut latest: Occurrence) -> Observed {
        let (id, is_combined) = self.series_of(&latest);
        if is_combined {
            latest.message.insert_str(0, COMBINED);
        }
        if let Some(write) = self.pending.get_mut(&id) {
            write.latest = latest;
            write.unwritten += 1;
            write.series.count = write.series.count.saturating_add(1);
            return Observed::Counted;
        }
        if self.pending.len() >= PENDING_LIMIT {
            return Observed::QueueFull;
        }
        let known = self.written.remove(id);
        let known = known.filter(|series| latest.at.duration_since(series.last) < WINDOW);
        let mut series = known.unwrap_or_else(|| self.begin(latest.at));
        series.count = series.count.saturating_add(1);
        let write = Write { latest, series, unwritten: 1 };
        self.pending.insert(id, Box::new(write));
        let delay = match series.writes {
            0 if !is_combined => Duration::ZERO,
            0..BURST => REPEAT_DELAY,
            _ => SLOW_REPEAT_DELAY,
        };
        Observed::WriteAfter(id, delay)
    }

    fn begin(&mut self, at: Timestamp) -> Series {
        self.newest = at.max(self.newest + SignedDuration::from_nanos(1));
        Series { first: self.newest, last: at, count: 0, writes: 0 }
    }

    /// Returns the Event series that an occurrence belongs to. Also returns whether it is the combined series, which collects similar
    /// occurrences once they have had too many different messages.
    fn series_of(&mut self, occurrence: &Occurrence) -> (SeriesId, bool) {
        let Occurrence { regarding, event_type, reason, message, at, .. } = occurrence;
        let object = (&regarding.kind, &regarding.namespace, &regarding.name, &regarding.uid, &regarding.field_path);
        let group = self.hasher.hash_one((object, event_type, reason));
        let own = self.hasher.hash_one((group, message));
        let known = self.similar.remove(group);
        let known = known.filter(|(last, _)| at.duration_since(*last) < WINDOW);
        let mut messages = known.map(|(_, messages)| messages).unwrap_or_default();
        if messages.len() <= MESSAGES_LIMIT && !messages.contains(&own) {
            messages.push(own);
        }
        let is_combined = messages.len() > MESSAGES_LIMIT;
        self.similar.insert(group, (*at, messages), 1);
        (if is_combined { group } else { own }, is_combined)
    }

    /// Removes and returns the pending write of an Event series. If the same event occurs again afterwards, it needs a new write.
    pub fn take(&mut self, id: SeriesId) -> Option<Box<Write>> {
        let write = self.pending.remove(&id)?;
        if self.pending.is_empty() {
            self.pending.shrink_to_fit();
        }
        let series = Series { last: write.latest.at, writes: write.series.writes.saturating_add(1), ..write.series };
        self.written.insert(id, series, 1);
        Some(write)
    }

    pub fn take_all(&mut self) -> Vec<Write> {
        self.pending.drain().map(|(_, write)| *write).collect()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ObjectReference;

    use super::*;
    use crate::EventType;

    fn occurrence(object: usize, message: usize, minute: i64) -> Occurrence {
        Occurrence {
            regarding: ObjectReference { name: Some(object.to_string()), ..ObjectReference::default() },
            event_type: EventType::Normal,
            reason: "Created".into(),
            message: message.to_string(),
            annotations: None,
            at: Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minute),
        }
    }

    #[test]
    fn a_thousand_similar_events_are_combined_into_ten_writes_and_all_are_counted() {
        let mut correlator = Correlator::new();
        for message in 0..1000 {
            correlator.observe(occurrence(0, message, 1));
        }
        let mut writes = correlator.take_all();
        writes.sort_by_key(|write| write.series.first);
        let counts = Vec::from_iter(writes.iter().map(|write| write.series.count));
        assert_eq!(counts, [1, 1, 1, 1, 1, 1, 1, 1, 1, 991]);
        assert_eq!(writes[9].latest.message, "(combined from similar events): 999");
    }

    #[test]
    fn repeated_event_is_written_less_often_and_starts_a_new_series_after_a_pause() {
        let mut correlator = Correlator::new();
        let mut repeat = |minute| {
            let Observed::WriteAfter(id, delay) = correlator.observe(occurrence(0, 0, minute)) else {
                panic!("no write");
            };
            (correlator.take(id).unwrap().series.count, delay.as_secs())
        };
        let all = Vec::from_iter((0..30).map(&mut repeat));
        assert_eq!([all[0], all[1], all[29]], [(1, 0), (2, 1), (30, 30)]);
        assert_eq!(repeat(50), (1, 0));
    }

    #[test]
    fn full_event_queue_rejects_new_events_but_still_counts_repeats() {
        let mut correlator = Correlator::new();
        let mut observe = |object| correlator.observe(occurrence(object, 0, 0));
        assert!((0..PENDING_LIMIT).all(|object| observe(object) != Observed::QueueFull));
        assert_eq!(observe(PENDING_LIMIT), Observed::QueueFull);
        assert_eq!(observe(0), Observed::Counted);
    }
}
