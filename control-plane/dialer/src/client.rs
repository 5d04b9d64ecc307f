//! An HTTPS client for a Service or a named host. Connections are pooled and shared, and each new connection to a Service goes to an
//! endpoint that is ready at that time.

use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use http_body::Body;
use hyper::rt::ReadBufCursor;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use net_util::connect;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::error::DialFailure;
use super::proxy::{self, ProxyError, ProxySettings};
use super::{DialError, Dialer, Stream, Target, dial, trust};

/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of idle connections that are kept to one server.
const IDLE_CONNECTIONS: usize = 32;
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The maximum number of headers in a response. Go's HTTP client limits only their total size.
pub const MAX_HEADERS: usize = 1000;
/// The interval at which a silent HTTP/2 connection is pinged.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// The time after which an HTTP/2 connection with an unanswered ping is closed.
const PING_TIMEOUT: Duration = Duration::from_secs(15);

type Failure = Box<dyn Error + Send + Sync>;

/// The location of a server, as a user's configuration specifies it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Location {
    /// The server is specified by a host name or IP address, and a port.
    Host(String, u16),
    Service {
        namespace: String,
        name: String,
        port: u16,
    },
}

impl Location {
    /// Returns the name for which the server's certificate must be valid.
    pub fn server_name(&self) -> String {
        match self {
            Self::Host(host, _) => host.trim_matches(['[', ']']).to_owned(),
            Self::Service { namespace, name, .. } => format!("{name}.{namespace}.svc"),
        }
    }

    /// Returns the server's authority, as it appears in URLs.
    pub fn authority(&self) -> String {
        match self {
            Self::Host(host, port) => format!("{host}:{port}"),
            Self::Service { port, .. } => format!("{}:{port}", self.server_name()),
        }
    }
}

/// Opens TLS connections to one server, which is given by a host name or by a Service.
#[derive(Clone)]
pub struct Connector {
    dialer: Arc<Dialer>,
    location: Arc<Location>,
    tls: Arc<ClientConfig>,
    proxy: Option<Intercept>,
    /// The one endpoint of a Service to which all connections go, if one was chosen.
    endpoint: Option<Target>,
}

impl Connector {
    /// Creates a connector. `tls` specifies the trusted CAs and the ALPN protocols to offer.
    pub fn new(dialer: Arc<Dialer>, location: Location, tls: ClientConfig) -> Self {
        Self { dialer, location: Arc::new(location), tls: Arc::new(tls), proxy: None, endpoint: None }
    }

    /// Makes this connector reach its server through the HTTP proxy that `settings` specify for that server, if there is one.
    pub fn proxied(self, settings: &ProxySettings) -> Self {
        let proxy = settings.proxy_for(&self.location);
        Self { proxy, ..self }
    }

    /// Picks a random ready endpoint of the Service that this connector connects to. Returns `None` if it has none, or if the connector's
    /// server is not a Service.
    pub fn any_endpoint(&self) -> Option<Target> {
        match &*self.location {
            Location::Service { namespace, name, port } => self.dialer.service(namespace, name, *port).ok(),
            Location::Host(..) => None,
        }
    }

    /// Returns this connector restricted to `endpoint`, so that it connects only to that endpoint of its Service.
    pub fn only_to(self, endpoint: Target) -> Self {
        let endpoint = Some(endpoint);
        Self { endpoint, ..self }
    }

    /// Builds an HTTP client that uses this connector and pools its connections. It accepts the same malformed response headers as Go's
    /// client.
    pub fn client<B>(self) -> Client<Self, B>
    where
        B: Body + Send,
        B::Data: Send,
    {
        Client::builder(TokioExecutor::new())
            .timer(TokioTimer::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS)
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            .http1_allow_spaces_after_header_name_in_responses(true)
            .http1_ignore_invalid_headers_in_responses(true)
            .http1_max_headers(MAX_HEADERS)
            .http2_keep_alive_interval(PING_INTERVAL)
            .http2_keep_alive_timeout(PING_TIMEOUT)
            .build(self)
    }

