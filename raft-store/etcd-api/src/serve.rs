//! Serves gRPC and HTTP on one port, with or without TLS, until the etcd API front end is shut down.
//!
//! A connection may be served on the store's own thread, which must not be held up. So slow work runs on the tokio runtime from which the
//! listener was started.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/embed/serve.go`.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::auth::CommonName;
use crate::authority::Rewritten;
use crate::connection;
use crate::dispatch::Dispatch;
use crate::front::Front;
use crate::relay::relay;
use crate::threads;

/// How long a client may take for its part of a handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for a new connection's first bytes, and for the headers of the next request on an HTTP/1 connection.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long requests in progress may still take after a shutdown.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait when the system has no resources for another connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The error of a listener that has failed.
#[derive(Debug, thiserror::Error)]
#[error("accepting connections failed: {0}")]
pub struct ServeError(#[source] io::Error);

/// The set of endpoints that a listener serves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Endpoints {
    Everything,
    /// Only the metrics and health endpoints, as served on `--listen-metrics-urls`.
    Metrics,
}

/// The state that all threads of a listener share.
pub(crate) struct Service {
    pub front: Front,
    pub dispatch: Dispatch,
    pub offer: Endpoints,
    /// The tokio runtime for requests that may take long, so that they do not delay the threads that serve client connections.
    pub others: Handle,
    acceptor: Option<TlsAcceptor>,
    /// Tracks the tasks that handle the gRPC calls in progress.
    calls: TaskTracker,
    /// Cancels the calls that are still running when the listener stops.
    over: CancellationToken,
}

impl Service {
    /// Passes a call to the gRPC services in a separate task, which runs for as long as the client waits for the response.
    pub fn hand_on(&self, request: Request<RecvStream>, respond: SendResponse<Bytes>) {
        // What they send is made while they are written to, and nothing long at once.
        let here = matches!(request.uri().path(), "/etcdserverpb.Watch/Watch" | "/etcdserverpb.Lease/LeaseKeepAlive");
        let call = relay(self.dispatch.clone(), request, respond);
        let call = self.over.clone().run_until_cancelled_owned(call);
        if here { drop(self.calls.spawn(call)) } else { drop(self.calls.spawn_on(call, &self.others)) }
    }
}

impl Front {
    /// Serves clients on `listener` until this etcd API server is shut down and their requests have been answered.
    ///
    /// # Errors
    ///
    /// Fails if the listener has failed permanently.
    pub async fn serve(&self, listener: TcpListener, tls: Option<Arc<ServerConfig>>) -> Result<(), ServeError> {
        self.listen(listener, tls, Endpoints::Everything).await
    }

    /// Serves metrics and health, and nothing else.
    ///
    /// # Errors
    /// The listener failed permanently.
    pub async fn serve_metrics(&self, listener: TcpListener, tls: Option<Arc<ServerConfig>>) -> Result<(), ServeError> {
        self.listen(listener, tls, Endpoints::Metrics).await
    }

    #[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
    fn listen(
        &self,
        listener: TcpListener,
        tls: Option<Arc<ServerConfig>>,
        offer: Endpoints,
    ) -> BoxFuture<'_, Result<(), ServeError>> {
        Box::pin(self.accept_all(listener, tls, offer))
    }

    async fn accept_all(
        &self,
        listener: TcpListener,
        tls: Option<Arc<ServerConfig>>,
        offer: Endpoints,
    ) -> Result<(), ServeError> {
        let service = Arc::new(Service {
            front: self.clone(),
            dispatch: Dispatch::new(self, offer),
            offer,
            others: Handle::current(),
            acceptor: tls.map(TlsAcceptor::from),
            calls: TaskTracker::new(),
            over: CancellationToken::new(),
        });
        let threads = threads::start(&service).map_err(ServeError)?;
        let mut turn = threads.iter().cycle();
        let result = loop {
            let accepted = tokio::select! {
                accepted = accept(&listener) => accepted,
                () = self.shutdown.cancelled() => break Ok(()),
            };
            match accepted {
                Ok(stream) => {
                    let thread = turn.next().expect("there is at least one thread");
                    // A thread ends only when this function does.
                    let _ = thread.connections.send(stream).await;
                }
                Err(error) if is_passing(&error) => {
                    tracing::warn!(%error, "cannot accept a client connection: out of resources");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
                Err(error) => break Err(ServeError(error)),
            }
        };
        for thread in threads {
            drop(thread.connections);
            let _ = thread.ended.await;
        }
        // They hold the store, which nobody may hold once this has ended.
        service.over.cancel();
        service.calls.close();
        service.calls.wait().await;
        result
    }
}

/// Accepts the next connection. It returns the connection only when enough file descriptors remain for the store's own files.
async fn accept(listener: &TcpListener) -> io::Result<std::net::TcpStream> {
    let (stream, _) = net_util::accept::tcp(listener).await?;
    Ok(net_util::accept::wait_for_slot("the port of etcd's API", raft_store::wait_for_descriptor(stream.into_std()?))
        .await)
}

/// Returns whether an accept error is transient, so that the next connection may succeed.
fn is_passing(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::NotConnected)
}

pub(crate) async fn serve_one(stream: TcpStream, service: Arc<Service>) {
    let Some(acceptor) = service.acceptor.clone() else {
        return exchange(stream, service, None).await;
    };
    match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => {
            let names_users = service.front.options.auth.common_names;
            let name = CommonName::of(stream.get_ref().1).filter(|_| names_users);
            exchange(stream, service, name).await;
        }
        Ok(Err(error)) => tracing::debug!(%error, "a client's TLS handshake failed"),
        Err(_) => tracing::debug!("a client did not complete its TLS handshake"),
    }
}

async fn exchange<S>(stream: S, service: Arc<Service>, name: Option<CommonName>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut stream = Rewritten::new(stream);
    let speaks_http2 = tokio::select! {
        found = timeout(HEADER_READ_TIMEOUT, stream.speaks_http2()) => found,
        () = service.front.shutdown.cancelled() => return,
    };
    let ended = match speaks_http2 {
        Ok(Ok(true)) => connection::serve(stream, service, name).await,
        Ok(Ok(false)) => elsewhere(stream, service).await,
        Ok(Err(error)) => Err(error),
        Err(silent) => Err(silent.into()),
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a client's connection ended");
    }
}

/// Serves an HTTP/1 connection on the separate tokio runtime that is kept for slow work. That runtime is used because HTTP/1 requests are
/// few and some of them take long.
async fn elsewhere<S>(stream: S, service: Arc<Service>) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let others = service.others.clone();
    let served = others.spawn(http1(stream, service)).await;
    served.map_err(io::Error::other)?.map_err(io::Error::other)
}

async fn http1<S>(stream: S, service: Arc<Service>) -> hyper::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let dispatch = service.dispatch.clone();
    let call = service_fn(move |request: Request<Incoming>| {
        let response = dispatch.call(request);
        async move { Ok::<Response<_>, Infallible>(response.await) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .serve_connection(TokioIo::new(stream), call);
    tokio::pin!(served);
    tokio::select! {
        ended = served.as_mut() => ended,
        () = service.front.shutdown.cancelled() => {
            served.as_mut().graceful_shutdown();
            timeout(DRAIN_TIMEOUT, served).await.unwrap_or(Ok(()))
        }
    }
}
