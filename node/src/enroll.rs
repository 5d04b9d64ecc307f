//! Enrolls a node in a cluster. The node verifies the cluster's CA against the hash in its token, requests certificates in its own name,
//! and renews them before they expire.
//!
//! All requests go through the API, as in a kubelet's TLS bootstrap. This module must not know about pods.
//!
//! Upstream: `pkg/kubelet/certificate`.

mod files;
mod join;
mod renew;
mod request;
pub(crate) mod settings;
mod summary;
mod token_client;
mod trust;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use health::Health;
use node_core::api::Servers;
use node_core::config::{Identity, Pem};
use node_core::error::NameTaken;
use tokio::sync::Notify;

use crate::known_servers;
use files::Files;
use request::{Purpose, Subject};

pub(crate) use cluster_settings::ClusterSettings;
pub use settings::saved_settings;
pub use summary::CertificateSummary;
pub use token_client::TokenClient;
pub use trust::{CertificateError, cluster_ca, key_hash, pem_der, pem_key_hash};

/// The namespace and name of the ConfigMap with the cluster's settings for its agents.
const SETTINGS: (&str, &str) = ("kube-system", "xebec-config");
/// The folder of certificates in the agent's directory.
const PKI: &str = "pki";

/// The settings with which a node joins a cluster.
#[derive(Debug, Clone)]
pub struct EnrollConfig {
    /// The URL of any master, as `https://HOST:PORT`.
    pub server: String,
    /// The source of the join token, which is needed only while the node has no certificates for its name and cluster.
    pub token: Option<TokenSource>,
    /// The Node object's name.
    pub node_name: String,
    /// The node's InternalIP, which goes into its serving certificate.
    pub node_ip: IpAddr,
    /// Further addresses of the Node that go into its serving certificate.
    pub further_ips: Vec<IpAddr>,
    /// The agent's directory, `DATA_DIR/agent`.
    pub agent_dir: PathBuf,
    /// The agent's health checks, through which the node reports what it is waiting for while it joins the cluster.
    pub health: Health,
}

impl EnrollConfig {
    /// Returns the addresses that the serving certificate must be valid for.
    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        [self.node_ip].into_iter().chain(self.further_ips.iter().copied())
    }
}

/// Where the join token comes from.
#[derive(Debug, Clone)]
pub enum TokenSource {
    /// A join token that the operator gave.
    Given(EnrollToken),
    /// A join token that a master issues in exchange for a pre-shared token.
    Exchange(Arc<dyn TokenExchange>),
}

/// Gets a join token from a master.
pub trait TokenExchange: std::fmt::Debug + Send + Sync {
    /// Asks the master at the URL `server` for a join token, without retrying.
    fn exchange<'a>(&'a self, server: &'a str) -> BoxFuture<'a, Result<EnrollToken, EnrollError>>;
}

/// The parts of a join token that an agent uses.
#[derive(Clone)]
pub struct EnrollToken {
    /// SHA-256 of the CA's public key.
    pub ca_hash: [u8; 32],
    /// The bootstrap token, as `ID.SECRET`.
    pub bootstrap: String,
}

impl std::fmt::Debug for EnrollToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EnrollToken(..)")
    }
}

/// Why a node could not join.
#[derive(Debug, thiserror::Error)]
pub enum EnrollError {
    /// The node has neither certificates nor a join token.
    #[error("this node has no certificate of the cluster yet, so it needs a token: --token, from `xebec token create`")]
    NoToken,
    /// The agent's directory holds certificates that were issued to a node with another name.
    #[error(
        "{} belongs to the node {found:?}, not {expected:?}: use that --node-name, or give the new one and a --token",
        directory.display()
    )]
    OtherNode { directory: PathBuf, found: String, expected: String },
    /// The server cannot be reached.
    #[error("{server} does not respond: {message}")]
    Unreachable { server: String, message: String },
    /// The master responds, but cannot use its datastore, as when the cluster has no quorum.
    #[error("the master runs, but cannot serve requests now: {0}")]
    MasterUnavailable(String),
    /// The value of `--server` is not a valid address.
    #[error("--server: {0:?} is not of the form https://HOST:PORT")]
    ServerAddress(String),
    /// The node's certificate request did not reach the cluster, or the cluster cannot handle it now.
    #[error("the cluster cannot accept a certificate request now: {0}")]
    Unavailable(String),
    /// Another machine has the node's name.
    #[error(transparent)]
    NameTaken(#[from] NameTaken),
    /// The client certificate is no longer usable, and there is no token of the cluster to get another.
    #[error(
        "this node's certificate has expired or is not valid yet: set the clock if it is wrong, else give a new token: --token, \
         from `xebec token create`"
    )]
    Expired,
    /// The new certificate is not valid by this machine's clock.
    #[error("the new certificate is not valid by this machine's clock")]
    Clock,
    /// The server does not belong to the cluster that the token is for.
    #[error(
        "{server} is not of the cluster that the token belongs to: its CA has the hash {found}, the token says {expected}; \
         nothing secret was sent"
    )]
    WrongCa { server: String, found: String, expected: String },
    /// The cluster's CA was completely rotated while the node was off, so the node and the cluster no longer trust each other's
    /// certificates.
    #[error(
        "{server} is not of the cluster that this node has joined, or the cluster's CA was changed while this node was off: \
         its CA has the hash {found}; to join again, with its pods as they are, give a new token: --token, from \
         `xebec token create`"
    )]
    CaChanged { server: String, found: String },
    /// The server's `cluster-info` cannot be used.
    #[error("{server} gives no usable cluster information: {reason}")]
    ClusterInfo { server: String, reason: String },
    /// The API server rejected a request that the node made to join the cluster.
    #[error("the cluster refuses this node: {0}")]
    Refused(String),
    /// The cluster does not know the join token, because it is wrong, was deleted or has expired.
    #[error(
        "the cluster does not know this token: it is wrong, was deleted or has expired; make a new one with `xebec token create`"
    )]
    UnknownToken,
    /// The pre-shared token was rejected.
    #[error(transparent)]
    Exchange(Box<dyn std::error::Error + Send + Sync>),
    /// A file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: std::io::Error },
    /// A key or certificate could not be made or read.
    #[error("certificate: {0}")]
    Certificate(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A certificate file of the node holds no valid certificate.
    #[error("certificate: {}: {source}", path.display())]
    CertificateFile {
        /// The path of the invalid certificate file.
        path: PathBuf,
        /// The error from parsing the certificate file.
        source: CertificateError,
    },
}

