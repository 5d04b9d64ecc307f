//! dialer: connections from the API server to pods, node agents and the endpoints of Services.
//!
//! A master that runs a node is in the pod network and connects directly. Any other master goes through the tunnel that the node's agent
//! keeps open to it, if there is one. Callers do not see which route was taken.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/egressselector`.

mod address;
mod client;
mod dial;
mod error;
mod isolation;
mod proxy;
mod service;
mod skip_verify;
mod trust;
mod tunnel;
mod tunnels;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_client::ObjectReader;
use bytes::Bytes;
use http_body_util::Empty;
use hyper::client::conn::http2::SendRequest;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::timeout;

use error::{DialFailure, TunnelError};
use tunnels::Tunnels;

pub use address::AllowedAddress;
pub use client::{Connector, Location, MAX_HEADERS, cause};
pub use error::DialError;
pub use isolation::Isolation;
pub use proxy::ProxySettings;
pub use service::is_address_of;
pub use skip_verify::skip_verify_config;
pub use tls_verify::CaBundleError;
pub use trust::{Trust, client_tls};
pub use tunnel::serve_tunnel;

/// How long connecting may take, over any route.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the dialer waits for a direct connection to a node or pod before it also tries the tunnel that the node's agent keeps open.
const HEAD_START: Duration = Duration::from_millis(300);

/// The destination of a connection.
#[derive(Clone, Debug)]
pub struct Target {
    /// The name of the Node on which the target runs. If it is empty, the target can only be dialed directly.
    pub node: String,
    pub host: AllowedAddress,
    pub port: u16,
}

impl Target {
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.host.ip(), self.port)
    }
}

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// An open connection.
pub type Stream = Box<dyn Duplex>;

/// Opens the API server's connections to pods, node agents and Service endpoints, either directly or through the tunnel that a node's agent
/// keeps open.
pub struct Dialer {
    reader: Arc<dyn ObjectReader>,
    tunnels: Tunnels,
    only_tunnels: AtomicBool,
    allows_loopback_services: AtomicBool,
    isolation: OnceLock<Isolation>,
    /// Whether this master's machine is connected to the pod network, which is the case once a node agent on the machine has set that
    /// network up.
    in_pod_network: AtomicBool,
}

impl Dialer {
    pub fn new(reader: Arc<dyn ObjectReader>) -> Self {
        Self {
            reader,
            tunnels: Tunnels::default(),
            only_tunnels: AtomicBool::new(false),
            allows_loopback_services: AtomicBool::new(false),
            isolation: OnceLock::new(),
            in_pod_network: AtomicBool::new(false),
        }
    }

    /// Allows pods to be dialed directly from now on, because this machine has joined the pod network.
    pub fn join_pod_network(&self) {
        self.in_pod_network.store(true, Ordering::Relaxed);
    }

    /// Makes the dialer reach nodes and their pods only through tunnels from now on.
    pub fn use_only_tunnels(&self) {
        self.only_tunnels.store(true, Ordering::Relaxed);
    }

    /// Allows ExternalName Services to resolve to loopback from now on. A test suite under envtest registers its aggregated API server that
    /// way.
    pub fn allow_loopback_services(&self) {
        self.allows_loopback_services.store(true, Ordering::Relaxed);
    }

    /// Returns the predicate that decides to which addresses an ExternalName Service may resolve.
    fn external_name_filter(&self) -> fn(IpAddr) -> bool {
        if self.allows_loopback_services.load(Ordering::Relaxed) {
            return |address| address.is_loopback() || AllowedAddress::is_for_proxy(address);
        }
        AllowedAddress::is_for_proxy
    }

    /// Adds a tunnel that is never removed, for tests.
    #[doc(hidden)]
    pub fn add_tunnel(&self, node: &str, sender: SendRequest<Empty<Bytes>>) {
        self.tunnels.add(node, sender);
    }

    /// Opens a connection to `target`.
    ///
    /// # Errors
    ///
    /// Fails if the connection is refused, or if no route succeeds within ten seconds.
    pub async fn connect(&self, target: &Target) -> Result<Stream, DialError> {
        let address = target.address();
        let dialed = timeout(CONNECT_TIMEOUT, self.dial(target)).await;
        dialed.unwrap_or(Err(DialFailure::Timeout)).map_err(|reason| DialError { address, reason })
    }

    /// Connects to `target`. The connection is made directly, through the tunnel of the target's node, or by trying both routes and using
    /// the one that connects first.
    async fn dial(&self, target: &Target) -> Result<Stream, DialFailure> {
        self.admit_node(&target.node)?;
        let address = target.address();
        if target.node.is_empty() {
            return dial::direct(address).await.map_err(DialFailure::Direct);
        }
        if self.only_tunnels.load(Ordering::Relaxed) {
            return self.tunnels.connect(&target.node, address).await.map_err(DialFailure::Tunnel);
        }
        let is_inside = self.in_pod_network.load(Ordering::Relaxed);
        let newest = self.tunnels.newest(&target.node);
        if newest.is_some_and(|tunnel| !is_inside || tunnel.is_only_route()) {
            return match self.tunnels.connect(&target.node, address).await {
                // A port of the node itself, for example.
                Err(forbidden @ TunnelError::Forbidden(_)) => dial::direct(address).await.map_err(|error| {
                    let both = [DialFailure::Direct(error), DialFailure::Tunnel(forbidden)];
                    DialFailure::All(both.into())
                }),
                other => other.map_err(DialFailure::Tunnel),
            };
        }
        let (failures, failed) = (Mutex::new(Vec::new()), Notify::new());
        let record = |failure| failures.lock().push(failure);
        let direct = async {
            match dial::direct(address).await {
                Ok(stream) => Some(Ok(stream)),
                // The host was reached, so the tunnel would do no better.
                Err(error) if is_inside && error.kind() == ErrorKind::ConnectionRefused => {
                    Some(Err(DialFailure::Direct(error)))
                }
                Err(error) => {
                    record(DialFailure::Direct(error));
                    failed.notify_one();
                    None
                }
            }
        };
        let tunnelled = async {
            let head_start = if is_inside { HEAD_START } else { Duration::ZERO };
            let _ = timeout(head_start, failed.notified()).await;
            let connected = self.tunnels.connect(&target.node, address).await;
            connected.map_err(|error| record(DialFailure::Tunnel(error)))
        };
        tokio::select! {
            Some(outcome) = direct => outcome,
            Ok(stream) = tunnelled => {
                self.tunnels.mark_only_route(&target.node);
                Ok(stream)
            }
            else => Err(DialFailure::All(std::mem::take(&mut *failures.lock()))),
        }
    }
}

#[cfg(test)]
mod tests;
