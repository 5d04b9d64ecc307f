//! Writes each series of repeated occurrences to the API as an Event when its write is due, and retries while the API is unavailable.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashSet;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::{Event, EventSource};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::correlator::{Correlator, ObjectId, Observed, SeriesId, Write};
use crate::{Occurrence, Options, Sink, WriteError};

const TRIES: u32 = 12;
const QUEUE_FULL: &str = "queue_full";
const REJECTED: &str = "rejected";
const UNAVAILABLE: &str = "unavailable";
/// The reasons for which an occurrence of an Event can be dropped instead of being written.
pub const DROP_REASONS: [&str; 3] = [QUEUE_FULL, REJECTED, UNAVAILABLE];

struct Queue {
    correlator: Correlator,
    /// The event series that are waiting to be written, keyed by their due time and their order of arrival.
    due: BTreeMap<(Instant, u64), (ObjectId, SeriesId)>,
    arrivals: u64,
    is_closed: bool,
    /// The earliest time at which the next unwritten Event may be dropped while the API server is unavailable.
    next_drop: Instant,
}

enum Next {
    Write(ObjectId, Box<Write>),
    Wait(Option<Instant>),
    End,
}

impl Queue {
    /// Returns the next Event series to write, or how long to wait until one is due. Objects in `in_flight` are skipped: each object has at
    /// most one write in flight, which keeps its Events in order.
    fn next(&mut self, in_flight: &HashSet<ObjectId>) -> Next {
        while !self.is_closed {
            let first = self.due.iter().find(|(_, (object, _))| !in_flight.contains(object));
            let Some((&key, &(object, id))) = first.filter(|(key, _)| key.0 <= Instant::now()) else {
                return Next::Wait(first.map(|(key, _)| key.0));
            };
            self.due.remove(&key);
            if let Some(write) = self.correlator.take(id) {
                return Next::Write(object, write);
            }
        }
        Next::End
    }
}

/// The background task that writes the Events queued by a [`Recorder`](crate::Recorder) to the API.
pub struct Writer {
    sink: Box<dyn Sink>,
    options: Options,
    queue: Mutex<Queue>,
    changed: Notify,
}

impl Writer {
    pub(crate) fn new(sink: Box<dyn Sink>, options: Options) -> Self {
        let queue = Queue {
            correlator: Correlator::new(),
            due: BTreeMap::new(),
            arrivals: 0,
            is_closed: false,
            next_drop: Instant::now(),
        };
        Self { sink, options, queue: Mutex::new(queue), changed: Notify::new() }
    }

    pub(crate) fn observe(&self, occurrence: Occurrence) {
        let queue = &mut *self.queue.lock();
        let object = queue.correlator.object_of(&occurrence);
        match queue.correlator.observe(occurrence) {
            Observed::WriteAfter(id, delay) => {
                queue.arrivals += 1;
                queue.due.insert((Instant::now() + delay, queue.arrivals), (object, id));
                self.changed.notify_one();
            }
            Observed::Counted => {}
            Observed::QueueFull => self.sink.dropped(QUEUE_FULL, 1),
        }
    }

