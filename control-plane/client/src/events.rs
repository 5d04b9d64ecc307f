//! The event recorder: `Event` objects about other objects, as `kubectl describe` shows them.
//!
//! Recording never waits and never fails the caller: `correlator` aggregates occurrences into series, and `sink` writes these.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/record`.

mod correlator;
mod sink;

use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;

use crate::client::{Client, Kind};
use crate::queue::WorkQueue;
use correlator::{Correlator, Observed, Occurrence};
use sink::{DROPPED, QUEUE_FULL, Sink};

/// Normal or Warning.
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

/// Records events in the name of one component. Cheap to clone.
#[derive(Clone)]
pub struct EventRecorder(Arc<CloseOnDrop>);

struct CloseOnDrop(Arc<Sink>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.queue.close();
    }
}

impl EventRecorder {
    /// Starts the sending task; it ends when the last clone of the recorder is dropped.
    pub fn start(client: Client, component: &'static str) -> Self {
        let sink = Arc::new(Sink {
            client,
            component,
            correlator: Mutex::new(Correlator::new()),
            queue: WorkQueue::new(),
        });
        tokio::spawn(sink.clone().run());
        Self(Arc::new(CloseOnDrop(sink)))
    }

    /// Records that `reason` (one CamelCase word) happened to `object`.
    pub fn record<K: Kind>(
        &self,
        object: &Arc<K>,
        event_type: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        self.record_for(object.as_ref(), event_type, reason, message);
    }

    /// As [`record`](Self::record), for an object that is not shared.
    pub fn record_for<K: Kind>(
        &self,
        object: &K,
        event_type: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        let meta = object.metadata();
        let regarding = ObjectReference {
            api_version: Some(K::API_VERSION.into()),
            kind: Some(K::KIND.into()),
            namespace: meta.namespace.clone(),
            name: meta.name.clone(),
            uid: meta.uid.clone(),
            resource_version: meta.resource_version.clone(),
            field_path: None,
        };
        self.record_about(regarding, event_type, reason, message);
    }

    /// As [`record`](Self::record), for an object of any kind.
    pub fn record_about(
        &self,
        regarding: ObjectReference,
        event_type: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        let occurrence = Occurrence {
            regarding,
            event_type,
            reason: reason.into(),
            message: message.into(),
            at: Timestamp::now(),
        };
        let sink = &self.0.0;
        let observed = sink.correlator.lock().observe(occurrence);
        match observed {
            Observed::WriteAfter(id, delay) => sink.queue.add_after(id, delay),
            Observed::Counted => {}
            Observed::QueueFull => DROPPED.with([QUEUE_FULL]).inc(),
        }
    }
}
