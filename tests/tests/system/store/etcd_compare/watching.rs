//! The watch stream of a comparison test case, whose responses are recorded. Batches of events are merged, because the way in which events
//! are split into batches depends on timing.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Status, Streaming};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::watch_request::RequestUnion;

use super::session::Session;

/// How long a response may take on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

pub struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl WatchStream {
    /// Opens a watch stream, and sends the request `first` at once. A server may not send its response headers before it has received a
    /// request.
    pub async fn open(session: &Session, first: pb::WatchCreateRequest) -> Result<Self> {
        Self::open_with(session, first, |_| {}).await
    }

    /// Opens a stream like [`Self::open`], for a client that requires a leader.
    pub async fn open_led(session: &Session, first: pb::WatchCreateRequest) -> Result<Self> {
        let wants_leader = |metadata: &mut MetadataMap| {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        };
        Self::open_with(session, first, wants_leader).await
    }

    async fn open_with(
        session: &Session,
        first: pb::WatchCreateRequest,
        metadata: impl FnOnce(&mut MetadataMap),
    ) -> Result<Self> {
        let (requests, receiver) = mpsc::channel(64);
        requests.send(create(first)).await?;
        let mut stream = Request::new(ReceiverStream::new(receiver));
        metadata(stream.metadata_mut());
        let responses = session.watch_client().watch(stream).await?.into_inner();
        Ok(Self { requests, responses })
    }

    pub async fn create(&self, request: pb::WatchCreateRequest) -> Result<()> {
        Ok(self.requests.send(create(request)).await?)
    }

    pub async fn cancel(&self, watch_id: i64) -> Result<()> {
        let request = pb::WatchCancelRequest { watch_id };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CancelRequest(request)) };
        Ok(self.requests.send(request).await?)
    }

    pub async fn ask_progress(&self) -> Result<()> {
        let request =
            pb::WatchRequest { request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})) };
        Ok(self.requests.send(request).await?)
    }

    /// Sends an empty watch request.
    pub async fn ask_nothing(&self) -> Result<()> {
        let request = pb::WatchRequest { request_union: None };
        Ok(self.requests.send(request).await?)
    }

    /// Returns the watch's next response, without adding it to the responses that are compared with etcd's.
    pub async fn response(&mut self) -> Result<pb::WatchResponse> {
        let next = tokio::time::timeout(WAIT_TIMEOUT, self.responses.next()).await;
        let next = next.context("no watch response")?;
        Ok(next.context("the watch stream ended")??)
    }

    /// Waits until the stream ends, and returns the status that it ends with.
    pub async fn end(&mut self) -> Result<Status> {
        let end = async {
            loop {
                match self.responses.next().await.context("it ended well")? {
                    Ok(_) => {}
                    Err(status) => return Ok(status),
                }
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, end).await?
    }

    /// Waits for the watch's next response, records it in `session`, and returns it.
    pub async fn next(&mut self, session: &mut Session) -> Result<pb::WatchResponse> {
        let response = self.response().await?;
        session.message("watch", response)
    }

    /// Records the next `count` events, however they are split into responses, and checks the invariants of every response.
    pub async fn events(&mut self, session: &mut Session, count: usize) -> Result<()> {
        let mut events = Vec::new();
        let mut last = 0;
        while events.len() < count {
            let response = self.response().await?;
            ensure!(!response.created && !response.canceled, "{response:?}");
            ensure!(!response.events.is_empty(), "no events in {response:?}");
            let revision = |event: &xebec_proto::mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let first = revision(&response.events[0]);
            ensure!(first > last || response.fragment, "revision {first} was split");
            last = response.events.last().map_or(0, revision);
            let header = response.header.as_ref().context("a header")?;
            ensure!(header.revision >= last, "{} < {last}", header.revision);
            let id = response.watch_id;
            events.extend(response.events.into_iter().map(|event| (id, event)));
        }
        session.note(format!("{} events", events.len()));
        for (id, event) in events {
            session.message(&format!("event for {id}"), event)?;
        }
        Ok(())
    }

    /// Records watch events in `session`, up to and including the first one whose value is `value`. Events arrive in order, so an earlier
    /// change that has not been reported by then never will be.
    pub async fn events_until(&mut self, session: &mut Session, value: &str) -> Result<()> {
        loop {
            for event in self.response().await?.events {
                let last = event.kv.as_ref().is_some_and(|kv| kv.value == value);
                session.message("event", event)?;
                if last {
                    return Ok(());
                }
            }
        }
    }
}

fn create(request: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) }
}
