//! Writes events to the API, and counts those that are lost.

use std::sync::Arc;
use std::time::Duration;

use api_machinery::Status;
use component_metrics::{Component::ApiServer, CounterVec};
use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::{Event, EventSource};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use parking_lot::Mutex;
use serde_json::json;

use super::correlator::{Correlator, SeriesId, Write};
use crate::client::{Client, Patch};
use crate::queue::WorkQueue;

/// As many as the scheduler has bindings under way, each of which causes an event.
const WRITES_LIMIT: usize = 64;
const TRIES: u32 = 12;
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) static DROPPED: CounterVec<1> = ApiServer.counter(
    "xebec_events_dropped_total",
    "Events of the scheduler and the controllers that could not be written",
    ["reason"],
);
pub(super) const QUEUE_FULL: &str = "queue_full";
const REJECTED: &str = "rejected";
const UNAVAILABLE: &str = "unavailable";

pub(super) struct Sink {
    pub client: Client,
    pub component: &'static str,
    pub correlator: Mutex<Correlator>,
    pub queue: WorkQueue<SeriesId>,
}

impl Sink {
    /// Until the queue is closed; what waits then is tried once.
    pub async fn run(self: Arc<Self>) {
        for reason in [QUEUE_FULL, REJECTED, UNAVAILABLE] {
            DROPPED.with([reason]).add(0);
        }
        let due = stream::unfold(&self.queue, |queue| async move {
            Some((queue.next().await?, queue))
        });
        due.boxed()
            .for_each_concurrent(WRITES_LIMIT, |id| self.flush(id))
            .await;
        let rest = self.correlator.lock().take_all();
        for write in rest {
            Box::pin(self.send(&write, 1)).await;
        }
    }

    async fn flush(&self, id: SeriesId) {
        let write = self.correlator.lock().take(id);
        if let Some(write) = write {
            self.send(&write, TRIES).await;
        }
        self.queue.done(&id);
    }

    async fn send(&self, write: &Write, tries: u32) {
        for tried in 1..=tries {
            let may_exist = write.series.writes > 0 || tried > 1;
            let Err(status) = self.write(write, may_exist).await else {
                return;
            };
            let is_transient = status.code >= 500 || status.code == 429;
            if !is_transient || tried == tries {
                tracing::debug!(%status, component = self.component, "failed to record an event");
                let reason = if is_transient { UNAVAILABLE } else { REJECTED };
                DROPPED.with([reason]).add(write.unwritten);
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn write(&self, write: &Write, may_exist: bool) -> Result<(), Status> {
        let Write { latest, series, .. } = write;
        let namespace = latest.regarding.namespace.as_deref();
        let namespace = namespace.filter(|n| !n.is_empty()).or(Some("default"));
        let object = latest.regarding.name.as_deref().unwrap_or_default();
        let name = format!("{object}.{:x}", series.first.as_nanosecond());
        if may_exist {
            let patch = json!({"count": series.count, "lastTimestamp": Time(latest.at), "message": latest.message});
            match self
                .client
                .patch::<Event>(namespace, &name, "", &Patch::Merge(patch))
                .await
            {
                Err(status) if status.is_not_found() => {}
                response => return response.map(drop),
            }
        }
        let event = Event {
            metadata: ObjectMeta {
                name: Some(name),
                namespace: namespace.map(str::to_owned),
                ..ObjectMeta::default()
            },
            involved_object: latest.regarding.clone(),
            reason: Some(latest.reason.clone()),
            message: Some(latest.message.clone()),
            source: Some(EventSource {
                component: Some(self.component.into()),
                host: None,
            }),
            reporting_component: Some(self.component.into()),
            reporting_instance: Some(String::new()),
            first_timestamp: Some(Time(series.first)),
            last_timestamp: Some(Time(latest.at)),
            count: Some(series.count),
            type_: Some(latest.event_type.as_str().into()),
            ..Event::default()
        };
        self.client
            .post::<Event>(namespace, "", "", &event)
            .await
            .map(drop)
    }
}
