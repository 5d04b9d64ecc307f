//! One change of one object, with its encoded watch events. Each encoding is built on first use and shared by all watchers.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;

use super::CachedObject;
use super::unread::{Evicted, SMALL_BYTES, is_sharing_free};
use crate::storage::store::Revision;

/// The type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventType {
    Added,
    Modified,
    Deleted,
}

impl EventType {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}

/// The maximum number of additional encodings that one watch event caches, such as a Table or another API version. The JSON in the storage
/// version does not count.
const RENDITIONS_LIMIT: usize = 4;

/// One change of one cached object.
#[derive(Debug)]
pub(crate) struct CacheEvent {
    pub revision: Revision,
    /// The object after the change, or `None` if the change deleted it.
    pub current: Option<Arc<CachedObject>>,
    pub previous: Option<Arc<CachedObject>>,
    weight: usize,
    lines: [OnceLock<Bytes>; 3],
    renditions: Mutex<Vec<(u64, Bytes)>>,
    evicted: OnceLock<Evicted>,
}

/// An encoding that keeps its event alive.
struct SharedLine {
    line: Bytes,
    _event: Arc<CacheEvent>,
}

impl AsRef<[u8]> for SharedLine {
    fn as_ref(&self) -> &[u8] {
        &self.line
    }
}

impl CacheEvent {
    pub fn new(revision: Revision, current: Option<Arc<CachedObject>>, previous: Option<Arc<CachedObject>>) -> Self {
        assert!(current.is_some() || previous.is_some(), "a change has an object before or after it");
        Self {
            revision,
            weight: weight(current.as_deref(), previous.as_deref()),
            current,
            previous,
            lines: Default::default(),
            renditions: Mutex::default(),
            evicted: OnceLock::new(),
        }
    }

    /// Records that no history holds this event, so that it takes memory only for the watches that have not sent it.
    pub(super) fn mark_evicted(&self) {
        self.evicted.get_or_init(|| Evicted::new(self.weight));
    }

    /// Prepares an encoding of this event for a connection. If no user will be charged for it, the event is counted until it is sent.
    pub fn lend(self: Arc<Self>, line: Bytes) -> Bytes {
        let is_large_and_shared = line.len() >= SMALL_BYTES && !line.is_unique() && Arc::strong_count(&self) > 1;
        if is_large_and_shared && is_sharing_free() {
            Bytes::from_owner(SharedLine { line, _event: self })
        } else {
            line
        }
    }

    /// Returns the object that a watch event of this type carries, and its bytes.
    pub fn object(&self, event_type: EventType) -> Option<(&Arc<CachedObject>, Bytes)> {
        match event_type {
            EventType::Deleted => self.previous.as_ref().map(|o| (o, o.json_at(self.revision))),
            _ => self.current.as_ref().map(|o| (o, o.json().into_owned())),
        }
    }

    /// The key of the object that changed.
    pub fn key(&self) -> &str {
        self.current.as_ref().or(self.previous.as_ref()).map_or("", |o| &o.key)
    }

    /// The nodes that the object was or is bound to, each once.
    pub fn nodes(&self) -> impl Iterator<Item = Cow<'_, str>> {
        let [before, now] = [&self.previous, &self.current].map(|object| object.as_ref()?.node());
        before.filter(|before| now.as_ref() != Some(before)).into_iter().chain(now)
    }

    /// Returns whether any of the `metadata` fields named in `members` has different JSON text before and after this change. It also
    /// returns true if the change creates or deletes the object.
    pub fn changes_metadata(&self, members: &[&str]) -> bool {
        match (&self.previous, &self.current) {
            (Some(before), Some(now)) => before.metadata(members).ne(now.metadata(members)),
            _ => true,
        }
    }

    /// Returns the event as one line of a watch response, with the object in its storage version.
    pub fn line(&self, event_type: EventType) -> Bytes {
        let make = || self.object(event_type).map_or_else(Bytes::new, |(_, json)| line(event_type, &json));
        self.lines[event_type as usize].get_or_init(make).clone()
    }

    /// Returns this watch event in a format other than the stored JSON, building it with `make` on first use. `form` is a cache key that
    /// identifies the format and the event type.
    pub fn rendition(&self, form: u64, make: impl FnOnce() -> Bytes) -> Bytes {
        let mut kept = self.renditions.lock();
        if let Some((_, bytes)) = kept.iter().find(|(f, _)| *f == form) {
            return bytes.clone();
        }
        let bytes = make();
        if kept.len() < RENDITIONS_LIMIT {
            kept.push((form, bytes.clone()));
        }
        bytes
    }

    /// Returns an estimate of the bytes of memory that are held only because of this event.
    pub fn weight(&self) -> usize {
        self.weight
    }
}

/// Estimates the memory that an event holds, in bytes. The current object counts although it is in the cache anyway, because watchers get a
/// copy of it. If the previous object was read as protobuf, the estimate includes a protobuf encoding of the current one too.
fn weight(current: Option<&CachedObject>, previous: Option<&CachedObject>) -> usize {
    let json = |object: Option<&CachedObject>| object.map_or(0, |o| o.json_len());
    let protobuf = previous.and_then(CachedObject::known_protobuf_lengths);
    let protobuf = protobuf.map_or(0, |lengths| lengths.whole);
    let states = 1 + usize::from(current.is_some());
    json(previous) + json(current) + protobuf * states
}

/// Wraps an encoded object in one line of a watch response.
pub(crate) fn line(event_type: EventType, json: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(json.len() + 32);
    out.put_slice(b"{\"type\":\"");
    out.put_slice(event_type.as_str().as_bytes());
    out.put_slice(b"\",\"object\":");
    out.put_slice(json);
    out.put_slice(b"}\n");
    out.freeze()
}
