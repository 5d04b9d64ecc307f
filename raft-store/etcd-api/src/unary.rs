//! The fast path for unary KV calls, which handles them directly from HTTP/2 frames, without the layers that streams, compression and
//! routing need.
//!
//! Its behaviour is that of the service in `kv.rs`, whose functions are called here.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use futures::FutureExt;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use prost::Message;
use raft_store::ResponsePermit;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::{Code, Status};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::request_op::Request as Op;

use crate::auth::{CommonName, Credentials};
use crate::convert::range_request;
use crate::dispatch::Call;
use crate::framing::{FRAME_HEADER, Framing};
use crate::front::{Front, no_leader, not_for_learners, requires_leader};
use crate::limits;
use crate::long_range::{self, Pieces};
use crate::methods;
use crate::send::send_all;
use crate::serve::{Endpoints, Service};

/// The unary KV calls that are handled directly from HTTP/2 frames, without the general gRPC layers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Range,
    Put,
    DeleteRange,
    Txn,
}

/// A unary KV method that is handled directly from HTTP/2 frames (the fast path), with its index in the table of gRPC methods.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method {
    kind: Kind,
    number: usize,
}

impl Method {
    /// Returns the gRPC method of a request if the fast path for unary calls can handle it, and otherwise `None`. The request must be an
    /// uncompressed gRPC call of `Range`, `Put`, `DeleteRange` or `Txn`. It must also have arrived on a listener that serves the whole etcd
    /// API, which `offer` tells.
    pub fn of<B>(request: &Request<B>, offer: Endpoints) -> Option<Self> {
        let path = request.uri().path();
        let kind = match path.strip_prefix("/etcdserverpb.KV/")? {
            "Range" => Kind::Range,
            "Put" => Kind::Put,
            "DeleteRange" => Kind::DeleteRange,
            "Txn" => Kind::Txn,
            _ => return None,
        };
        let headers = request.headers();
        let plain = headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/grpc")
            && !headers.contains_key("grpc-encoding");
        if !plain || offer != Endpoints::Everything {
            return None;
        }
        let number = methods::find(path).ok()?;
        Some(Self { kind, number })
    }
}

/// The body of a response to a client.
enum Body {
    Whole(Bytes),
    Long(Pieces),
}

/// A response body, with the semaphore permits that it holds until it has been sent.
struct Reply {
    body: Body,
    _permit: ResponsePermit,
    _slot: Option<OwnedSemaphorePermit>,
}

impl From<Bytes> for Reply {
    fn from(frame: Bytes) -> Self {
        Body::Whole(frame).into()
    }
}

impl From<Body> for Reply {
    fn from(body: Body) -> Self {
        Self { body, _permit: ResponsePermit::default(), _slot: None }
    }
}