    /// Opens a dedicated TLS connection to this connector's server, bypassing the HTTP client's connection pool.
    ///
    /// # Errors
    ///
    /// Fails if the server is a Service that has no ready endpoint, or if it is unreachable or not trusted.
    pub async fn open(&self) -> Result<TlsStream<Stream>, Failure> {
        if let Location::Host(..) = &*self.location {
            self.dialer.admit_host(&self.location.server_name())?;
        }
        let stream = match &*self.location {
            Location::Host(host, port) => match &self.proxy {
                Some(proxy) => self.through(proxy).await?,
                None => by_name(host.trim_matches(['[', ']']), *port, |_| true).await?,
            },
            Location::Service { namespace, name, port } => match self.dialer.external_name(namespace, name) {
                // Whoever may write Services does not choose what listens on this machine alone.
                Some(host) => {
                    self.dialer.admit_host(&host)?;
                    by_name(&host, *port, self.dialer.external_name_filter()).await?
                }
                None => {
                    let any = || self.dialer.service(namespace, name, *port);
                    let target = self.endpoint.clone().map_or_else(any, Ok);
                    let target = target.map_err(|status| status.message)?;
                    self.dialer.connect(&target).await?
                }
            },
        };
        self.secure(stream, self.location.server_name()).await
    }

    async fn through(&self, proxy: &Intercept) -> Result<Stream, ProxyError> {
        let url = proxy.uri();
        let is_tls = match url.scheme_str().unwrap_or("http") {
            "http" => false,
            "https" => true,
            other => return Err(ProxyError::Scheme(other.into())),
        };
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let mut stream = by_name(host, port, |_| true).await.map_err(ProxyError::unreachable)?;
        if is_tls {
            // As in Go, the webhook's CAs must have signed the proxy's certificate too.
            let secured = self.secure(stream, host.to_owned()).await;
            stream = Box::new(secured.map_err(ProxyError::unreachable)?);
        }
        proxy::connect(stream, proxy, &self.location.authority()).await
    }

    async fn secure(&self, stream: Stream, name: String) -> Result<TlsStream<Stream>, Failure> {
        let server = ServerName::try_from(name)?;
        let handshake = TlsConnector::from(self.tls.clone()).connect(server, stream);
        let shaken = timeout(HANDSHAKE_TIMEOUT, handshake).await;
        let shaken = shaken.map_err(|_| "net/http: TLS handshake timeout")?;
        shaken.map_err(|error| {
            let refused = error.get_ref().and_then(|inner| inner.downcast_ref());
            let message = refused.map(trust::go_message);
            message.map_or_else(|| error.into(), Failure::from)
        })
    }
}

/// Resolves `host`, and connects to the first of its allowed addresses that accepts a connection. If none does, the error describes the
/// failure of only one address, as in Go.
async fn by_name(host: &str, port: u16, is_allowed: fn(IpAddr) -> bool) -> Result<Stream, Failure> {
    let mut found = connect::resolve(host, port).await?;
    found.retain(|address| is_allowed(address.ip()));
    let attempt = |address: SocketAddr| async move {
        dial::direct(address).await.map_err(|error| {
            let reason = DialFailure::Direct(error);
            DialError { address, reason }
        })
    };
    let connected = connect::staggered(found, connect::ATTEMPT_DELAY, attempt).await;
    connected.map_err(|mut errors| errors.pop().map_or_else(|| Failure::from("no such host"), Failure::from))
}

impl tower::Service<Uri> for Connector {
    type Response = TlsConnection;
    type Error = Failure;
    type Future = BoxFuture<'static, Result<TlsConnection, Failure>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { Ok(TlsConnection(TokioIo::new(connector.open().await?))) })
    }
}

/// A TLS connection that tells the HTTP client whether HTTP/2 was negotiated.
pub struct TlsConnection(TokioIo<TlsStream<Stream>>);

impl Connection for TlsConnection {
    fn connected(&self) -> Connected {
        let (_, session) = self.0.inner().get_ref();
        match session.alpn_protocol() {
            Some(b"h2") => Connected::new().negotiated_h2(),
            _ => Connected::new(),
        }
    }
}

impl hyper::rt::Read for TlsConnection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: ReadBufCursor<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_read(cx, buf)
    }
}

impl hyper::rt::Write for TlsConnection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.get_mut().0).poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_shutdown(cx)
    }
}

/// Returns the message of the innermost error, because HTTP clients wrap the cause that a user needs to see.
pub fn cause(error: &(dyn Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
