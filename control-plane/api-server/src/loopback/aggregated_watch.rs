//! Lets in-process callers watch a resource of an aggregated API server in the same way as this server's own resources. It lists the
//! objects, watches from the list's resourceVersion, and lists again when the watch cannot resume. Each object must stay within the same
//! limits as a request body, and its `null` fields are removed before it is passed on.

use std::sync::Arc;
use std::time::Duration;

use api_client::{RawEvent, WatchStream, escape};
use api_machinery::{ListResponse, ObjectExt, ObjectMutExt, Status, parse_response};
use auth::UserInfo;
use bytes::{Buf, Bytes, BytesMut};
use futures::{Stream, StreamExt};
use health::Backoff;
use http::{HeaderMap, Method};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;

use crate::aggregator::{RESPONSE_BYTES_LIMIT, aggregator_user};
use crate::endpoints::Request;
use crate::endpoints::body::{RequestBody, ResponseBody};
use crate::handlers::Core;
use crate::proxy::succeeded;

/// The maximum number of watch events from an aggregated API server that are buffered for the in-process caller.
const QUEUE_LENGTH: usize = 256;
/// The initial backoff between attempts to list and watch a resource of an aggregated API server. It doubles up to a maximum.
const SHORTEST_WAIT: Duration = Duration::from_millis(500);
const LONGEST_WAIT: Duration = Duration::from_secs(30);
/// The timeout for listing all objects of a resource from an aggregated API server, over all pages.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of objects that are requested per page.
const PAGE_LENGTH: usize = 500;
/// The maximum memory, in bytes, that the objects listed from an aggregated API server may take to start one in-process watch.
const LIST_BYTES_LIMIT: usize = 128 << 20;
/// The maximum size of one watch event from an aggregated API server, in bytes.
const EVENT_BYTES_LIMIT: usize = 16 << 20;

/// Returns a stream of all objects of an aggregated API's resource, followed by every change.
pub(crate) fn watch(core: Arc<Core>, group: &str, plural: &str) -> WatchStream {
    let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
    let reflector = Reflector {
        core,
        group: group.to_owned(),
        plural: plural.to_owned(),
        user: Arc::new(aggregator_user()),
        events: sender,
    };
    tokio::spawn(reflector.run());
    Box::pin(ReceiverStream::new(receiver))
}

/// The result of listing a resource of an aggregated API server: all of its objects, and the resourceVersion of the list.
#[derive(Default)]
struct Listed {
    objects: Vec<Bytes>,
    bytes: usize,
    resource_version: String,
}

impl Listed {
    /// Adds the objects of one list page, and returns its continue token.
    fn add_page(&mut self, json: &[u8]) -> Result<String, Status> {
        let page = ListResponse::parse(json).map_err(Status::internal_error)?;
        for item in page.items {
            // One bad object does not hide the others.
            let Ok(mut object) = parse_response(item) else {
                continue;
            };
            // In lists of Go's types each object leaves that to the list.
            object.set(&["apiVersion"], page.api_version.as_str());
            object.set(&["kind"], page.kind.trim_end_matches("List"));
            let object = object.to_string();
            self.bytes += object.capacity() + size_of::<Bytes>();
            if self.bytes > LIST_BYTES_LIMIT {
                let why = format!("the list exceeds {LIST_BYTES_LIMIT} bytes");
                return Err(Status::internal_error(why));
            }
            self.objects.push(object.into());
        }
        self.resource_version = page.resource_version;
        Ok(page.continue_token)
    }
}

/// The error that is returned when a watch event cannot be sent, because the watch's reader is gone.
struct Unheard;

struct Reflector {
    core: Arc<Core>,
    group: String,
    plural: String,
    user: Arc<UserInfo>,
    events: mpsc::Sender<RawEvent>,
}

