//! The Event recorder of the control plane and the node agent. Recording never waits and never fails the caller: `correlator`
//! aggregates occurrences into series, and `writer` writes these to a [`Sink`]. It must not know how the API is reached.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/record`.

mod correlator;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Event, ObjectReference};
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

pub use writer::{DROP_REASONS, Writer};

/// The type of an Event: Normal or Warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventType {
    Normal,
    Warning,
}

impl EventType {
    fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// One occurrence of an event about an object, as it is passed to the event recorder.
pub struct Occurrence {
    pub regarding: ObjectReference,
    pub event_type: EventType,
    /// The event's reason, as one CamelCase word.
    pub reason: String,
    pub message: String,
    pub annotations: Option<BTreeMap<String, String>>,
    pub at: Timestamp,
}

/// The reason why the API server did not accept the write of an Event.
pub struct WriteError {
    /// The HTTP status code; none if there was no response.
    pub code: Option<u16>,
    pub message: String,
}

/// The part of the API that the recorder needs to write Events.
#[dyn_async]
pub trait Sink: Send + Sync {
    async fn create(&self, namespace: &str, event: &Event) -> Result<(), WriteError>;
    /// Applies a JSON merge patch to the Event with this namespace and name.
    async fn patch(&self, namespace: &str, name: &str, patch: Value) -> Result<(), WriteError>;
    /// Reports that occurrences of Events were dropped without being written. `reason` is one of [`DROP_REASONS`].
    fn dropped(&self, reason: &'static str, occurrences: u64);
}

/// The recorder's options: the reporter's identity, and how fast events are written.
pub struct Options {
    pub component: &'static str,
    pub host: Option<String>,
    /// The maximum number of Event writes in flight. The new Events of one object are written one by one, in the order in which they
    /// occurred.
    pub concurrency: usize,
    pub retry_delay: Duration,
}

/// The handle through which events are recorded. Cheap to clone.
#[derive(Clone)]
pub struct Recorder(Arc<CloseOnDrop>);

struct CloseOnDrop(Arc<Writer>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Recorder {
    /// Creates a recorder and its [`Writer`]. Nothing is written until the caller runs the writer.
    pub fn new(sink: Box<dyn Sink>, options: Options) -> (Self, Arc<Writer>) {
        let writer = Arc::new(Writer::new(sink, options));
        (Self(Arc::new(CloseOnDrop(writer.clone()))), writer)
    }

    pub fn record(&self, occurrence: Occurrence) {
        self.0.0.observe(occurrence);
    }
}
