//! Accepts connections: TLS, HTTP/1.1 and HTTP/2, with one task per connection.
//!
//! Malformed input closes the connection. A client that does not read, or does not finish its handshake or its request head, is
//! disconnected.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/secure_serving.go`.

mod outage;
mod renewal;
mod stalled;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use auth::PeerCertificates;
use futures::FutureExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use net_util::cork;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::endpoints::body::{IncomingBody, RequestBody, ResponseBody};
use crate::endpoints::connection::ConnectionGuard;
use crate::endpoints::{Request, compression};
use crate::handlers::Core;
use crate::server::component_port::ComponentPort;
use stalled::CutOffStalled;

/// The maximum number of open connections.
const CONNECTIONS_LIMIT: usize = 20_000;
/// The number of file descriptors reserved for the store, the nodes and the logs. If the process's limit is low, a quarter of it is
/// reserved.
const FILES_IN_RESERVE: u64 = 256;
/// The delay after a failed attempt to accept a connection.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// The minimum interval between warnings that connections cannot be accepted.
const ACCEPT_WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for receiving a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a request's HTTP/2 headers, including its URL, in bytes. It is large because label selectors may be long.
const HEADER_BYTES: u32 = 256 << 10;
/// The maximum number of concurrent requests on one HTTP/2 connection, as in Kubernetes, whose clients open further connections when they
/// need more.
const STREAMS_PER_CONNECTION: u32 = 100;
/// How long the server waits for the response to an HTTP/2 ping before it closes the connection.
const PING_TIMEOUT: Duration = Duration::from_secs(30);
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum size of the send buffer of one HTTP/2 stream.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// The maximum number of bytes of small responses that an HTTP/2 connection coalesces into one write.
const HELD_BYTES: usize = 48 << 10;
/// The maximum size of an HTTP/1 connection's buffers, which also limits the size of a request's headers.
const CONNECTION_BUFFER_BYTES: usize = 256 << 10;

/// Accepts and serves connections until `stop` is cancelled. The connections that are still open are then shut down gracefully.
pub(crate) async fn serve(
    listener: Arc<TcpListener>,
    tls: Option<Arc<rustls::ServerConfig>>,
    core: Arc<Core>,
    stop: CancellationToken,
    tasks: TaskTracker,
    component: Option<ComponentPort>,
) {
    let acceptor = tls.map(TlsAcceptor::from);
    let limit = component.map_or_else(connections_limit, |_| ComponentPort::CONNECTIONS_LIMIT);
    let slots = Arc::new(Semaphore::new(limit));
    let outage = Arc::new(Notify::new());
    tasks.spawn(stop.clone().run_until_cancelled_owned(outage::announce(core.health.clone(), outage.clone())));
    let mut warned: Option<Instant> = None;
    let name = net_util::accept::name_of(&listener);
    loop {
        let slot = tokio::select! {
            () = stop.cancelled() => return,
            slot = net_util::accept::wait_for_slot(&name, slots.clone().acquire_owned()) => slot,
        };
        let Ok(slot) = slot else { return };
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = net_util::accept::tcp(&listener) => accepted,
        };
        let (stream, remote) = match accepted {
            Ok((stream, address)) => (stream, address.ip().to_canonical()),
            Err(error) => {
                // Others took the files that were left: some will close.
                if warned.is_none_or(|at| at.elapsed() > ACCEPT_WARNING_INTERVAL) {
                    warned = Some(Instant::now());
                    tracing::warn!(%error, "API server failed to accept a connection");
                }
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let caller =
            Caller { peer: None, remote, lasting: ConnectionGuard::new(slot), component, outage: outage.clone() };
        let (acceptor, core, stop) = (acceptor.clone(), core.clone(), stop.clone());
        tasks.spawn(connection(stream, caller, acceptor, core, stop));
    }
}

/// Returns the maximum number of connections that the system's limit of open files allows.
fn connections_limit() -> usize {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    files.map_or(CONNECTIONS_LIMIT, |files| {
        let left = files.saturating_sub(FILES_IN_RESERVE.min(files / 4));
        usize::try_from(left).map_or(CONNECTIONS_LIMIT, |left| left.min(CONNECTIONS_LIMIT))
    })
}

async fn connection(
    stream: TcpStream,
    caller: Caller,
    acceptor: Option<TlsAcceptor>,
    core: Arc<Core>,
    stop: CancellationToken,
) {
    let stream = CutOffStalled::new(stream, caller.lasting.clone());
    let caller = |peer| Caller { peer, ..caller };
    let Some(acceptor) = acceptor else {
        return http(stream, caller(None), core, stop).await;
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(tls)) => {
            let chain = tls.get_ref().1.peer_certificates();
            let peer = chain.map(|c| PeerCertificates(c.iter().map(|c| c.clone().into_owned()).collect()));
            if tls.get_ref().1.alpn_protocol() != Some(b"h2") {
                // It has one response at a time, and an upgrade hands it to another task.
                return http(tls, caller(peer), core, stop).await;
            }
            let (corked, cork) = cork::cork(tls, HELD_BYTES);
            if let Err(error) = cork.around(Box::pin(http(corked, caller(peer), core, stop))).await {
                tracing::debug!(%error, "connection ended");
            }
        }
        Ok(Err(error)) => tracing::debug!(%error, "TLS handshake error"),
        Err(_) => tracing::debug!("TLS handshake timeout"),
    }
}

