//! Sends queries to one resolver over TLS (RFC 7858). As in CoreDNS, a connection carries one query at a time, and is then kept for the
//! next.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tls_verify::CaVerifier;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::stream;

/// The port of DNS over TLS.
pub(super) const PORT: u16 = 853;
/// The most unused connections that are kept for one resolver. Each further query of a burst needs a handshake.
const MAX_IDLE: usize = 256;
/// How long an unused connection stays usable, as in CoreDNS. A firewall may silently forget an older one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a resolver's certificate is verified against.
#[derive(Debug, Clone, Default)]
pub(super) struct Trust {
    /// The name that the certificate must have. Without one, it must have the resolver's address.
    pub(super) name: Option<ServerName<'static>>,
    /// The CAs in PEM. If this is empty, the system's are used.
    pub(super) bundle: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct TlsClient {
    address: SocketAddr,
    trust: Trust,
    /// It is built for the first connection, so that a process which only parses the configuration does not read the system's CAs.
    config: Mutex<Option<Arc<ClientConfig>>>,
    /// The unused connections with the times of their last use, the latest last.
    idle: Mutex<Vec<(TlsStream<TcpStream>, Instant)>>,
}

impl TlsClient {
    pub(super) fn new(address: SocketAddr, trust: Trust) -> TlsClient {
        TlsClient { address, trust, config: Mutex::default(), idle: Mutex::default() }
    }

    pub(super) async fn ask(&self, query: &[u8]) -> io::Result<Vec<u8>> {
        // The resolver may have closed an unused connection, which is no failure.
        if let Some(connection) = self.take_idle()
            && let Ok(response) = self.ask_on(connection, query).await
        {
            return Ok(response);
        }
        self.ask_on(self.connect().await?, query).await
    }

    fn take_idle(&self) -> Option<TlsStream<TcpStream>> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
        idle.pop().map(|(connection, _)| connection)
    }

    async fn ask_on(&self, mut connection: TlsStream<TcpStream>, query: &[u8]) -> io::Result<Vec<u8>> {
        let response = stream::ask(&mut connection, query).await?;
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE {
            idle.push((connection, Instant::now()));
        }
        Ok(response)
    }

    fn config(&self) -> io::Result<Arc<ClientConfig>> {
        let mut config = self.config.lock();
        if let Some(config) = &*config {
            return Ok(config.clone());
        }
        let verifier = CaVerifier::new(&self.trust.bundle).map_err(io::Error::other)?;
        Ok(config.insert(Arc::new(verifier.client_config())).clone())
    }

    async fn connect(&self) -> io::Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(self.config()?);
        let name = self.trust.name.clone().unwrap_or_else(|| self.address.ip().into());
        let tcp = TcpStream::connect(self.address).await?;
        // Otherwise the first query would wait for the acknowledgement of the handshake's last message.
        tcp.set_nodelay(true)?;
        connector.connect(name, tcp).await
    }
}
