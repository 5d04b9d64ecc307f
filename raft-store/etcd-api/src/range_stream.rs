//! `RangeStream`: a range in chunks, all of one revision. The chunks, merged, are the response of `Range`. Only the last one has the header,
//! `count` and `more`.
//!
//! Upstream: `rangeStream` in `server/etcdserver/v3_server.go` of etcd 3.7.

#[cfg(test)]
mod tests;

use std::pin::Pin;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use raft_store::{KeyRange, KeyValue, LongRange, RangeEnd, RangeRequest, SortOrder, SortTarget, Store};
use tokio::sync::{Semaphore, mpsc};
use tonic::Status;
use xebec_proto::etcdserverpb as pb;

use crate::convert::key_value;
use crate::error::status;
use crate::front::Front;
use crate::limits::{MAX_RANGE_STREAMS, UNREAD_TIMEOUT};
use crate::until::until;

/// The number of keys that one read of a streamed range lists. That read fetches only the keys, and their values are read separately.
const KEYS_PER_PAGE: i64 = if cfg!(test) { 100 } else { 50_000 };
/// The number of keys that are read for one chunk of the stream if the chunk's size in bytes is not known in advance.
const KEYS_PER_CHUNK: usize = 16;

static RUNNING: Semaphore = Semaphore::const_new(MAX_RANGE_STREAMS);

pub(crate) type Chunks = Pin<Box<dyn Stream<Item = Result<pb::RangeStreamResponse, Status>> + Send>>;

/// Starts to read a range as a stream of chunks. The stream ends with the last chunk or with an error, so no client mistakes a part of the
/// range for the whole.
///
/// # Errors
///
/// Fails if the request needs the whole range at once, as with a custom sort order or a revision filter, or if the caller may not read the
/// range.
pub(crate) async fn start(front: &Front, request: RangeRequest) -> Result<Chunks, Status> {
    check(&request)?;
    front.authorize(|access| access.read(&request)).await?;
    let (chunks, mut received) = mpsc::channel(1);
    let reader = Reader { front: front.clone(), chunks };
    let last = tokio::spawn(reader.read(request));
    let last = async move {
        let last = last.await;
        last.unwrap_or_else(|_| Err(Status::internal("the request handler panicked")))
    };
    let all = stream::poll_fn(move |cx| received.poll_recv(cx))
        .map(Ok)
        .chain(stream::once(last))
        .map(|chunk| chunk.map(|chunk| pb::RangeStreamResponse { range_response: Some(chunk) }));
    Ok(Box::pin(until(all, front.stopped())))
}

fn check(request: &RangeRequest) -> Result<(), Status> {
    let filters =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    if request.sort_target != SortTarget::Key || request.sort_order == SortOrder::Descend {
        let why = "RangeStream does not support custom sort orders";
        Err(Status::unimplemented(why))
    } else if filters != [0; 4] {
        let why = "RangeStream does not support revision filters";
        Err(Status::unimplemented(why))
    } else {
        Ok(())
    }
}

/// The task that reads the range of a `RangeStream` call. Each of its read methods sends the keys in chunks, and returns the last chunk.
struct Reader {
    front: Front,
    chunks: mpsc::Sender<pb::RangeResponse>,
}

impl Reader {
    async fn read(self, request: RangeRequest) -> Result<pb::RangeResponse, Status> {
        let _running = tokio::select! {
            permit = RUNNING.acquire() => permit,
            () = self.chunks.closed() => return Err(unread()),
        };
        if request.count_only || request.range.end == RangeEnd::Single {
            let response = self.front.read_keys(request).await?;
            return Ok(self.front.range_response(response));
        }
        let run = |store: Store, request| async move { store.long_range(&request).await };
        let current = self.front.authorized(request.clone(), |access, r| access.read(r), run);
        match current.await? {
            Some(range) if request.revision <= range.revision() => self.read_snapshot(range).await,
            // This also rejects a future revision.
            _ => self.read_pages(request).await,
        }
    }

    /// Streams the current content of a whole key range to the client, except for the last chunk, which it returns. It reads from a
    /// snapshot of the store, so a compaction cannot interrupt it.
    async fn read_snapshot(&self, range: LongRange) -> Result<pb::RangeResponse, Status> {
        let (mut count, mut next) = (0, None);
        loop {
            let (kvs, rest) = range.piece(next).map_err(status)?;
            count += kvs.len() as i64;
            if rest.is_none() {
                return Ok(pb::RangeResponse { header: self.front.header(range.revision()), count, ..chunk(kvs) });
            }
            self.send(kvs).await?;
            next = rest;
        }
    }

    /// Reads, page by page, a range that has a limit or a past revision.
    ///
    /// A read with a limit is slow, because it also counts all keys beyond the limit. So each page is read in two steps: one read with a
    /// limit lists the page's keys, and reads without a limit then fetch their values. As in etcd, the stream fails if its revision is
    /// compacted meanwhile.
    async fn read_pages(&self, request: RangeRequest) -> Result<pb::RangeResponse, Status> {
        let mut left = Some(request.limit).filter(|n| *n > 0).unwrap_or(i64::MAX);
        let mut listing = RangeRequest { keys_only: true, limit: left.min(KEYS_PER_PAGE), ..request.clone() };
        let mut page = self.front.read_keys(listing.clone()).await?;
        let last = pb::RangeResponse {
            header: self.front.header(page.revision),
            count: page.count,
            more: page.count > left,
            kvs: Vec::new(),
        };
        // This member has the revision now, so no later read needs the leader.
        listing.serializable = true;
        if listing.revision <= 0 {
            listing.revision = page.revision;
        }
        loop {
            for keys in page.kvs.chunks(KEYS_PER_CHUNK) {
                let values = RangeRequest {
                    range: KeyRange { key: keys[0].key.clone(), end: RangeEnd::Before(after(&keys[keys.len() - 1])) },
                    keys_only: request.keys_only,
                    limit: 0,
                    ..listing.clone()
                };
                self.send(self.front.read_keys(values).await?.kvs).await?;
            }
            left -= page.kvs.len() as i64;
            let Some(sent) = page.kvs.last().filter(|_| page.more && left > 0) else {
                return Ok(last);
            };
            listing.range.key = after(sent);
            listing.limit = left.min(KEYS_PER_PAGE);
            page = self.front.read_keys(listing.clone()).await?;
        }
    }

    async fn send(&self, kvs: Vec<KeyValue>) -> Result<(), Status> {
        let sent = self.chunks.send_timeout(chunk(kvs), UNREAD_TIMEOUT).await;
        sent.map_err(|_| unread())
    }
}

fn chunk(kvs: Vec<KeyValue>) -> pb::RangeResponse {
    pb::RangeResponse { kvs: kvs.into_iter().map(key_value).collect(), ..Default::default() }
}

/// Returns the smallest key that is greater than that of `kv`.
fn after(kv: &KeyValue) -> Bytes {
    [&kv.key[..], b"\0"].concat().into()
}

fn unread() -> Status {
    Status::aborted("the client has stopped reading the range")
}