/// The peer of a connection.
#[derive(Clone)]
struct Caller {
    peer: Option<PeerCertificates>,
    remote: IpAddr,
    lasting: ConnectionGuard,
    /// The scheduler's or controller manager's port if the connection arrived on one of them, or `None` for the API server's port.
    component: Option<ComponentPort>,
    /// Tells that the peer should connect to another master.
    outage: Arc<Notify>,
}

async fn http<S>(stream: S, caller: Caller, core: Arc<Core>, stop: CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let renewed = renewal::reconnect_at(caller.peer.as_ref(), SystemTime::now());
    let ending = async move {
        tokio::select! { () = stop.cancelled() => {}, () = renewal::wait(renewed) => {} }
    };
    let outage = caller.outage.clone();
    let service = service_fn(move |request| {
        // Boxed: it has kilobytes, and is moved several times on the way into its task.
        Box::pin(respond(core.clone(), caller.clone(), request)).map(Ok::<_, Infallible>)
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(CONNECTION_BUFFER_BYTES)
        // Impersonation sends one header for each group, and the default is 100.
        .max_headers(dialer::MAX_HEADERS)
        .header_read_timeout(HEADER_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        // After a stall, all requests may have timed out. The default would end the connection, and its watches, at 20.
        .max_pending_accept_reset_streams(STREAMS_PER_CONNECTION as usize)
        .max_header_list_size(HEADER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .initial_stream_window_size(256 << 10)
        .initial_connection_window_size(4 << 20);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let outcome = tokio::select! {
        outcome = connection.as_mut() => outcome,
        () = ending => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        () = outage.notified() => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(outage::DRAIN, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = outcome {
        tracing::debug!(%error, "connection ended");
    }
}

async fn respond(
    core: Arc<Core>,
    caller: Caller,
    mut request: http::Request<Incoming>,
) -> http::Response<ResponseBody> {
    if let Some(port) = caller.component {
        match port.route(request.uri()) {
            Some(uri) => *request.uri_mut() = uri,
            None => return ComponentPort::not_found(),
        }
    }
    let upgrade = request.headers().contains_key(http::header::UPGRADE).then(|| hyper::upgrade::on(&mut request));
    let is_head = request.method() == http::Method::HEAD;
    let (parts, body) = request.into_parts();
    let is_held_back = parts.headers.contains_key(http::header::EXPECT);
    let accepts_gzip = compression::is_accepted(&parts.headers, core.settings.features);
    let request = Request {
        method: parts.method,
        path: parts.uri.path().to_owned(),
        query: parts.uri.query().unwrap_or_default().to_owned(),
        headers: parts.headers,
        body: RequestBody::Incoming(IncomingBody::new(body, is_held_back)),
        peer: caller.peer,
        remote: Some(caller.remote),
        connection: Some(caller.lasting),
        user: None,
        fence: None,
        upgrade,
        undo: None,
        is_bootstrap: false,
    };
    let mut response = core.respond(request).await;
    if accepts_gzip {
        compression::compress(&mut response);
    }
    response.body = match response.body {
        _ if is_head => ResponseBody::default(),
        ResponseBody::Pieces(pieces) => ResponseBody::Stream(core.heavy.stream(futures::stream::iter(pieces))),
        ResponseBody::List(list) => {
            list.end_when_unread();
            ResponseBody::List(list)
        }
        other => other,
    };
    let mut outgoing = http::Response::new(response.body);
    *outgoing.status_mut() = response.status;
    *outgoing.headers_mut() = response.headers;
    outgoing
}