    pub(crate) fn close(&self) {
        self.queue.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Writes events until the last clone of the recorder is dropped. Each write that is still pending then is tried once.
    pub async fn run(self: Arc<Self>) {
        let (this, mut in_flight, mut writes) = (&*self, HashSet::default(), FuturesUnordered::new());
        loop {
            let next = if in_flight.len() < self.options.concurrency {
                self.queue.lock().next(&in_flight)
            } else {
                Next::Wait(None)
            };
            match next {
                Next::Write(id, write) => {
                    in_flight.insert(id);
                    writes.push(async move {
                        this.send(&write, TRIES).await;
                        id
                    });
                }
                Next::Wait(until) => tokio::select! {
                    Some(id) = writes.next() => {
                        in_flight.remove(&id);
                    }
                    () = self.changed.notified() => {}
                    () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => {}
                },
                Next::End => break,
            }
        }
        while writes.next().await.is_some() {}
        let rest = self.queue.lock().correlator.take_all();
        for write in rest {
            Box::pin(self.send(&write, 1)).await;
        }
    }

    async fn send(&self, write: &Write, tries: u32) {
        for tried in 1..=u32::MAX {
            let may_exist = write.series.writes > 0 || tried > 1;
            let Err(error) = self.write(write, may_exist).await else {
                return;
            };
            let is_transient = error.code.is_none_or(|code| code >= 500 || code == 429);
            if !is_transient || (tried >= tries && self.may_drop(&error)) {
                let component = self.options.component;
                tracing::debug!(error = error.message, component, "failed to record an event");
                let reason = if is_transient { UNAVAILABLE } else { REJECTED };
                return self.sink.dropped(reason, write.unwritten);
            }
            sleep(self.options.retry_delay).await;
        }
    }

    /// Returns whether an Event whose write keeps failing may be dropped. As in upstream, only one Event is dropped per round of retries
    /// during an outage, however many writes are in flight. After a 500 error the Event may always be dropped, because the error may
    /// concern only that Event (as with a broken webhook), which must not delay the others.
    fn may_drop(&self, error: &WriteError) -> bool {
        let (mut queue, now) = (self.queue.lock(), Instant::now());
        if queue.is_closed || error.code == Some(500) {
            return true;
        }
        let is_due = now >= queue.next_drop;
        if is_due {
            queue.next_drop = now + self.options.retry_delay * TRIES;
        }
        is_due
    }

    async fn write(&self, write: &Write, may_exist: bool) -> Result<(), WriteError> {
        let Write { latest, series, .. } = write;
        let namespace = latest.regarding.namespace.as_deref();
        let namespace = namespace.filter(|n| !n.is_empty()).unwrap_or("default");
        let object = latest.regarding.name.as_deref().unwrap_or_default();
        let name = format!("{object}.{:x}", series.first.as_nanosecond());
        if may_exist {
            let patch = json!({"count": series.count, "lastTimestamp": Time(latest.at), "message": latest.message});
            match self.sink.patch(namespace, &name, patch).await {
                Err(error) if error.code == Some(404) => {}
                response => return response,
            }
        }
        let (component, host) = (self.options.component, &self.options.host);
        let event = Event {
            metadata: ObjectMeta {
                name: Some(name),
                namespace: Some(namespace.to_owned()),
                annotations: latest.annotations.clone(),
                ..ObjectMeta::default()
            },
            involved_object: latest.regarding.clone(),
            reason: Some(latest.reason.clone()),
            message: Some(latest.message.clone()),
            source: Some(EventSource { component: Some(component.into()), host: host.clone() }),
            reporting_component: Some(component.into()),
            reporting_instance: Some(host.clone().unwrap_or_default()),
            first_timestamp: Some(Time(series.first)),
            last_timestamp: Some(Time(latest.at)),
            count: Some(series.count),
            type_: Some(latest.event_type.as_str().into()),
            ..Event::default()
        };
        self.sink.create(namespace, &event).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use k8s_openapi::api::core::v1::ObjectReference;
    use k8s_openapi::jiff::Timestamp;
    use serde_json::Value;

    use super::*;
    use crate::{EventType, Recorder};

    struct Api {
        returns_at: Instant,
        created: Arc<Mutex<Vec<String>>>,
    }

    #[dyn_async::dyn_async]
    impl Sink for Api {
        async fn create(&self, _: &str, event: &Event) -> Result<(), WriteError> {
            if Instant::now() < self.returns_at {
                return Err(WriteError { code: None, message: "no master".into() });
            }
            sleep(Duration::from_secs(1)).await;
            self.created.lock().push(format!("{} {}", event.reason.as_ref().unwrap(), event.count.unwrap()));
            Ok(())
        }

        async fn patch(&self, _: &str, _: &str, _: Value) -> Result<(), WriteError> {
            Err(WriteError { code: Some(404), message: "not found".into() })
        }

        fn dropped(&self, reason: &'static str, _: u64) {
            self.created.lock().push(format!("dropped: {reason}"));
        }
    }

    /// Records occurrences, each given as object and reason, and returns the events created or dropped within `seconds`. The API is down
    /// for `outage_seconds`, and then takes a second per write.
    async fn created(occurrences: &[(&str, &str)], outage_seconds: u64, seconds: f32) -> Vec<String> {
        let created = Arc::default();
        let api =
            Api { returns_at: Instant::now() + Duration::from_secs(outage_seconds), created: Arc::clone(&created) };
        let options =
            Options { component: "kubelet", host: None, concurrency: 2, retry_delay: Duration::from_secs(10) };
        let (recorder, writer) = Recorder::new(Box::new(api), options);
        tokio::spawn(writer.run());
        for &(name, reason) in occurrences {
            recorder.record(Occurrence {
                regarding: ObjectReference { name: Some(name.into()), ..Default::default() },
                event_type: EventType::Normal,
                reason: reason.into(),
                message: String::new(),
                annotations: None,
                at: Timestamp::now(),
            });
        }
        sleep(Duration::from_secs_f32(seconds)).await;
        created.lock().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn container_restart_events_are_still_written_after_many_warnings_and_an_api_outage() {
        let mut occurrences = vec![("a", "Unhealthy"); 100];
        occurrences.extend([("a", "Killing"), ("a", "Started")]);
        assert_eq!(created(&occurrences, 60, 70.0).await, ["Unhealthy 100", "Killing 1", "Started 1"]);
    }

    #[tokio::test(start_paused = true)]
    async fn event_waits_only_for_earlier_events_of_its_own_object() {
        let occurrences = [("a", "Pulled"), ("a", "Started"), ("b", "Pulled")];
        assert_eq!(created(&occurrences, 0, 1.5).await, ["Pulled 1", "Pulled 1"]);
    }

    #[tokio::test(start_paused = true)]
    async fn api_outage_drops_events_one_at_a_time_even_though_they_are_written_concurrently() {
        let occurrences = [("a", "Pulled"), ("b", "Pulled"), ("c", "Pulled")];
        assert_eq!(created(&occurrences, 200, 220.0).await, ["dropped: unavailable", "Pulled 1", "Pulled 1"]);
    }
}
