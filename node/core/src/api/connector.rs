//! Opens a TLS connection to whichever API server responds. Never through a proxy: masters are part of the cluster's own network.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use net_util::connect;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::servers::{Server, Servers};
use crate::config::{Identity, Pem};
use crate::error::AgentError;
use crate::tls;

/// How long one server may take to accept a connection. It is the sum of the kubelet's timeouts for TCP and for TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);
/// The interval at which all servers are tried again while the earlier attempts continue. The kernel repeats a lost SYN ever more rarely,
/// so a new attempt is the first to notice that a server is back.
const REPEAT_AFTER: Duration = Duration::from_secs(5);
/// How long a connection may receive nothing, not even the answer to a ping, before the agent looks for a replacement.
const SILENCE: Duration = Duration::from_secs(8);
/// How long a connection attempt to one API server runs before the next API server is tried in parallel.
pub(super) const HEAD_START: Duration = Duration::from_secs(1);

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

    /// Returns a connector to `server` alone, whose connections do not affect those of this one.
    pub(super) fn only(&self, server: Server) -> Connector {
        Connector { servers: Servers::of(vec![server]), ..self.clone() }
    }

    pub(super) async fn connect(self) -> io::Result<ApiStream> {
        let (server, stream) = self.open_any(0).await?;
        self.servers.connected(server, &stream.socket);
        tokio::spawn(self.replace_when_silent(stream.received.subscribe(), Arc::downgrade(&stream.socket)));
        Ok(stream)
    }

    /// Connects to whichever server responds. The first `skipped` servers in the order of failover are tried last.
    async fn open_any(&self, skipped: usize) -> io::Result<(Server, ApiStream)> {
        let tls = &self.tls().map_err(io::Error::other)?;
        repeated(|| {
            let mut servers = self.servers.in_failover_order();
            servers.rotate_left(skipped);
            first_to_connect(servers, move |server| open(tls, server))
        })
        .await
    }

    /// Closes a silent connection once a server has accepted a new one, and makes that server the current one. On a slow link the silent
    /// connection responds first, since a ping takes one round trip and a new connection takes two.
    async fn replace_when_silent(self, received: watch::Receiver<()>, socket: Weak<std::net::TcpStream>) {
        if let Some((server, _)) = replacement(received, || self.open_any(1)).await
            && let Some(socket) = socket.upgrade()
        {
            self.servers.switch_to(server);
            // It may have ended already.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

/// Starts `attempt` every [`REPEAT_AFTER`] without ending the earlier attempts, and returns the first outcome.
async fn repeated<F: Future>(attempt: impl Fn() -> F) -> F::Output {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(attempt());
        if let Ok(Some(outcome)) = timeout(REPEAT_AFTER, attempts.next()).await {
            return outcome;
        }
    }
}

/// Returns a connection that `open` has made while another one `received` nothing. Returns `None` once that other one has ended.
async fn replacement<T, F: Future<Output = io::Result<T>>>(
    mut received: watch::Receiver<()>,
    open: impl Fn() -> F,
) -> Option<T> {
    let after_silence = || async {
        sleep(SILENCE).await;
        loop {
            if let Ok(connection) = open().await {
                return connection;
            }
            sleep(HEAD_START).await;
        }
    };
    loop {
        tokio::select! {
            biased;
            read = received.changed() => read.ok()?,
            connection = after_silence() => return Some(connection),
        }
    }
}

/// Connects to the API servers with staggered starts, and returns the first connection that succeeds. If all fail, the error names every
/// server with its own cause.
pub(super) async fn first_to_connect<T, F: Future<Output = io::Result<T>>>(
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
    Ok(ApiStream { tls: TokioIo::new(stream.await?), socket: Arc::new(socket), received: watch::Sender::new(()) })
}

/// A TLS connection to the API server.
pub(super) struct ApiStream {
    tls: TokioIo<TlsStream<TcpStream>>,
    /// A second handle to the socket, through which another task can close it.
    socket: Arc<std::net::TcpStream>,
    /// Signals each read.
    received: watch::Sender<()>,
}

impl hyper::rt::Read for ApiStream {
    fn poll_read(
        self: std::pin::Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let read = std::pin::Pin::new(&mut this.tls).poll_read(cx, buf);
        if read.is_ready() {
            this.received.send_replace(());
        }
        read
    }
}

impl hyper::rt::Write for ApiStream {
    fn poll_write(self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        std::pin::Pin::new(&mut self.get_mut().tls).poll_write(cx, buf)
    }

    fn poll_flush(self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.get_mut().tls).poll_flush(cx)
    }

    fn poll_shutdown(self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.get_mut().tls).poll_shutdown(cx)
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
        assert_eq!((error.unwrap_err().to_string(), seconds), (both.into(), 40));
    }

    /// Simulates an attempt to connect that succeeds after this many seconds.
    async fn connects_in(seconds: u64) -> io::Result<()> {
        sleep(Duration::from_secs(seconds)).await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_attempt_to_connect_continues_beside_later_ones() {
        for (first, later, expected) in [(12, 12, 12), (31, 0, 5)] {
            let began = tokio::time::Instant::now();
            repeated(|| connects_in(if began.elapsed().is_zero() { first } else { later })).await.unwrap();
            assert_eq!(began.elapsed().as_secs(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connection_is_replaced_only_if_a_new_one_succeeds_before_it_responds() {
        // The seconds between reads, the seconds for a new connection, and when the replacement is found.
        for (between_reads, to_connect, expected) in
            [(3, 0, None), (3 + 9, 2 * 9, None), (600, 600, None), (600, 1, Some(9))]
        {
            let (sender, received) = watch::channel(());
            tokio::spawn(async move {
                for _ in 0..5 {
                    sleep(Duration::from_secs(between_reads)).await;
                    sender.send_replace(());
                }
            });
            let began = tokio::time::Instant::now();
            let found = replacement(received, || connects_in(to_connect)).await;
            assert_eq!(found.map(|()| began.elapsed().as_secs()), expected, "{between_reads} {to_connect}");
        }
    }
}
