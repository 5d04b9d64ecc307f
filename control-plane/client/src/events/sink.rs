//! Writes events through the in-process client, and counts those that are lost.

use api_machinery::Status;
use component_metrics::{Component::ApiServer, CounterVec};
use dyn_async::dyn_async;
use event_recorder::{DROP_REASONS, Sink, WriteError};
use k8s_openapi::api::core::v1::Event;
use serde_json::Value;

use crate::client::{Client, Patch};

static DROPPED: CounterVec<1> = ApiServer.counter(
    "xebec_events_dropped_total",
    "Events of the scheduler and the controllers that could not be written",
    ["reason"],
);

pub(super) struct ClientSink(Client);

impl ClientSink {
    pub fn new(client: Client) -> Self {
        for reason in DROP_REASONS {
            DROPPED.with([reason]).add(0);
        }
        Self(client)
    }
}

fn failed(status: Status) -> WriteError {
    WriteError { code: Some(status.code), message: status.to_string() }
}

#[dyn_async]
impl Sink for ClientSink {
    async fn create(&self, namespace: &str, event: &Event) -> Result<(), WriteError> {
        let created = self.0.post::<Event>(Some(namespace), "", "", event);
        created.await.map(drop).map_err(failed)
    }

    async fn patch(&self, namespace: &str, name: &str, patch: Value) -> Result<(), WriteError> {
        let patch = Patch::Merge(patch);
        let patched = self.0.send_patch::<Event>(Some(namespace), name, "", &patch);
        patched.await.map(drop).map_err(failed)
    }

    fn dropped(&self, reason: &'static str, occurrences: u64) {
        DROPPED.with([reason]).add(occurrences);
    }
}