impl EnrollError {
    /// Returns whether this error is temporary, so that joining the cluster may succeed if it is retried unchanged.
    fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. }
                | Self::MasterUnavailable(_)
                | Self::Unavailable(_)
                | Self::ClusterInfo { .. }
                | Self::File { .. }
        )
    }
}

/// A node with certificates of its cluster.
#[derive(Debug, Clone)]
pub struct Enrolled {
    config: EnrollConfig,
    files: Files,
    ca_changed: Arc<Notify>,
}

/// Uses the node's existing certificates, or waits for a master and requests them with the token. Whether existing certificates are still
/// valid is checked while the agent runs, since neither a master nor the clock can be relied on now. A node that has a new name, or the
/// join token of another cluster, joins again first.
///
/// # Errors
///
/// See [`EnrollError`]. A wrong CA is detected before the token is sent.
#[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
pub fn enroll(config: EnrollConfig) -> BoxFuture<'static, Result<Enrolled, EnrollError>> {
    Box::pin(enroll_node(config))
}

async fn enroll_node(config: EnrollConfig) -> Result<Enrolled, EnrollError> {
    if Servers::parse(std::slice::from_ref(&config.server)).is_err() {
        return Err(EnrollError::ServerAddress(config.server));
    }
    let directory = config.agent_dir.join(PKI);
    let mut enrolled = Enrolled { files: Files::at(&directory), config, ca_changed: Arc::default() };
    let Some(certificate) = enrolled.files.client_certificate()? else {
        enrolled.join_first().await?;
        return Ok(enrolled);
    };
    let (found, expected) = (certificate.node_name(), enrolled.config.node_name.clone());
    if found == expected {
        enrolled.follow_token().await;
    } else if enrolled.config.token.is_some() {
        enrolled.join_first().await?;
    } else {
        return Err(EnrollError::OtherNode { directory, found, expected });
    }
    enrolled.ensure_serving()?;
    Ok(enrolled)
}

/// Returns the name under which the agent with this directory has joined a cluster.
pub fn enrolled_name(agent_dir: &Path) -> Option<String> {
    Some(Files::at(&agent_dir.join(PKI)).client_certificate().ok()??.node_name())
}

/// Returns the URLs of the masters that the agent with this directory has learned.
pub fn known_masters(agent_dir: &Path) -> Vec<String> {
    known_servers::read(&Files::at(&agent_dir.join(PKI)).servers())
}

impl Enrolled {
    /// Ensures that there is a serving certificate, since the agent's port needs one even before the cluster has issued it.
    fn ensure_serving(&self) -> Result<(), EnrollError> {
        if self.files.has_serving() {
            return Ok(());
        }
        let subject = Subject::of(&self.config, Purpose::Serving);
        self.files.write_serving(&request::self_signed(&subject)?)
    }

    /// The Node object's name.
    pub fn node_name(&self) -> &str {
        &self.config.node_name
    }

    /// The node's InternalIP.
    pub fn node_ip(&self) -> IpAddr {
        self.config.node_ip
    }

    /// The cluster's CA.
    pub fn ca(&self) -> Pem {
        Pem::Path(self.files.ca())
    }

    /// Returns the certificate and key with which the node authenticates to the API.
    pub fn client_identity(&self) -> Identity {
        identity(&self.files.client_pair())
    }

    /// Returns the certificate and key that the node presents to its clients.
    pub fn serving_identity(&self) -> Identity {
        identity(&self.files.serving_pair())
    }

    /// Returns the URLs of the known API servers: first the configured server, then the servers that the cluster last advertised.
    pub fn servers(&self) -> Vec<String> {
        let mut servers = vec![self.config.server.clone()];
        let saved = known_servers::read(&self.servers_file());
        servers.extend(saved.into_iter().filter(|saved| *saved != self.config.server));
        servers
    }

    /// Returns the path of the file that stores the API servers which the cluster advertises.
    pub(crate) fn servers_file(&self) -> PathBuf {
        self.files.servers()
    }
}

fn identity((certificate, key): &(PathBuf, PathBuf)) -> Identity {
    Identity { cert: Pem::Path(certificate.clone()), key: Pem::Path(key.clone()) }
}