/// Reads a unary request, executes it, and sends the response. It is not an error if the client has disconnected. `unread` limits how many
/// responses to range requests may be waiting on this connection for the client to read them.
pub(crate) async fn respond(
    service: Arc<Service>,
    unread: Arc<Semaphore>,
    name: Option<CommonName>,
    method: Method,
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) {
    let credentials = Credentials::of_grpc(request.headers(), name);
    let own = credentials.map(|credentials| service.front.for_caller(Some(credentials)));
    let front = own.as_ref().unwrap_or(&service.front);
    front.metrics.started(method.number, request.headers());
    let mut counted = Call::new(method.number, front.metrics.clone());
    let (head, mut body) = request.into_parts();
    let leaderless = requires_leader(&head.headers) && front.store.leader().leader.is_none();
    let reply = if front.store.is_learner() && method.kind != Kind::Range {
        Err(not_for_learners())
    } else if leaderless {
        Err(no_leader())
    } else {
        match message(&mut body, front).await {
            Ok(raw) => {
                // The connection's other calls run in the same task: a panic must not end them.
                let called = AssertUnwindSafe(call(&service, front, unread, method.kind, raw));
                called.catch_unwind().await.unwrap_or_else(|_| Err(panicked()))
            }
            Err(Refused::Status(status)) => Err(*status),
            Err(Refused::Gone) => return,
        }
    };
    let mut response = Response::new(());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    match reply {
        Ok(reply) => {
            counted.end(Code::Ok as usize);
            let Ok(mut stream) = respond.send_response(response, false) else {
                return;
            };
            let sent = match reply.body {
                Body::Whole(frame) if frame.len() <= limits::SMALL_RESPONSE_BYTES => {
                    front.metrics.sent(frame.len());
                    stream.send_data(frame, false).is_ok()
                }
                // Boxed, as all that is rare: the future of every call would be as large.
                body => Box::pin(send(&mut stream, body, front)).await.is_some(),
            };
            // What is not sent whole ends with the stream's reset.
            if sent {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert("grpc-status", HeaderValue::from_static("0"));
                let _ = stream.send_trailers(trailers);
            }
        }
        Err(status) => {
            counted.end(status.code() as usize);
            // What does not fit into a header is not said.
            let _ = status.add_header(response.headers_mut());
            let _ = respond.send_response(response, true);
        }
    }
}

/// Sends a response body. Returns `None` if the client has disconnected or does not read it, or if the body is incomplete.
async fn send(stream: &mut SendStream<Bytes>, body: Body, front: &Front) -> Option<()> {
    let pieces = match body {
        Body::Whole(frame) => {
            front.metrics.sent(frame.len());
            let sent = timeout(limits::UNREAD_TIMEOUT, send_all(stream, frame));
            return sent.await.ok()?.ok();
        }
        Body::Long(pieces) => pieces,
    };
    let (mut pieces, mut missing) = (pieces.pieces, pieces.bytes);
    while let Some(piece) = pieces.recv().await {
        front.metrics.sent(piece.len());
        missing = missing.saturating_sub(piece.len());
        let sent = timeout(limits::UNREAD_TIMEOUT, send_all(stream, piece));
        sent.await.ok()?.ok()?;
    }
    (missing == 0).then_some(())
}

enum Refused {
    Status(Box<Status>),
    /// The client has reset the stream.
    Gone,
}

fn refuse(status: Status) -> Refused {
    Refused::Status(Box::new(status))
}

/// Reads the single message of a unary request.
async fn message(body: &mut RecvStream, front: &Front) -> Result<Bytes, Refused> {
    let mut framing = Framing::new(front.max_message_bytes());
    while let Some(data) = body.data().await {
        let data = data.map_err(|_| Refused::Gone)?;
        body.flow_control().release_capacity(data.len()).map_err(|_| Refused::Gone)?;
        front.metrics.received(data.len());
        framing.take(data).map_err(refuse)?;
    }
    framing.end().map_err(refuse)
}

async fn call(
    service: &Service,
    front: &Front,
    unread: Arc<Semaphore>,
    kind: Kind,
    raw: Bytes,
) -> Result<Reply, Status> {
    match kind {
        Kind::Range => {
            let ticket = match unread.clone().try_acquire_owned() {
                Ok(ticket) => Some(ticket),
                // Never closed: the connection's own calls hold it.
                Err(_) => Box::pin(unread.acquire_owned()).await.ok(),
            };
            let reply = range(service, front, decode(raw)?).await?;
            Ok(Reply { _slot: ticket, ..reply })
        }
        Kind::Put => Ok(encode(&front.handle_put(decode(raw)?).await?)?.into()),
        Kind::DeleteRange => Ok(encode(&front.handle_delete(decode(raw)?).await?)?.into()),
        Kind::Txn => txn(service, front, decode(raw)?).await,
    }
}

async fn txn(service: &Service, front: &Front, request: pb::TxnRequest) -> Result<Reply, Status> {
    if reads_ranges(&request) {
        let front = front.clone();
        let reply = async move { with_permit(front.handle_txn(request).await?) };
        return elsewhere(service, Box::pin(reply)).await;
    }
    with_permit(front.handle_txn(request).await?)
}

