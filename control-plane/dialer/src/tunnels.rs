//! The tunnels that nodes keep open to this master, and the streams that the master opens through them.
//!
//! A node may have several tunnels, because it opens the next one before the last has ended, and because it may know this master by more
//! than one address. The newest tunnel is used.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Stream;
use crate::error::TunnelError;

/// How long a request waits for a node that currently has no tunnel. Nodes reconnect to a master that has just started within a second or
/// two.
const TUNNEL_WAIT_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of tunnels per node. Opening one more drops the oldest.
const TUNNELS_PER_NODE: usize = 8;
/// The maximum number of bytes of a node's error text that are passed on.
const REASON_BYTES_LIMIT: usize = 1024;

/// One tunnel connection from a node to this master.
pub(super) struct Tunnel {
    sender: SendRequest<Empty<Bytes>>,
    is_only_route: AtomicBool,
    /// Cancelled when newer tunnels have replaced this tunnel.
    pub replaced: CancellationToken,
}

impl Tunnel {
    /// Returns whether this tunnel is the only route to the node, because a direct connection has failed.
    pub fn is_only_route(&self) -> bool {
        self.is_only_route.load(Ordering::Relaxed)
    }
}

/// The reason why a stream could not be opened through a tunnel.
enum Failure {
    /// The tunnel to the node broke while a stream was being opened through it. Another tunnel to that node may still work.
    Broken(hyper::Error),
    Rejected(TunnelError),
}

/// The open tunnels of each node, the oldest first.
pub(super) struct Tunnels {
    of: Mutex<HashMap<String, Vec<Arc<Tunnel>>>>,
    changes: watch::Sender<()>,
}

impl Default for Tunnels {
    fn default() -> Self {
        Self { of: Mutex::default(), changes: watch::Sender::new(()) }
    }
}

impl Tunnels {
    pub fn newest(&self, node: &str) -> Option<Arc<Tunnel>> {
        self.of.lock().get(node)?.last().cloned()
    }

    pub fn add(&self, node: &str, sender: SendRequest<Empty<Bytes>>) -> Arc<Tunnel> {
        let tunnel =
            Arc::new(Tunnel { sender, is_only_route: AtomicBool::new(false), replaced: CancellationToken::new() });
        let mut of = self.of.lock();
        let tunnels = of.entry(node.to_owned()).or_default();
        if tunnels.len() == TUNNELS_PER_NODE {
            tunnels.remove(0).replaced.cancel();
        }
        tunnels.push(tunnel.clone());
        drop(of);
        self.changes.send_replace(());
        tunnel
    }

    pub fn remove(&self, node: &str, tunnel: &Arc<Tunnel>) {
        let mut of = self.of.lock();
        let Some(tunnels) = of.get_mut(node) else {
            return;
        };
        tunnels.retain(|other| !Arc::ptr_eq(other, tunnel));
        if tunnels.is_empty() {
            of.remove(node);
        }
        drop(of);
        self.changes.send_replace(());
    }

    /// Records that a direct connection to `node` failed. As long as the node's newest tunnel stays open, connections to the node use only
    /// that tunnel.
    pub fn mark_only_route(&self, node: &str) {
        if let Some(tunnel) = self.newest(node) {
            tunnel.is_only_route.store(true, Ordering::Relaxed);
        }
    }

    /// Asks the node to connect to `address`, which must belong to one of its pods or to its agent. Waits briefly for a tunnel if there is
    /// none.
    ///
    /// # Errors
    ///
    /// Fails with the node's error, or if the node has no tunnel.
    pub async fn connect(&self, node: &str, address: SocketAddr) -> Result<Stream, TunnelError> {
        let deadline = Instant::now() + TUNNEL_WAIT_TIMEOUT;
        let mut error = TunnelError::NoTunnel { node: node.into() };
        let mut broken = None;
        while let Some(tunnel) = self.other_than(broken.as_ref(), node, deadline).await {
            match open(tunnel.sender.clone(), address).await {
                Ok(stream) => return Ok(stream),
                Err(Failure::Rejected(rejection)) => return Err(rejection),
                Err(Failure::Broken(source)) => {
                    let node = node.into();
                    error = TunnelError::Broken { node, source };
                    broken = Some(tunnel);
                }
            }
        }
        Err(error)
    }

    /// Waits until the newest tunnel of `node` is a different one than `broken`, and returns that tunnel. Returns `None` if `deadline`
    /// passes first.
    async fn other_than(&self, broken: Option<&Arc<Tunnel>>, node: &str, deadline: Instant) -> Option<Arc<Tunnel>> {
        let mut changes = self.changes.subscribe();
        let appears = async {
            loop {
                let newest = self.newest(node);
                let is_broken = |tunnel: &Arc<Tunnel>| broken.is_some_and(|b| Arc::ptr_eq(b, tunnel));
                if let Some(tunnel) = newest.filter(|tunnel| !is_broken(tunnel)) {
                    return tunnel;
                }
                // The sender is ours: it does not end before this does.
                let _ = changes.changed().await;
            }
        };
        timeout_at(deadline, appears).await.ok()
    }
}

async fn open(mut sender: SendRequest<Empty<Bytes>>, address: SocketAddr) -> Result<Stream, Failure> {
    let mut request = Request::new(Empty::new());
    *request.method_mut() = Method::CONNECT;
    *request.uri_mut() = Uri::try_from(address.to_string()).expect("an address and port are an authority");
    let response = sender.send_request(request).await;
    let response = response.map_err(Failure::Broken)?;
    if response.status().is_success() {
        let stream = hyper::upgrade::on(response).await;
        return match stream {
            Ok(stream) => Ok(Box::new(TokioIo::new(stream))),
            Err(error) => Err(Failure::Broken(error)),
        };
    }
    let status = response.status();
    let text = Limited::new(response.into_body(), REASON_BYTES_LIMIT);
    let text = text.collect().await.map(|text| text.to_bytes());
    let text = text.map(|text| String::from_utf8_lossy(&text).trim().to_owned());
    let text = match text {
        Ok(text) if !text.is_empty() => text,
        _ => format!("the node responded with {status}"),
    };
    Err(Failure::Rejected(match status {
        StatusCode::FORBIDDEN => TunnelError::Forbidden(text),
        _ => TunnelError::Unreachable(text),
    }))
}
