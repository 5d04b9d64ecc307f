//! One watcher, which converts the store's event batches to etcd's watch responses.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use raft_store as store;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::watch_create_request::FilterType;

use crate::front::Front;
use crate::splice::{WatchReply, event_len};
use crate::watch::Responses;

/// Minimum interval between progress notifications, as in etcd.
const LEAST_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the time at which the idle watcher `id` gets its next progress notification. As in etcd, the interval has some jitter.
fn next_progress(front: &Front, id: i64) -> Instant {
    let interval = front.options.watch_progress_notify_interval;
    let interval = interval.max(LEAST_PROGRESS_INTERVAL);
    // Some later, by up to a tenth.
    Instant::now() + interval + interval / 100 * (id.rem_euclid(10) as u32)
}

/// A watcher's progress in delivering events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The revision up to which all events have been delivered.
    pub revision: i64,
    /// The newest revision that has been sent to the client.
    pub told: i64,
}

/// A command from a watch stream to one of its watchers. With these commands the stream pauses all its watchers while it sends one progress
/// notification for them, so that the notification is in order with their events.
pub(crate) enum Query {
    /// Makes a watcher pause its delivery of events and report its progress. The progress is `None` while the watcher has not caught up.
    Hold(oneshot::Sender<Option<Progress>>),
    /// Makes the watcher resume delivering events after a `Hold` has paused it.
    Resume,
}

/// A watcher that a client has requested, with its options and its watch in the store.
pub(crate) struct Target {
    /// The watcher's id, which is set once it is certain that the watcher will be created.
    pub id: i64,
    watcher: Result<store::Watcher, i64>,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
}

/// Returns the key range that a request watches. An empty key means that the range starts at the first key.
pub(crate) fn watched_range(request: &pb::WatchCreateRequest) -> store::KeyRange {
    let key = if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key.clone() };
    store::KeyRange::from_etcd(key, request.range_end.clone())
}

impl Target {
    /// Starts a watch in the store for a `WatchCreateRequest`.
    ///
    /// # Errors
    ///
    /// Fails if the key range is empty. A start revision that has been compacted is not an error here: it is reported later, as in etcd.
    pub(crate) fn new(front: &Front, request: pb::WatchCreateRequest) -> Result<Self, store::Error> {
        let filters = |kind: FilterType| request.filters.contains(&(kind as i32));
        let started = front.store.watch(store::WatchRequest {
            range: watched_range(&request),
            start_revision: request.start_revision,
            prev_kv: request.prev_kv,
            no_put: filters(FilterType::Noput),
            no_delete: filters(FilterType::Nodelete),
            progress: false,
        });
        let watcher = match started {
            Ok(watcher) => Ok(watcher),
            Err(store::Error::Compacted { compact_revision }) => Err(compact_revision),
            Err(error) => return Err(error),
        };
        Ok(Self {
            id: 0,
            watcher,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
        })
    }
}

/// Runs a watcher until the client disconnects or the store ends the watcher.
pub(crate) async fn start(front: Front, target: Target, mut queries: mpsc::Receiver<Query>, responses: Responses) {
    let Target { id, watcher, prev_kv, fragment, progress_notify } = target;
    let mut watcher = match watcher {
        Ok(watcher) => watcher,
        Err(compacted) => return drop(responses.send(Ok(compaction(&front, id, compacted))).await),
    };
    let mut idle_until = next_progress(&front, id);
    let (mut held, mut told) = (false, 0);
    loop {
        let batch = tokio::select! {
            batch = watcher.next(), if !held => batch,
            Some(query) = queries.recv() => {
                held = match query {
                    Query::Hold(reply) => {
                        let _ = reply.send(reached(&watcher, told));
                        true
                    }
                    Query::Resume => false,
                };
                continue;
            }
            () = sleep_until(idle_until), if progress_notify && !held => {
                idle_until = next_progress(&front, id);
                let Some(revision) = watcher.progress() else { continue };
                told = revision;
                let header = front.header(revision);
                let response = pb::WatchResponse { header, watch_id: id, ..Default::default() };
                if responses.send(Ok(response.into())).await.is_err() {
                    return;
                }
                continue;
            }
        };
        idle_until = next_progress(&front, id);
        match batch {
            Ok(batch) if batch.events.is_empty() => {}
            Ok(batch) => {
                told = batch.revision;
                for response in prepare(&front, id, batch, prev_kv, fragment).await {
                    if responses.send(Ok(response)).await.is_err() {
                        return;
                    }
                }
            }
            Err(store::WatchError::Compacted { compact_revision }) => {
                return drop(responses.send(Ok(compaction(&front, id, compact_revision))).await);
            }
            Err(error) => {
                let response = pb::WatchResponse {
                    header: front.current_header(),
                    watch_id: id,
                    canceled: true,
                    cancel_reason: error.to_string(),
                    ..Default::default()
                };
                return drop(responses.send(Ok(response.into())).await);
            }
        }
    }
}

fn reached(watcher: &store::Watcher, told: i64) -> Option<Progress> {
    let revision = watcher.progress()?;
    Some(Progress { revision, told })
}

/// Returns the response for a watcher whose start revision has been compacted. It has no revision in its header and no cancel reason.
fn compaction(front: &Front, id: i64, compact_revision: i64) -> WatchReply {
    pb::WatchResponse { header: front.header(0), watch_id: id, canceled: true, compact_revision, ..Default::default() }
        .into()
}

/// Returns the [`replies`] for a batch. Many events are encoded on another thread, because this one may be Raft's.
async fn prepare(front: &Front, id: i64, batch: store::WatchBatch, prev_kv: bool, fragment: bool) -> Vec<WatchReply> {
    if batch.events.len() < store::limits::MANY_CHANGED_KEYS {
        return replies(front, id, batch, prev_kv, fragment);
    }
    let front = front.clone();
    let encode =
        move || replies(&front, id, batch, prev_kv, fragment).into_iter().map(WatchReply::encoded_ahead).collect();
    store::on_another_thread(encode).await
}

/// Converts a batch of events to one response, or to several for a client that accepts fragments.
fn replies(front: &Front, id: i64, batch: store::WatchBatch, prev_kv: bool, fragment: bool) -> Vec<WatchReply> {
    let head = pb::WatchResponse { header: front.header(batch.revision), watch_id: id, ..Default::default() };
    let respond = |events, fragment| WatchReply {
        head: pb::WatchResponse { fragment, ..head.clone() },
        events,
        prev_kv,
        encoding: None,
    };
    if !fragment {
        return vec![respond(batch.events, false)];
    }
    let limit = front.max_message_bytes();
    let (mut parts, mut events, mut size) = (Vec::new(), Vec::new(), head.encoded_len());
    for event in batch.events {
        let bytes = event_len(&event, prev_kv);
        if !events.is_empty() && size + bytes >= limit {
            parts.push(respond(std::mem::take(&mut events), true));
            size = head.encoded_len();
        }
        size += bytes;
        events.push(event);
    }
    parts.push(respond(events, false));
    parts
}
