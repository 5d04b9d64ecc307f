//! The API client with which a joining machine or a command reaches a master by a host name or an address, never through a proxy.
//!
//! A host name may resolve to several masters. The client uses the first that completes a TLS handshake, and switches to another if a
//! request fails.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Extensions, Request, Response, StatusCode, Uri};
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy::connect::{CaptureConnection, HttpInfo, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::client::retry::RetryPolicy;
use kube::client::{Body, ConfigExt};
use kube::{Client, Config};
use net_util::connect;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use tower::retry::{Policy, Retry};
use tower::{BoxError, ServiceBuilder, ServiceExt};

use crate::reconnect;

/// The advice for an error that [`is_unavailable`] accepts. It is conditional, because a master whose disk is full sends the same status.
pub const UNAVAILABLE_FIX: &str =
    "if the cluster has no quorum, start the other masters; `xebec status` on a master shows the cause";

/// The default timeout for connecting to a master, including the DNS lookup and the TLS handshake. It is the same as in client-go, and is
/// longer than the wait for a DNS server that does not respond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time, from the first attempt of a request, after which a 503 or 504 is not retried. A number of retries is not enough of a limit,
/// because a master without a leader holds each attempt for longer than an election takes.
const RETRY_WINDOW: Duration = Duration::from_secs(5);
const MAX_RETRIES: u32 = 8;

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

/// Returns whether the master has responded that it cannot use its datastore, as it does without a quorum.
pub fn is_unavailable(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 503 | 504))
}

/// Builds a client of the master that `config` names. If `config.default_retry` is set, it retries a 429, 503 or 504 for a few seconds.
///
/// # Errors
///
/// Fails if the certificates or credentials in `config` are invalid.
pub fn master_client(config: &Config) -> kube::Result<Client> {
    // kube needs a default provider. This fails only if there is one already.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let client = with_tls(config, config.rustls_client_config()?, |_| false)?;
    Ok(if config.default_retry { retrying(client) } else { client })
}

/// Builds a client of a master that uses `tls` in place of the certificates in `config`. The client never retries a request, but it repeats
/// a failed connection attempt if `is_repeated` returns true for the error.
pub(crate) fn with_tls(
    config: &Config,
    tls: ClientConfig,
    is_repeated: fn(&io::Error) -> bool,
) -> kube::Result<Client> {
    let server_name = config.tls_server_name.clone().map(ServerName::try_from);
    let invalid = |error| kube::Error::Service(format!("tls-server-name: {error}").into());
    let connector = Connector {
        tls: Arc::new(tls),
        server_name: server_name.transpose().map_err(invalid)?,
        timeout: config.connect_timeout.unwrap_or(CONNECT_TIMEOUT),
    };
    let mut connector = TimeoutConnector::new(tower::service_fn(move |uri: Uri| {
        let connector = connector.clone();
        reconnect(move || connector.clone().connect(uri.clone()), is_repeated).boxed()
    }));
    connector.set_read_timeout(config.read_timeout);
    connector.set_write_timeout(config.write_timeout);
    connector.set_reset_reader_on_write(config.reset_reader_on_write);
    let pool = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
    let pool = pool.build::<_, Body>(connector);
    let send = tower::service_fn(move |mut request: Request<Body>| {
        let pending = PendingRequest(Some(capture_connection(&mut request)));
        pool.request(request).map(move |response| {
            let response = response?;
            if !response.status().is_server_error() {
                pending.served();
            }
            Ok::<_, BoxError>(response)
        })
    });
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .service(send);
    Ok(Client::new(service, config.default_namespace.clone()))
}

#[derive(Clone)]
struct Connector {
    tls: Arc<ClientConfig>,
    server_name: Option<ServerName<'static>>,
    timeout: Duration,
}

impl Connector {
    async fn connect(self, uri: Uri) -> io::Result<Stream> {
        let host = uri.host().unwrap_or_default().to_owned();
        let is_plain = uri.scheme_str() == Some("http");
        let port = uri.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
        let limit = self.timeout;
        let open = move |address: SocketAddr| self.open(uri.clone(), address);
        connect::any_address(&host, port, limit, open).await
    }

