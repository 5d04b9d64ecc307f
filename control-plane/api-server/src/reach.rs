//! Ways from this server to what runs on nodes: pods, agents, and what stands behind a Service.
//!
//! A master that runs a node is in the network of pods and connects by itself. Any other goes through the connection that the
//! node's agent keeps to it, if there is one. Who asks need not know which way it was.

mod client;
mod dial;
mod proxy;
mod service;
mod trust;
mod tunnel;
mod tunnels;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::forward::Allowed;
use crate::plugin::ObjectReader;

use tunnels::{Refusal, Tunnels};

pub(crate) use client::{Connector, Location, cause};
pub(crate) use proxy::ProxySettings;
pub(crate) use service::is_address_of;
pub(crate) use trust::{Trust, client_tls};
pub(crate) use tunnel::{PATH as TUNNEL_PATH, accept};

/// How long connecting may take, whichever way.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection over the own network may take before the tunnel is tried as well.
const HEAD_START: Duration = Duration::from_millis(300);

/// What is to be reached.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// The node that it runs on, as the API knows it. Empty where it runs on none: only the own network can lead there.
    pub node: String,
    pub host: Allowed,
    pub port: u16,
}

impl Target {
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.host.ip(), self.port)
    }
}

/// Why something was not reached, in the words of upstream's connections.
#[derive(Debug, thiserror::Error)]
#[error("dial tcp {address}: {reason}")]
pub(crate) struct Unreachable {
    address: SocketAddr,
    reason: String,
}

/// A connection's two directions.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// An open connection.
pub(crate) type Stream = Box<dyn Duplex>;

/// The ways that there are now.
pub(crate) struct Reach {
    reader: Arc<dyn ObjectReader>,
    tunnels: Tunnels,
    /// Whether a node's agent has connected this machine with the network of pods.
    in_pod_network: AtomicBool,
}

impl Reach {
    pub fn new(reader: Arc<dyn ObjectReader>) -> Self {
        Self {
            reader,
            tunnels: Tunnels::default(),
            in_pod_network: AtomicBool::new(false),
        }
    }

    /// From now on the own network leads to pods.
    pub fn join_pod_network(&self) {
        self.in_pod_network.store(true, Ordering::Relaxed);
    }

    /// Opens a connection.
    ///
    /// # Errors
    /// When nothing answers there, or no way leads there within ten seconds.
    pub async fn connect(&self, target: &Target) -> Result<Stream, Unreachable> {
        let address = target.address();
        let found = timeout(CONNECT_TIMEOUT, self.by_any_way(target)).await;
        found
            .unwrap_or_else(|_| Err(dial::TIMED_OUT.to_owned()))
            .map_err(|reason| Unreachable { address, reason })
    }

    async fn by_any_way(&self, target: &Target) -> Result<Stream, String> {
        let address = target.address();
        let told = |error| dial::words(&error);
        if target.node.is_empty() {
            return dial::direct(address).await.map_err(told);
        }
        let is_inside = self.in_pod_network.load(Ordering::Relaxed);
        let known = self.tunnels.newest(&target.node);
        if known.is_some_and(|tunnel| !is_inside || tunnel.is_only_way()) {
            return match self.tunnels.connect(&target.node, address).await {
                // A port of the node itself, say.
                Err(Refusal::NotItsOwn(why)) => {
                    let own = dial::direct(address).await;
                    own.map_err(|error| format!("{}; {why}", told(error)))
                }
                Err(Refusal::Unreachable(reason)) => Err(reason),
                Ok(stream) => Ok(stream),
            };
        }
        let (reasons, failed) = (Mutex::new(Vec::new()), Notify::new());
        let note = |reason| reasons.lock().push(reason);
        let own = async {
            match dial::direct(address).await {
                Ok(stream) => Some(Ok(stream)),
                // Somebody is there, and says no.
                Err(error) if is_inside && dial::is_answer(&error) => {
                    Some(Err(dial::words(&error)))
                }
                Err(error) => {
                    note(dial::words(&error));
                    failed.notify_one();
                    None
                }
            }
        };
        let tunnelled = async {
            let head_start = if is_inside {
                HEAD_START
            } else {
                Duration::ZERO
            };
            let _ = timeout(head_start, failed.notified()).await;
            let connected = self.tunnels.connect(&target.node, address).await;
            connected.map_err(|refusal| match refusal {
                Refusal::NotItsOwn(reason) | Refusal::Unreachable(reason) => note(reason),
            })
        };
        tokio::select! {
            Some(outcome) = own => outcome,
            Ok(stream) = tunnelled => {
                self.tunnels.note_only_way(&target.node);
                Ok(stream)
            }
            else => Err(reasons.lock().join("; ")),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
