//! The body of a watch: one JSON line or one protobuf frame per change. Each is encoded once, and shared by all watchers that request the
//! same form.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use api_machinery::{ObjectMutExt, ProtobufObject, Status, protobuf_event};
use auth::RequestInfo;
use bytes::{Bytes, BytesMut};
use futures::Stream;
use http::header::HeaderValue;
use serde_json::{Value, json};
use tokio::time::{Instant, Sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::endpoints::negotiation::{Accepted, Format, Shape};
use crate::endpoints::websocket::Messages;
use crate::endpoints::{Context, JSON, render};
use crate::handlers::Core;
use crate::registry::Resource;
use crate::registry::conversion::served_text;
use crate::storage::cache::{
    CacheEvent, CachedObject, Caches, Change, EventType, ResumeError, Watch, event_line, recent_protobuf,
};
use crate::storage::errors::from_store;

/// How often an idle watch reports its revision, where bookmarks are allowed.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// How long before the end of a watch its last bookmark is sent.
const BOOKMARK_BEFORE_END: Duration = Duration::from_secs(2);
/// The approximate size of the chunks into which several waiting events are joined.
const CHUNK_BYTES: usize = 32 << 10;
const PROTOBUF_EVENTS: HeaderValue = HeaderValue::from_static(FORMATS[1]);
const FORMATS: [&str; 2] = ["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

/// The version and format in which a watch sends its objects.
pub(crate) struct WatchForm {
    resource: Arc<Resource>,
    accepted: Accepted,
    include_object: String,
    /// A hash of the API version and format in which this watch sends objects. Watch events cache their encoding under this key.
    id: u64,
}

impl WatchForm {
    /// Determines from a watch request how its events are encoded: in which API version and in which format.
    ///
    /// # Errors
    ///
    /// Returns 404 for an unknown resource, and 406 for YAML, which cannot be streamed.
    pub fn new(core: &Core, cx: &Context, info: &RequestInfo) -> Result<Self, Status> {
        use std::hash::{Hash, Hasher};
        if cx.accepted.format == Format::Yaml {
            return Err(Status::not_acceptable(&FORMATS));
        }
        let resource =
            core.registry.resource(&info.group, &info.version, &info.resource).ok_or_else(Status::no_such_path)?;
        let mut hasher = std::hash::DefaultHasher::new();
        (&cx.accepted, &resource.api_version, &cx.query.include_object).hash(&mut hasher);
        Ok(Self {
            resource,
            accepted: cx.accepted,
            include_object: cx.query.include_object.clone(),
            id: hasher.finish(),
        })
    }

    /// Returns the `Content-Type` of the watch response.
    pub fn content_type(&self) -> HeaderValue {
        match self.accepted.format {
            Format::Protobuf => PROTOBUF_EVENTS,
            _ => JSON,
        }
    }

    /// Returns how the watch's events are split into WebSocket messages.
    pub fn messages(&self) -> Messages {
        match self.accepted.format {
            Format::Protobuf => Messages::Frames,
            _ => Messages::Lines,
        }
    }

    fn is_plain(&self) -> bool {
        self.accepted.is_plain() && self.resource.conversion.is_none()
    }

    /// Returns whether the watch sends the objects' cached protobuf encodings.
    fn is_stored_protobuf(&self) -> bool {
        self.accepted.format == Format::Protobuf && self.resource.conversion.is_none()
    }

    /// Encodes a watch event for a cached object.
    fn stored(&self, event_type: EventType, object: &CachedObject, first: bool) -> Bytes {
        if self.is_stored_protobuf() {
            self.protobuf(event_type, &object.protobuf(self.resource.features))
        } else {
            self.line(event_type, &object.json(), first)
        }
    }

    fn line(&self, event_type: EventType, json: &Bytes, first: bool) -> Bytes {
        if self.accepted.is_plain()
            && let Some(served) = served_text(self.resource.conversion.as_ref(), json)
        {
            return event_line(event_type, &served);
        }
        if self.is_stored_protobuf() {
            return self.protobuf(event_type, &recent_protobuf(json, self.resource.features));
        }
        match render::event_object(&self.resource, self.accepted, &self.include_object, first, json) {
            Ok(object) => self.written(event_type.as_str(), &object),
            Err(status) => self.error(&status),
        }
    }

    fn protobuf(&self, event_type: EventType, object: &ProtobufObject) -> Bytes {
        match self.accepted.shape {
            _ if object.bytes().is_empty() => self.error(&Status::internal_error("a stored value is not valid JSON")),
            Shape::Metadata(version) => protobuf_event(event_type.as_str(), &object.partial(version)),
            _ => protobuf_event(event_type.as_str(), object.bytes()),
        }
    }

    fn written(&self, event_type: &str, object: &Value) -> Bytes {
        if self.accepted.format == Format::Protobuf {
            let encoded = render::encoded(object, self.resource.features).unwrap_or_default();
            return protobuf_event(event_type, encoded.bytes());
        }
        Bytes::from(format!("{{\"type\":\"{event_type}\",\"object\":{object}}}\n"))
    }

    /// Encodes a status as a watch event of type `ERROR`.
    pub fn error(&self, status: &Status) -> Bytes {
        let status = serde_json::from_slice(&status.to_json()).unwrap_or_default();
        self.written("ERROR", &status)
    }

    fn event(&self, event: &CacheEvent, event_type: EventType, first: bool) -> Bytes {
        if self.is_plain() {
            return event.line(event_type);
        }
        // Tables alone differ in their first event.
        let first = first && matches!(self.accepted.shape, Shape::Table(_));
        let id = self.id.wrapping_add(event_type as u64 * 2 + u64::from(first));
        event.rendition(id, || match (event_type, &event.current) {
            (EventType::Added | EventType::Modified, Some(object)) if self.is_stored_protobuf() => {
                self.protobuf(event_type, &object.recent_protobuf(self.resource.features))
            }
            _ => match event.object(event_type) {
                Some((_, json)) => self.line(event_type, &json, first),
                None => Bytes::new(),
            },
        })
    }

    fn bookmark(&self, revision: u64, ends_initial_events: bool) -> Bytes {
        let mut object = json!({
            "kind": self.resource.kind.kind,
            "apiVersion": self.resource.api_version,
            "metadata": {"resourceVersion": revision.to_string(), "creationTimestamp": null},
        });
        match self.accepted.shape {
            Shape::Metadata(version) => {
                object.set(&["kind"], "PartialObjectMetadata");
                object.set(&["apiVersion"], format!("meta.k8s.io/{version}"));
            }
            Shape::Table(version) => {
                object = json!({
                    "kind": "Table",
                    "apiVersion": format!("meta.k8s.io/{version}"),
                    "metadata": {"resourceVersion": revision.to_string()},
                    "columnDefinitions": null,
                    "rows": [{"cells": [], "object": object}],
                });
            }
            _ => {}
        }
        if ends_initial_events {
            let end = match self.accepted.shape {
                Shape::Table(_) => &mut object["rows"][0]["object"],
                _ => &mut object,
            };
            end.set(&["metadata", "annotations", "k8s.io/initial-events-end"], "true");
        }
        self.written("BOOKMARK", &object)
    }
}

/// The stream of a watch's encoded events.
pub(super) struct WatchBody {
    caches: Arc<Caches>,
    watch: Watch,
    form: WatchForm,
    first: bool,
    ended: bool,
    /// A large event that follows the chunk which was returned last.
    large: Option<Bytes>,
    bookmarks: bool,
    /// Whether the watch sends a bookmark event to mark the end of its initial events.
    marks_initial_events: bool,
    deadline: Instant,
    timer: Pin<Box<Sleep>>,
    /// A future that completes when the server is stopping.
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl WatchBody {
    pub fn new(
        caches: Arc<Caches>,
        watch: Watch,
        form: WatchForm,
        timeout: Duration,
        bookmarks: bool,
        marks_initial_events: bool,
        stop: CancellationToken,
    ) -> Self {
        let deadline = Instant::now() + timeout;
        let mut body = Self {
            caches,
            watch,
            form,
            first: true,
            ended: false,
            large: None,
            bookmarks,
            marks_initial_events: marks_initial_events && bookmarks,
            deadline,
            timer: Box::pin(tokio::time::sleep_until(deadline)),
            stopped: Box::pin(stop.cancelled_owned()),
        };
        body.set_timer();
        body
    }

    fn set_timer(&mut self) {
        let mut at = self.deadline;
        if self.bookmarks {
            let now = Instant::now();
            let last = self.deadline.checked_sub(BOOKMARK_BEFORE_END).unwrap_or(self.deadline);
            let next = now + BOOKMARK_INTERVAL;
            at = if now < last { next.min(last) } else { self.deadline };
        }
        self.timer.as_mut().reset(at);
    }

    /// Returns the events that are ready to send, up to the size of one chunk. A large event is a chunk of its own, so that it stays shared.
    fn ready(&mut self) -> Option<Bytes> {
        let first = self.large.take().or_else(|| self.next_line())?;
        let mut joined = BytesMut::new();
        while first.len().max(joined.len()) < CHUNK_BYTES
            // Nobody would be charged for the copy of an initial object while it waits in `large`.
            && self.watch.next_existing_bytes() < CHUNK_BYTES
            && let Some(line) = self.next_line()
        {
            if line.len() >= CHUNK_BYTES {
                self.large = Some(line);
                break;
            }
            if joined.is_empty() {
                joined.extend_from_slice(&first);
            }
            joined.extend_from_slice(&line);
        }
        Some(if joined.is_empty() { first } else { joined.freeze() })
    }

    fn next_line(&mut self) -> Option<Bytes> {
        loop {
            let line = match self.watch.next_change()? {
                Change::Complete(revision) if self.marks_initial_events => {
                    return Some(self.form.bookmark(revision, true));
                }
                Change::Complete(_) => continue,
                Change::Exists(object) => self.form.stored(EventType::Added, &object, self.first),
                Change::Event(event, event_type) => {
                    let line = self.form.event(&event, event_type, self.first);
                    event.lend(line)
                }
            };
            self.first = false;
            return Some(line);
        }
    }

    /// Handles the expiry of the watch's timer. If the watch has reached its deadline, this ends it. Otherwise it returns the pending
    /// events, or else a bookmark, provided that the bookmark would neither skip nor repeat an event.
    fn due(&mut self) -> Option<Bytes> {
        if Instant::now() >= self.deadline {
            self.ended = true;
            return None;
        }
        let revision = self.form.resource.revision(&self.caches);
        self.set_timer();
        let mut nobody = TaskContext::from_waker(std::task::Waker::noop());
        if let Poll::Ready(goes_on) = self.watch.poll_more(&mut nobody) {
            self.ended = !goes_on;
            if let Some(lines) = self.ready() {
                return Some(lines);
            }
        }
        let is_current = !self.ended && self.watch.allows_bookmark(revision);
        is_current.then(|| self.form.bookmark(revision, false))
    }
}

impl Stream for WatchBody {
    type Item = Result<Bytes, std::io::Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        let body = self.get_mut();
        loop {
            if let Some(lines) = body.ready() {
                return Poll::Ready(Some(Ok(lines)));
            }
            if body.ended {
                let status = body.watch.take_failure().map(|failure| match failure {
                    ResumeError::TooOld(_) => Status::list_expired(),
                    ResumeError::Store(error) => from_store(error),
                });
                return Poll::Ready(status.map(|status| Ok(body.form.error(&status))));
            }
            if let Poll::Ready(goes_on) = body.watch.poll_more(cx) {
                body.ended = !goes_on;
                continue;
            }
            if body.stopped.as_mut().poll(cx).is_ready() {
                return Poll::Ready(None);
            }
            match body.timer.as_mut().poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(()) => {
                    if let Some(lines) = body.due() {
                        return Poll::Ready(Some(Ok(lines)));
                    }
                }
            }
        }
    }
}
