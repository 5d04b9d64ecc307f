//! Opens a TLS connection to whichever API server responds. Never through a proxy: masters are part of the cluster's own network.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use net_util::connect;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::servers::{Server, Servers};
use crate::config::{Identity, Pem};
use crate::error::AgentError;
use crate::tls;

/// How long one server may take to accept a connection, TLS included.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection attempt to one API server runs before the next API server is tried in parallel.
const HEAD_START: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Connector {
    pub(super) servers: Servers,
    ca: Pem,
    identity: Identity,
}

impl Connector {
    /// Creates a connector to the API servers. Fails if the certificates are unusable now. They are read again for each connection.
    pub(super) fn new(servers: Servers, ca: Pem, identity: Identity) -> Result<Self, AgentError> {
        let connector = Connector { servers, ca, identity };
        connector.tls()?;
        Ok(connector)
    }

    fn tls(&self) -> Result<TlsConnector, AgentError> {
        let config = tls::client_config(&self.ca, &self.identity)?;
        Ok(TlsConnector::from(Arc::new(config)))
    }

    pub(super) async fn connect(self) -> io::Result<ApiStream> {
        let tls = &self.tls().map_err(io::Error::other)?;
        let servers = self.servers.in_failover_order();
        let (server, stream) = first_to_connect(servers, |server| open(tls, server)).await?;
        self.servers.connected(server, &stream.1);
        Ok(stream)
    }
}

/// Connects to the API servers with staggered starts, and returns the first connection that succeeds. If all fail, the error names every
/// server with its own cause.
async fn first_to_connect<T, F: Future<Output = io::Result<T>>>(
    servers: Vec<Server>,
    open: impl Fn(Server) -> F,
) -> io::Result<(Server, T)> {
    let attempt = move |server: Server| {
        let opening = open(server.clone());
        async move {
            match opening.await {
                Ok(stream) => Ok((server, stream)),
                Err(error) => Err(format!("{}: {error}", server.url())),
            }
        }
    };
    let connected = connect::staggered(servers, HEAD_START, attempt).await;
    connected.map_err(|mut errors| {
        errors.sort();
        io::Error::other(errors.join("; "))
    })
}

async fn open(tls: &TlsConnector, server: Server) -> io::Result<ApiStream> {
    let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
    let tls = tls.clone();
    let open = move |address: SocketAddr| open_at(tls.clone(), name.clone(), address);
    connect::any_address(&server.host, server.port, CONNECT_TIMEOUT, open).await
}

async fn open_at(tls: TlsConnector, name: ServerName<'static>, address: SocketAddr) -> io::Result<ApiStream> {
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    let socket = tcp.into_std()?;
    let stream = tls.connect(name, TcpStream::from_std(socket.try_clone()?)?);
    Ok(ApiStream(TokioIo::new(stream.await?), Arc::new(socket)))
}

/// A TLS connection to the API server, with a second handle to its socket through which another task can close it.
pub(super) struct ApiStream(TokioIo<TlsStream<TcpStream>>, Arc<std::net::TcpStream>);

impl hyper::rt::Read for ApiStream {
    fn poll_read(
        self: std::pin::Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.get_mut().0).poll_read(cx, buf)
    }
}

impl hyper::rt::Write for ApiStream {
    fn poll_write(self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        std::pin::Pin::new(&mut self.get_mut().0).poll_write(cx, buf)
    }

    fn poll_flush(self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.get_mut().0).poll_flush(cx)
    }

    fn poll_shutdown(self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.get_mut().0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn try_all(hosts: &[&str]) -> (io::Result<String>, u64) {
        let urls: Vec<String> = hosts.iter().map(|h| format!("https://{h}:1")).collect();
        let open = |server: Server| async move {
            match server.host.as_str() {
                "silent" => {
                    tokio::time::sleep(CONNECT_TIMEOUT).await;
                    Err(io::Error::other("connection timed out"))
                }
                "foreign" => Err(io::Error::other("unknown issuer")),
                _ => Ok(()),
            }
        };
        let started = tokio::time::Instant::now();
        let outcome = first_to_connect(Servers::parse(&urls).unwrap().in_failover_order(), open).await;
        (outcome.map(|(server, ())| server.host), started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn next_api_server_is_tried_after_a_second_of_silence_or_at_once_after_a_certificate_error() {
        let (host, seconds) = try_all(&["silent", "foreign", "silent", "good"]).await;
        assert_eq!((host.unwrap(), seconds), ("good".into(), 2));
        let (error, seconds) = try_all(&["silent", "foreign"]).await;
        let both = "https://foreign:1: unknown issuer; https://silent:1: connection timed out";
        assert_eq!((error.unwrap_err().to_string(), seconds), (both.into(), 5));
    }
}
