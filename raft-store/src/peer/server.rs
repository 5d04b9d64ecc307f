//! The server side: listens, accepts peers whose handshake is valid, and responds to each call when its result is ready.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::connection::write_frames;
use super::frame::{Frame, Kind, QUIET};
use super::handshake::{Hello, check};
use super::link::Peers;
use super::net::{PeerListener, PeerNetwork, PeerStream};
use super::progress::ProgressReader;
use crate::metrics::PeerMetrics;
use crate::{Error, OpenError, limits};

const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

pub type Reply = Result<Bytes, Error>;

/// The handler of calls from other members.
#[async_trait]
pub trait Service: Send + Sync {
    /// Handles a call from member `from` (0: a non-member).
    async fn call(&self, from: u64, kind: Kind, body: Bytes) -> Reply;

    /// Returns whether a call must wait before it is handled. Nothing more is read from its connection meanwhile, which slows the caller.
    fn holds_back(&self, _kind: Kind, _body: &Bytes) -> bool {
        false
    }

    /// Returns whether `response` only says that a call of this `kind` went well. A quiet caller does not get such a response.
    fn is_routine(&self, _kind: Kind, _response: &[u8]) -> bool {
        false
    }

    /// Notifies the service that a connection from member `from` has closed.
    fn closed(&self, from: u64);
}

/// Listens at all of `urls`.
pub async fn listen(urls: &[String], network: &dyn PeerNetwork) -> Result<Vec<Box<dyn PeerListener>>, OpenError> {
    let mut listeners = Vec::new();
    for url in urls {
        let listener = network.listen(url).await;
        listeners.push(listener.map_err(|source| OpenError::Listen { url: url.clone(), source })?);
        tracing::info!(%url, "listening for other members");
    }
    Ok(listeners)
}

/// Serves the listeners until the returned tasks are dropped.
pub fn serve_all(listeners: Vec<Box<dyn PeerListener>>, peers: &Arc<Peers>, service: &Arc<dyn Service>) -> JoinSet<()> {
    listeners.into_iter().map(|listener| serve(listener, peers.clone(), service.clone())).collect()
}

async fn serve(mut listener: Box<dyn PeerListener>, peers: Arc<Peers>, service: Arc<dyn Service>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= limits::PEER_CONNECTIONS {
            net_util::accept::wait_for_slot("the peer port", connections.join_next()).await;
        }
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(stream) => {
                    let (peers, service) = (peers.clone(), service.clone());
                    connections.spawn(async move {
                        if let Err(error) = converse(stream, &peers, &*service).await {
                            tracing::debug!(%error, "a peer connection failed");
                        }
                    });
                }
                // Out of file handles, as a rule: wait until a connection ends, or a little.
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a peer connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }
}

async fn converse(mut stream: Box<dyn PeerStream>, peers: &Peers, service: &dyn Service) -> io::Result<()> {
    let handshake = Frame::read(&mut stream, limits::PEER_HELLO_BYTES);
    let handshake = tokio::time::timeout(HELLO_TIMEOUT, handshake).await;
    let Some(handshake) = handshake.map_err(|_| io::ErrorKind::TimedOut)?? else {
        return Ok(());
    };
    let hello: Hello =
        serde_json::from_slice(&handshake.body).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let verdict = check(peers.me, &peers.roster(), &hello);
    let response =
        Frame { kind: Kind::Reply, number: 0, body: serde_json::to_vec(&verdict).expect("it is JSON").into() };
    let mut bytes = Vec::new();
    response.write_to(&mut bytes);
    stream.write_all(&bytes).await?;
    stream.flush().await?;
    if let Err(rejection) = verdict {
        if peers.note_rejection(hello.from, &rejection) {
            tracing::warn!(from = format_args!("{:x}", hello.from), %rejection, "rejected a peer connection");
        }
        return stream.shutdown().await;
    }
    let served = serve_calls(stream, &hello, service, peers.metrics_of(&hello)).await;
    service.closed(hello.from);
    served
}

async fn serve_calls(
    stream: Box<dyn PeerStream>,
    hello: &Hello,
    service: &dyn Service,
    metrics: PeerMetrics,
) -> io::Result<()> {
    let (read, write) = tokio::io::split(stream);
    let (out, frames) = mpsc::channel(limits::PEER_CALLS);
    let read = ProgressReader::new(read, out.clone());
    let mut read = BufReader::with_capacity(limits::PEER_BUFFER_BYTES, read);
    let mut writing = std::pin::pin!(write_frames(write, frames, &metrics.sent));
    let mut calls = FuturesUnordered::new();
    let limit = if hello.is_stranger() { limits::PEER_HELLO_BYTES } else { limits::PEER_FRAME_BYTES };
    let mut next = Box::pin(read_one(&mut read, limit, service));
    loop {
        tokio::select! {
            biased;
            written = &mut writing => return written,
            Some(response) = calls.next() => if let Some(response) = response {
                // A member that takes in no responses gets no more.
                out.try_send(response).map_err(|_| io::ErrorKind::TimedOut)?;
            },
            (reader, frame) = &mut next, if calls.len() < limits::PEER_CALLS / 2 => {
                next.set(read_one(reader, limit, service));
                match frame? {
                    None => return Ok(()),
                    Some(frame) => {
                        metrics.received.inc_by(frame.wire_bytes());
                        calls.push(respond(hello, frame, service));
                    }
                }
            }
        }
    }
}

type Reader = BufReader<ProgressReader<tokio::io::ReadHalf<Box<dyn PeerStream>>>>;

/// Reads one frame. The future takes the reader and hands it back, so that a read is never cancelled in the middle of a frame.
async fn read_one<'a>(
    reader: &'a mut Reader,
    limit: usize,
    service: &dyn Service,
) -> (&'a mut Reader, io::Result<Option<Frame>>) {
    let frame = Frame::read(reader, limit).await;
    while matches!(&frame, Ok(Some(frame)) if service.holds_back(frame.kind, &frame.body)) {
        tokio::time::sleep(limits::APPLY_TURN).await;
        reader.get_mut().note_progress();
    }
    reader.get_mut().frame_ended();
    (reader, frame)
}

async fn respond(hello: &Hello, frame: Frame, service: &dyn Service) -> Option<Frame> {
    let response = match frame.kind {
        Kind::Ping => Ok(Bytes::new()),
        kind if hello.is_stranger() && kind != Kind::Members => Err(Error::ClusterIdMismatch),
        kind => service.call(hello.from, kind, frame.body).await,
    };
    let (kind, body) = match response {
        Ok(body) if frame.number & QUIET != 0 && service.is_routine(frame.kind, &body) => return None,
        Ok(body) => (Kind::Reply, body),
        Err(error) => (Kind::Failure, serde_json::to_vec(&error).expect("an error is JSON").into()),
    };
    Some(Frame { kind, number: frame.number, body })
}
