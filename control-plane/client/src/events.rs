//! The event recorder: `Event` objects about other objects, as `kubectl describe` shows them.
//!
//! Recording never waits and never fails the caller: `event_recorder` aggregates occurrences, and writes them through `sink`.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/record`.

mod sink;

use std::sync::Arc;
use std::time::Duration;

use event_recorder::{EventType, Occurrence, Options, Recorder};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::jiff::Timestamp;

use crate::client::Client;
use crate::kind::Kind;
use sink::ClientSink;

/// Records events in the name of one component. Cheap to clone.
#[derive(Clone)]
pub struct EventRecorder(Recorder);

impl EventRecorder {
    /// Starts the sending task; it ends when the last clone of the recorder is dropped.
    pub fn start(client: Client, component: &'static str) -> Self {
        let options = Options {
            component,
            host: None,
            // As many as the scheduler has bindings under way, each of which causes an event.
            concurrency: 64,
            retry_delay: Duration::from_secs(1),
        };
        let (recorder, writer) = Recorder::new(Box::new(ClientSink::new(client)), options);
        tokio::spawn(writer.run());
        Self(recorder)
    }

    /// Records that `reason` (one CamelCase word) happened to `object`.
    pub fn record<K: Kind>(&self, object: &Arc<K>, event_type: EventType, reason: &str, message: impl Into<String>) {
        self.record_for(object.as_ref(), event_type, reason, message);
    }

    /// Like [`record`](Self::record), for an object that is not in an `Arc`.
    pub fn record_for<K: Kind>(&self, object: &K, event_type: EventType, reason: &str, message: impl Into<String>) {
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
            annotations: None,
            at: Timestamp::now(),
        };
        self.0.record(occurrence);
    }
}