impl Reflector {
    async fn run(self) {
        let mut backoff = Backoff::new(SHORTEST_WAIT, LONGEST_WAIT);
        let mut is_first = true;
        loop {
            let path = self.path();
            let listed = tokio::select! {
                listed = timeout(LIST_TIMEOUT, self.list(&path)) => listed,
                () = self.events.closed() => return,
                () = self.core.stop.cancelled() => return,
            };
            let heard = match listed.unwrap_or_else(|late| Err(Status::internal_error(late))) {
                Ok(list) => {
                    let since = Instant::now();
                    let heard = self.watch_changes(&path, list, is_first).await;
                    // A server whose watches end at once is not listed all the time.
                    if since.elapsed() >= LONGEST_WAIT {
                        backoff.reset();
                    }
                    heard
                }
                Err(status) => {
                    tracing::warn!(path, %status, "failed to list the objects of an aggregated API");
                    // Who waits for all that exists does not wait for a server that is away.
                    if is_first { self.emit(RawEvent::Synced).await } else { Ok(()) }
                }
            };
            is_first = false;
            if heard.is_err() {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next_delay()) => {}
                () = self.events.closed() => return,
                () = self.core.stop.cancelled() => return,
            }
        }
    }

    async fn emit(&self, event: RawEvent) -> Result<(), Unheard> {
        self.events.send(event).await.map_err(|_| Unheard)
    }

    /// Returns the resource's path in the highest version that is currently served.
    fn path(&self) -> String {
        let (group, plural) = (&self.group, &self.plural);
        let remote = self.core.aggregator.serves(group, plural);
        let version = remote.as_ref().map_or("v1", |remote| &remote.version);
        format!("/apis/{group}/{version}/{plural}")
    }

    async fn list(&self, path: &str) -> Result<Listed, Status> {
        let mut listed = Listed::default();
        let mut query = format!("limit={PAGE_LENGTH}");
        loop {
            let page = self.ask(path, &query).await?;
            let token = listed.add_page(&page.collect_within(RESPONSE_BYTES_LIMIT).await?)?;
            if token.is_empty() {
                return Ok(listed);
            }
            query = format!("limit={PAGE_LENGTH}&continue={}", escape(&token));
        }
    }

    /// Sends the objects of `list` to the reader of the watch, and then every later change, until the watch on the aggregated server cannot
    /// be resumed. Unless `is_first` is true, it first tells the reader that the watch has restarted.
    async fn watch_changes(&self, path: &str, list: Listed, is_first: bool) -> Result<(), Unheard> {
        if !is_first {
            self.emit(RawEvent::Restarted).await?;
        }
        let mut revision = list.resource_version;
        for json in list.objects {
            self.emit(RawEvent::Applied { json }).await?;
        }
        self.emit(RawEvent::Synced).await?;
        loop {
            let query = format!("watch=1&allowWatchBookmarks=true&resourceVersion={}", escape(&revision));
            let Ok(ResponseBody::Stream(stream)) = self.ask(path, &query).await else {
                return Ok(());
            };
            let before = revision.clone();
            let mut events = std::pin::pin!(lines(stream));
            loop {
                let line = tokio::select! {
                    line = events.next() => line,
                    () = self.events.closed() => return Err(Unheard),
                };
                let Some(mut event) = line.and_then(|l| parse_response(&l).ok()) else {
                    break;
                };
                let object = event.get_mut("object").map(Value::take);
                let Some(object) = object.filter(Value::is_object) else {
                    return Ok(());
                };
                let json = || Bytes::from(object.to_string());
                match event.text(&["type"]) {
                    "ADDED" | "MODIFIED" => self.emit(RawEvent::Applied { json: json() }).await?,
                    "DELETED" => self.emit(RawEvent::Deleted { json: json() }).await?,
                    "BOOKMARK" => {}
                    _ => return Ok(()),
                }
                revision = object.resource_version().to_owned();
            }
            if revision == before {
                // It ended without a word: to ask again at once would be asked in vain.
                return Ok(());
            }
        }
    }

    async fn ask(&self, path: &str, query: &str) -> Result<ResponseBody, Status> {
        let request = Request {
            method: Method::GET,
            path: path.to_owned(),
            query: query.to_owned(),
            headers: HeaderMap::new(),
            body: RequestBody::Ready(Bytes::new()),
            peer: None,
            remote: None,
            connection: None,
            user: Some(self.user.clone()),
            fence: None,
            upgrade: None,
            undo: None,
            is_bootstrap: false,
        };
        succeeded(self.core.handle(request).await?).await
    }
}

/// Splits a byte stream into lines. The stream ends at a line that is too long.
fn lines(stream: impl Stream<Item = Result<Bytes, std::io::Error>> + Unpin) -> impl Stream<Item = Bytes> {
    let state = (stream, BytesMut::new());
    futures::stream::unfold(state, |(mut stream, mut buffer)| async move {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &buffer) {
                let line = buffer.split_to(end).freeze();
                buffer.advance(1);
                return Some((line, (stream, buffer)));
            }
            if buffer.len() > EVENT_BYTES_LIMIT {
                return None;
            }
            buffer.extend_from_slice(&stream.next().await?.ok()?);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_pages_from_an_aggregated_api_are_accumulated_only_within_the_size_limits() {
        let mut listed = Listed::default();
        let huge = format!(r#"{{"x": [{}0]}}"#, "0,".repeat(500_000));
        let page = format!(
            r#"{{"kind": "ThingList", "apiVersion": "a/v1", "metadata": {{"continue": "next"}},
                "items": [{huge}, {{"metadata": null}}]}}"#
        );
        assert_eq!(listed.add_page(page.as_bytes()).expect("a page"), "next");
        assert_eq!(listed.add_page(br#"{"items": null}"#).expect("a page"), "");
        assert_eq!(listed.objects, [r#"{"apiVersion":"a/v1","kind":"Thing"}"#]);
        listed.bytes = LIST_BYTES_LIMIT;
        listed.add_page(br#"{"items": [{}]}"#).expect_err("too much");
    }
}
