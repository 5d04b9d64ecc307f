//! Serves one client's HTTP/2 connection.
//!
//! The most frequent calls run inside the connection's own task: all requests that arrived together are read, then handled, and then all
//! responses are sent in one write. All other calls go to the ordinary services, in tasks of their own.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use h2::RecvStream;
use h2::server::{Connection, SendResponse};
use http::Request;
use net_util::cork::cork;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::auth::CommonName;
use crate::keepalive::Keepalive;
use crate::limits;
use crate::serve::{DRAIN_TIMEOUT, HANDSHAKE_TIMEOUT, Service};
use crate::unary;

/// The HTTP/2 flow-control window of one stream, in bytes.
const STREAM_WINDOW: u32 = 1024 * 1024;
const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;
const MAX_HEADER_BYTES: u32 = 64 * 1024;
/// Bytes of one stream's responses that may wait for the client to read.
const SEND_BUFFER_BYTES: usize = 1024 * 1024;
/// The maximum number of response bytes that are batched into one write.
const CORK_BYTES: usize = 256 * 1024;
/// The number of loop iterations after which a busy connection yields to other tasks.
const ROUNDS_PER_YIELD: u32 = 16;

/// Serves an HTTP/2 connection until it closes or, once the etcd API server is shutting down, until the connection's last call has
/// finished.
///
/// # Errors
///
/// Fails if the connection breaks.
pub(crate) async fn serve<IO>(io: IO, service: Arc<Service>, name: Option<CommonName>) -> io::Result<()>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let (corked, cork) = cork(io, CORK_BYTES);
    let handshake = builder(&service).handshake::<_, Bytes>(corked);
    let handshake = timeout(HANDSHAKE_TIMEOUT, handshake).await?;
    let mut connection = handshake.map_err(io::Error::other)?;
    let mut keepalive = connection.ping_pong().map(Keepalive::new);
    let shutdown = &service.front.shutdown;
    let mut stop = pin!(shutdown.cancelled().fuse());
    let mut too_late = pin!(async {
        shutdown.cancelled().await;
        sleep(DRAIN_TIMEOUT).await;
    });
    let mut calls = FuturesUnordered::new();
    let unread = Arc::new(Semaphore::new(limits::UNREAD_RESPONSES));
    poll_fn(|cx| {
        if stop.poll_unpin(cx).is_ready() {
            connection.graceful_shutdown();
        }
        if too_late.poll_unpin(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        if let Some(keepalive) = &mut keepalive {
            keepalive.poll(cx)?;
        }
        for round in 0.. {
            // First all that has arrived …
            let arrived = poll_requests(cx, &mut connection, |mut request, respond| {
                let Some(method) = unary::Method::of(&request, service.offer) else {
                    if let Some(name) = &name {
                        request.extensions_mut().insert(name.clone());
                    }
                    return service.hand_on(request, respond);
                };
                let (service, unread, name) = (service.clone(), unread.clone(), name.clone());
                calls.push(unary::respond(service, unread, name, method, request, respond));
            })?;
            let Some(mut news) = arrived else {
                return Poll::Ready(Ok(()));
            };
            // … then all that can be answered …
            while let Poll::Ready(Some(())) = calls.poll_next_unpin(cx) {
                news = true;
            }
            if !news {
                break;
            }
            if round == ROUNDS_PER_YIELD {
                cx.waker().wake_by_ref();
                break;
            }
        }
        // … and only then the responses leave. If the peer takes them slowly, its readiness wakes this task.
        match cork.poll_flush(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => Poll::Pending,
        }
    })
    .await
}

/// Passes the requests that have arrived to `take`. Returns whether there were any, or `None` if the connection has closed.
fn poll_requests<IO>(
    cx: &mut Context<'_>,
    connection: &mut Connection<IO, Bytes>,
    mut take: impl FnMut(Request<RecvStream>, SendResponse<Bytes>),
) -> io::Result<Option<bool>>
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let mut news = false;
    loop {
        match connection.poll_accept(cx) {
            Poll::Ready(Some(Ok((request, respond)))) => {
                news = true;
                take(request, respond);
            }
            Poll::Ready(Some(Err(error))) => return Err(io::Error::other(error)),
            Poll::Ready(None) => return Ok(None),
            Poll::Pending => return Ok(Some(news)),
        }
    }
}

fn builder(service: &Service) -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(service.front.options.max_concurrent_streams)
        // After a stall, all calls may have timed out. The default would end the connection, and its watches, at 20.
        .max_pending_accept_reset_streams(service.front.options.max_concurrent_streams as usize)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_send_buffer_size(SEND_BUFFER_BYTES);
    builder
}
