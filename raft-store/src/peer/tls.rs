//! Connections between members over TCP, with or without TLS. Certificates are reloaded for every connection, so that they can be renewed
//! without a restart.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use file_util::text_file;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ServerConfig};
use tls_verify::{CaVerifier, RequireClientCert, TrustedCas};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::net::{PeerListener, PeerNetwork, PeerStream};
use crate::limits;

/// The TLS settings for connections between members. They correspond to etcd's `--peer-…` flags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerTls {
    /// This member's certificate, which it presents both as a server and as a client.
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// CA of the members' certificates.
    pub trusted_ca_file: Option<PathBuf>,
    /// Whether to reject members that have no certificate signed by the trusted CA.
    pub client_cert_auth: bool,
}

/// The real peer network: TCP, with or without TLS.
#[derive(Clone, Debug, Default)]
pub struct Tcp {
    tls: PeerTls,
    dual_stack: Vec<SocketAddr>,
}

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

impl Tcp {
    pub fn new(tls: PeerTls) -> Self {
        Self { tls, dual_stack: Vec::new() }
    }

    /// Makes the listeners at these wildcard addresses serve both IP families.
    #[must_use]
    pub fn with_dual_stack(self, wildcards: Vec<SocketAddr>) -> Self {
        Self { dual_stack: wildcards, ..self }
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

/// Parses a peer URL into whether it uses TLS, and its `host:port`.
fn parse(url: &str) -> io::Result<(bool, &str)> {
    let address = url.trim_end_matches('/');
    if let Some(address) = address.strip_prefix("http://") {
        Ok((false, address))
    } else if let Some(address) = address.strip_prefix("https://") {
        Ok((true, address))
    } else {
        Err(invalid(format!("the peer URL {url} is not of the form http://HOST:PORT or https://HOST:PORT")))
    }
}

fn pem<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T, pem::Error>) -> io::Result<T> {
    let text = text_file::read(path).map_err(pem::Error::Io);
    let parsed = text.and_then(|text| parse(text.as_bytes()));
    parsed.map_err(|error| invalid(format!("cannot read {}: {error}", path.display())))
}

impl PeerTls {
    fn identity(&self) -> io::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
        let (Some(certificate), Some(key)) = (&self.cert_file, &self.key_file) else {
            return Err(invalid("https between members needs --peer-cert-file and --peer-key-file"));
        };
        let chain = pem(certificate, |text| CertificateDer::pem_slice_iter(text).collect())?;
        let key = pem(key, PrivateKeyDer::from_pem_slice)?;
        Ok((chain, key))
    }

    /// Reads the members' CAs. They are trusted outside their validity too, so that an expired CA does not stop the cluster.
    fn cas(&self) -> io::Result<Option<Vec<CertificateDer<'static>>>> {
        let Some(file) = &self.trusted_ca_file else {
            return Ok(None);
        };
        let cas: Vec<_> = pem(file, |text| CertificateDer::pem_slice_iter(text).collect())?;
        if TrustedCas::new(cas.iter().cloned()).is_empty() {
            let file = file.display();
            return Err(invalid(format!("{file} contains no valid certificate")));
        }
        Ok(Some(cas))
    }

    fn server(&self) -> io::Result<ServerConfig> {
        let (chain, key) = self.identity()?;
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().map_err(invalid)?;
        let builder = match (self.client_cert_auth, self.cas()?) {
            (true, Some(cas)) => {
                let verifier = RequireClientCert::new(TrustedCas::new(cas).at_any_time());
                builder.with_client_cert_verifier(Arc::new(verifier))
            }
            (true, None) => {
                return Err(invalid("--peer-client-cert-auth needs --peer-trusted-ca-file"));
            }
            (false, _) => builder.with_no_client_auth(),
        };
        builder.with_single_cert(chain, key).map_err(invalid)
    }

    fn client(&self) -> io::Result<ClientConfig> {
        let cas = self.cas()?.ok_or_else(|| invalid("https between members needs --peer-trusted-ca-file"))?;
        let verifier = CaVerifier::of_cluster(&cas).map_err(invalid)?;
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(invalid)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        if self.cert_file.is_none() {
            return Ok(builder.with_no_client_auth());
        }
        let (chain, key) = self.identity()?;
        builder.with_client_auth_cert(chain, key).map_err(invalid)
    }
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(tls_verify::provider())
}

#[async_trait]
impl PeerNetwork for Tcp {
    async fn dial(&self, url: &str) -> io::Result<Box<dyn PeerStream>> {
        let (tls, address) = parse(url)?;
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let no_port = |_| io::Error::new(io::ErrorKind::InvalidInput, "the URL has no valid port");
        let port: u16 = port.parse().map_err(no_port)?;
        let stream = net_util::connect::tcp(host, port).await?;
        stream.set_nodelay(true)?;
        if !tls {
            return Ok(Box::new(stream));
        }
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned()).map_err(invalid)?;
        let connector = TlsConnector::from(Arc::new(self.tls.client()?));
        Ok(Box::new(connector.connect(name, stream).await?))
    }

    async fn listen(&self, url: &str) -> io::Result<Box<dyn PeerListener>> {
        let (tls, address) = parse(url)?;
        if tls {
            // What is wrong with the files is said at the start.
            self.tls.server()?;
        }
        let listener = match address.parse::<SocketAddr>() {
            Ok(wildcard) if self.dual_stack.contains(&wildcard) => net_util::listen::dual_stack(wildcard).await?,
            _ => TcpListener::bind(address).await?,
        };
        let (done, accepted) = mpsc::channel(limits::PEER_HANDSHAKES);
        Ok(Box::new(Accepting { listener, tls: tls.then(|| self.tls.clone()), done, accepted }))
    }
}

struct Accepting {
    listener: TcpListener,
    tls: Option<PeerTls>,
    done: mpsc::Sender<Box<dyn PeerStream>>,
    accepted: mpsc::Receiver<Box<dyn PeerStream>>,
}

#[async_trait]
impl PeerListener for Accepting {
    async fn accept(&mut self) -> io::Result<Box<dyn PeerStream>> {
        loop {
            tokio::select! {
                stream = net_util::accept::tcp_with_user_timeout(&self.listener, limits::PEER_SILENCE) => {
                    let (stream, _) = stream?;
                    let Some(tls) = self.tls.clone() else {
                        return Ok(Box::new(stream));
                    };
                    // A handshake must not hold up the next connection.
                    let done = self.done.clone();
                    tokio::spawn(async move {
                        match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(&tls, stream)).await {
                            Ok(Ok(stream)) => drop(done.send(stream).await),
                            Ok(Err(error)) => tracing::warn!(%error, "a peer's TLS handshake failed"),
                            Err(_) => tracing::warn!("a peer's TLS handshake timed out"),
                        }
                    });
                }
                Some(stream) = self.accepted.recv() => return Ok(stream),
            }
        }
    }
}

async fn handshake(tls: &PeerTls, stream: TcpStream) -> io::Result<Box<dyn PeerStream>> {
    let acceptor = TlsAcceptor::from(Arc::new(tls.server()?));
    Ok(Box::new(acceptor.accept(stream).await?))
}
