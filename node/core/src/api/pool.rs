//! A pool of HTTP/2 connections to the API server, as many as the open requests need.
//!
//! A server allows a limited number of streams per connection, and hyper silently queues further requests behind watches that never end.
//! The pool therefore counts streams, and opens another connection before the limit is reached, as client-go does.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use http_body_util::combinators::BoxBody;
use hyper::body::Bytes;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::Body;
use parking_lot::Mutex;
use tower::BoxError;

/// The maximum number of streams that the client opens per connection. Masters allow 100, and the margin is for streams that have ended on
/// the client but not yet on the server.
const STREAMS_PER_CONNECTION: usize = 90;
/// The interval at which an idle connection is pinged, so that a dead master is noticed.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// How long an HTTP/2 ping to the API server may go unanswered before the connection is closed, which also ends the watches on it.
/// The kubelet allows 15 s after 30 s of silence. The connector closes a silent connection sooner if it can replace it.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(45);

/// An HTTP/2 connection to the API server, which may still be opening. All requests that wait for it get the same outcome.
type Connection = Shared<BoxFuture<'static, Result<SendRequest<Body>, Arc<io::Error>>>>;

pub(super) struct Pool {
    open: Box<dyn Fn() -> Connection + Send + Sync>,
    /// The pool's connections. Each open request holds a reference to its connection until its response body is dropped.
    connections: Mutex<Vec<Arc<Connection>>>,
}

impl Pool {
    pub(super) fn new<F, S>(connect: impl Fn() -> F + Send + Sync + 'static) -> Pool
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
    {
        let open = move || {
            // A task of its own, so that the attempt ends in time even if every request has given up.
            let attempt = tokio::spawn(handshake(connect()));
            let outcome = async { attempt.await.unwrap_or_else(|error| Err(error.into())) };
            outcome.map(|outcome| outcome.map_err(Arc::new)).boxed().shared()
        };
        Pool { open: Box::new(open), connections: Mutex::default() }
    }

    pub(super) async fn send(
        &self,
        request: Request<Body>,
    ) -> Result<Response<BoxBody<Bytes, hyper::Error>>, BoxError> {
        let (mut request, mut is_repeated) = (request, false);
        loop {
            let connection = self.acquire();
            let mut sender = Connection::clone(&connection).await?;
            match sender.try_send_request(request).await {
                Ok(response) => {
                    if response.status() == StatusCode::UNAUTHORIZED {
                        // It shows the certificate of the time when it was opened. A new one shows the current certificate.
                        let mut connections = self.connections.lock();
                        connections.retain(|other| !Arc::ptr_eq(other, &connection));
                    }
                    let hold = move |frame| {
                        let _ = &connection;
                        frame
                    };
                    return Ok(response.map(|body| body.map_frame(hold).boxed()));
                }
                // The connection ended before the request was written, so repeating it is safe.
                Err(mut error) => match error.take_message().filter(|_| !is_repeated) {
                    Some(unsent) => (request, is_repeated) = (unsent, true),
                    None => return Err(error.into_error().into()),
                },
            }
        }
    }

    /// Returns the oldest HTTP/2 connection to the API server that has a free stream, or opens a new one. Preferring old connections lets
    /// newer ones become idle and be closed.
    fn acquire(&self) -> Arc<Connection> {
        let streams = |connection: &Arc<Connection>| Arc::strong_count(connection) - 1;
        let mut connections = self.connections.lock();
        connections.retain(|connection| !has_ended(connection));
        let free = connections.iter().find(|connection| streams(connection) < STREAMS_PER_CONNECTION);
        let chosen = free.cloned().unwrap_or_else(|| {
            let new = Arc::new((self.open)());
            connections.push(new.clone());
            new
        });
        // One idle connection stays, or a number of requests near the limit would open and close it all the time.
        let mut idle = 0;
        connections.retain(|connection| {
            idle += usize::from(streams(connection) == 0);
            streams(connection) > 0 || idle == 1
        });
        chosen
    }
}

fn has_ended(connection: &Connection) -> bool {
    match connection.clone().now_or_never() {
        Some(Ok(sender)) => sender.is_closed(),
        Some(Err(_)) => true,
        None => false,
    }
}

async fn handshake<S>(stream: impl Future<Output = io::Result<S>>) -> io::Result<SendRequest<Body>>
where
    S: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    let stream = stream.await?;
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .adaptive_window(true);
    let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
    tokio::spawn(connection);
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::try_join_all;
    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use hyper_util::rt::TokioIo;
    use tokio::time::timeout;

    use super::*;

    /// Creates a pool whose fake server allows 100 streams and never ends a response, and returns it with a counter of connection attempts.
    /// The first `refused` attempts fail. The path `/401` gets that status.
    fn pool(refused: usize) -> (Pool, Arc<AtomicUsize>) {
        let attempts = Arc::new(AtomicUsize::new(0));
        let counted = attempts.clone();
        let pool = Pool::new(move || {
            let is_refused = counted.fetch_add(1, Ordering::Relaxed) < refused;
            async move {
                if is_refused {
                    return Err(io::Error::other("refused"));
                }
                let (client, server) = tokio::io::duplex(1 << 16);
                let watch = hyper::service::service_fn(|request: Request<_>| async move {
                    let events = futures::stream::pending::<Result<Frame<Bytes>, Infallible>>();
                    let mut response = Response::new(StreamBody::new(events));
                    if request.uri().path() == "/401" {
                        *response.status_mut() = StatusCode::UNAUTHORIZED;
                    }
                    Ok::<_, Infallible>(response)
                });
                let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                builder.max_concurrent_streams(100);
                tokio::spawn(builder.serve_connection(TokioIo::new(server), watch));
                Ok(TokioIo::new(client))
            }
        });
        (pool, attempts)
    }

    async fn watches(pool: &Pool, count: usize) -> Result<Vec<impl Sized + use<>>, BoxError> {
        let request = || Request::get("https://master/").body(Body::empty()).unwrap();
        let all = try_join_all((0..count).map(|_| pool.send(request())));
        timeout(Duration::from_secs(60), all).await?
    }

    #[tokio::test(start_paused = true)]
    async fn pool_opens_more_connections_when_watches_fill_them_and_closes_idle_ones() {
        let (pool, attempts) = pool(0);
        let open = watches(&pool, 1000).await.unwrap();
        watches(&pool, 1).await.unwrap();
        assert_eq!(attempts.load(Ordering::Relaxed), 12);
        drop(open);
        watches(&pool, 1).await.unwrap();
        assert_eq!(pool.connections.lock().len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn api_connection_that_got_a_401_response_is_not_used_for_further_requests() {
        let (pool, attempts) = pool(0);
        let _open = watches(&pool, 1).await.unwrap();
        let request = Request::get("https://master/401").body(Body::empty());
        pool.send(request.unwrap()).await.unwrap();
        watches(&pool, 2).await.unwrap();
        assert_eq!(attempts.load(Ordering::Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_share_one_failed_connection_attempt_and_a_later_request_retries() {
        let (pool, attempts) = pool(1);
        let error = watches(&pool, 50).await.err().unwrap();
        assert_eq!(error.to_string(), "refused");
        watches(&pool, 50).await.unwrap();
        assert_eq!(attempts.load(Ordering::Relaxed), 2);
    }
}