    fn open(&self, uri: Uri, address: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
        let mut https = HttpsConnectorBuilder::new().with_tls_config(ClientConfig::clone(&self.tls)).https_or_http();
        if let Some(name) = self.server_name.clone() {
            https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
        }
        let tcp = tower::service_fn(move |_: Uri| open_tcp(address).boxed());
        let opening = https.enable_http1().wrap_connector(tcp).oneshot(uri);
        opening.map(|opened| opened.map_err(io_error)).boxed()
    }
}

async fn open_tcp(address: SocketAddr) -> io::Result<TokioIo<TcpStream>> {
    TcpStream::connect(address).await.map(TokioIo::new)
}

fn io_error(error: BoxError) -> io::Error {
    let error = error.downcast::<io::Error>();
    error.map_or_else(io::Error::other, |error| *error)
}

/// A guard for the connection of a request that has not been answered yet. If the request fails or its caller gives up, the connection is
/// not reused, and the next connection tries the other addresses of the master's host name first.
struct PendingRequest(Option<CaptureConnection>);

impl PendingRequest {
    fn served(mut self) {
        self.0 = None;
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        let Some(captured) = &self.0 else { return };
        let mut extras = Extensions::new();
        if let Some(connection) = captured.connection_metadata().as_ref() {
            connection.poison();
            connection.get_extras(&mut extras);
        }
        if let Some(ends) = extras.get::<HttpInfo>() {
            connect::try_last(ends.remote_addr());
        }
    }
}

fn retrying(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let once = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        async move { client.send(request).await }.boxed()
    });
    let once = once.map_err(BoxError::from);
    let service = tower::service_fn(move |request: Request<Body>| {
        Retry::new(RetryBriefly::from_now(), once.clone()).oneshot(request)
    });
    Client::new(service, namespace)
}

/// The retry policy of the crate `kube` for one request, changed to stop retrying after [`RETRY_WINDOW`]. That limit does not apply to the
/// status 429, because a busy master may queue a request for longer.
#[derive(Clone)]
struct RetryBriefly {
    policy: RetryPolicy,
    until: Instant,
}

impl RetryBriefly {
    fn from_now() -> Self {
        let (first, longest) = (Duration::from_millis(20), Duration::from_secs(2));
        Self {
            policy: RetryPolicy::new(first, longest, MAX_RETRIES, true).expect("the delays ascend"),
            until: Instant::now() + RETRY_WINDOW,
        }
    }
}

impl Policy<Request<Body>, Response<Body>, BoxError> for RetryBriefly {
    type Future = Sleep;

    fn retry(&mut self, request: &mut Request<Body>, outcome: &mut Result<Response<Body>, BoxError>) -> Option<Sleep> {
        let pause = self.policy.retry(request, outcome)?;
        let is_busy = matches!(outcome, Ok(response) if response.status() == StatusCode::TOO_MANY_REQUESTS);
        (is_busy || Instant::now() < self.until).then_some(pause)
    }

    fn clone_request(&mut self, request: &Request<Body>) -> Option<Request<Body>> {
        Policy::<_, Response<Body>, BoxError>::clone_request(&mut self.policy, request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retries_of_an_unavailable_master_end_within_seconds_even_if_it_responds_slowly() {
        for (held_seconds, least, most) in [(0, 4, 10), (7, 7, 7)] {
            let master = tower::service_fn(move |_: Request<Body>| async move {
                tokio::time::sleep(Duration::from_secs(held_seconds)).await;
                Response::builder().status(503).body(Body::empty())
            });
            let (client, began) = (retrying(Client::new(master, "default")), Instant::now());
            let error = client.apiserver_version().await.unwrap_err();
            assert!(is_unavailable(&error), "{error}");
            let seconds = began.elapsed().as_secs();
            assert!((least..=most).contains(&seconds), "{seconds} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn request_that_a_busy_master_rejects_after_a_long_wait_is_retried() {
        let began = Instant::now();
        let master = tower::service_fn(move |_: Request<Body>| async move {
            let is_busy = began.elapsed() < RETRY_WINDOW;
            tokio::time::sleep(3 * RETRY_WINDOW).await;
            let status: u16 = if is_busy { 429 } else { 200 };
            Response::builder().status(status).body(Body::empty())
        });
        let client = retrying(Client::new(master, "default"));
        let response = client.send(Request::new(Body::empty())).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
    }
}