fn with_permit((reply, permit): (pb::TxnResponse, ResponsePermit)) -> Result<Reply, Status> {
    Ok(Reply { _permit: permit, ..encode(&reply)?.into() })
}

/// Returns whether the transaction reads any key range, rather than only single keys.
fn reads_ranges(request: &pb::TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.any(|op| match &op.request {
        Some(Op::RequestRange(range)) => !range.range_end.is_empty(),
        Some(Op::RequestTxn(nested)) => reads_ranges(nested),
        _ => false,
    })
}

/// Runs the future `reply` on a separate tokio runtime for slow requests, so that the other gRPC calls on this thread need not wait for it.
async fn elsewhere(
    service: &Service,
    reply: impl Future<Output = Result<Reply, Status>> + Send + 'static,
) -> Result<Reply, Status> {
    let answered = service.others.spawn(reply).await;
    answered.map_err(|_| panicked())?
}

fn panicked() -> Status {
    Status::internal("the request handler panicked")
}

/// Handles an etcd `Range` request. A range that may take long is read on a separate tokio runtime, so that the connection's other calls
/// need not wait for it.
async fn range(service: &Service, front: &Front, request: pb::RangeRequest) -> Result<Reply, Status> {
    front.check_learner(&request)?;
    let asked = range_request(request.clone())?;
    let short = front.authorized(
        asked.clone(),
        |access, asked| access.read(asked),
        |store, asked| async move { store.short_range(&asked).await },
    );
    if let Some(reply) = short.await? {
        return Ok(encode(&front.range_response(reply))?.into());
    }
    let front = front.clone();
    let reply = async move {
        let long = front.authorized(
            asked,
            |access, asked| access.read(asked),
            |store, asked| async move { store.long_range(&asked).await },
        );
        if let Some(long) = long.await? {
            let header = front.header(long.revision());
            let pieces = long_range::respond(long, header).await?;
            return Ok(Body::Long(pieces).into());
        }
        Ok(encode(&front.handle_range(request).await?)?.into())
    };
    elsewhere(service, Box::pin(reply)).await
}

fn decode<M: Message + Default>(raw: Bytes) -> Result<M, Status> {
    M::decode(raw).map_err(|error| Status::internal(format!("grpc: failed to unmarshal the received message: {error}")))
}

pub(crate) fn too_large(len: usize) -> Status {
    Status::resource_exhausted(format!("trying to send message larger than max ({len} vs. {})", u32::MAX))
}

fn encode(message: &impl Message) -> Result<Bytes, Status> {
    let len = message.encoded_len();
    let announced = u32::try_from(len).map_err(|_| too_large(len))?;
    let mut out = BytesMut::with_capacity(FRAME_HEADER + len);
    out.put_u8(0);
    out.put_u32(announced);
    message.encode(&mut out).expect("there is room");
    Ok(out.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uncompressed_grpc_calls_of_basic_kv_methods_take_the_fast_path() {
        let check = |path: &str, content: &str, encoding: Option<&str>, expect| {
            let mut request = Request::post(path).header("content-type", content);
            if let Some(encoding) = encoding {
                request = request.header("grpc-encoding", encoding);
            }
            let request = request.body(()).unwrap();
            let found = Method::of(&request, Endpoints::Everything).map(|found| found.kind);
            assert_eq!(found, expect, "{path} {content} {encoding:?}");
            assert!(Method::of(&request, Endpoints::Metrics).is_none());
        };
        let range = "/etcdserverpb.KV/Range";
        check(range, "application/grpc", None, Some(Kind::Range));
        check(range, "application/grpc", Some("gzip"), None);
        check(range, "application/json", None, None);
        check("/etcdserverpb.KV/Compact", "application/grpc", None, None);
        check("/v3/kv/range", "application/grpc", None, None);
    }
}
