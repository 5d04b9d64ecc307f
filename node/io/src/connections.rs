//! Accepts connections and serves HTTP/1.1 on them, with limits, for every port of the agent.
//!
//! This module must not know the content of requests or who sends them.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use health::Backoff;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use net_util::listen;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

pub use net_util::listen::all_addresses;

/// The maximum number of concurrent connections per port; further connections wait in the kernel's backlog.
const MAX_CONNECTIONS: usize = 2048;
/// The maximum number of connections from one address; further connections are closed. A master sends the requests of all its users from
/// one address.
const MAX_CONNECTIONS_FROM_ONE: usize = 1024;
/// The maximum size of a request's head, in bytes. A URL may be up to 64 KiB long, and contains the command of an exec.
const MAX_HEAD_BYTES: usize = 128 << 10;
/// How long a peer may take to send a request's headers.
const HEADER_LIMIT: Duration = Duration::from_secs(30);
/// The initial backoff for binding a port that another program uses; it doubles with each retry.
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// The maximum backoff for binding a port that another program uses.
const LAST_RETRY: Duration = Duration::from_secs(30);

/// A port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("listen on {address}: {source}")]
pub struct ListenError {
    address: SocketAddr,
    source: std::io::Error,
}

/// Binds a TCP listener. On `::` it also accepts IPv4.
pub async fn bind(address: SocketAddr) -> Result<TcpListener, ListenError> {
    let bound = listen::tcp(address).await;
    bound.map_err(|source| ListenError { address, source })
}

/// Binds a TCP listener, retrying until the port is free. Use it for ports without which the node still works.
pub async fn bind_with_retry(address: SocketAddr, what: &str) -> TcpListener {
    let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
    loop {
        match listen::tcp(address).await {
            Ok(listener) => return listener,
            Err(error) if backoff.is_reset() => {
                tracing::warn!(%address, %error, "failed to listen for {what}; retrying");
            }
            Err(error) => {
                tracing::debug!(%address, %error, "failed to listen for {what}; retrying")
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Serves plain HTTP on `listener` until `stop` is cancelled.
pub async fn serve(listener: TcpListener, router: Router, stop: CancellationToken) {
    let speak = move |stream| speak(stream, router.clone(), |_| {});
    accept(listener, stop, speak).await;
}

/// Accepts connections and runs `serve` for each in a task of its own. Cancelling `stop` ends the loop and all these tasks.
pub async fn accept<F>(listener: TcpListener, stop: CancellationToken, serve: impl Fn(TcpStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let peers = Peers::default();
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let name = net_util::accept::name_of(&listener);
    loop {
        let Ok(permit) = net_util::accept::wait_for_slot(&name, permits.clone().acquire_owned()).await else {
            return;
        };
        let accepted = tokio::select! {
            accepted = net_util::accept::tcp(&listener) => accepted,
            () = stop.cancelled() => return,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Out of descriptors, mostly: what is open must end first.
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Some(peer) = peers.enter(address.ip().to_canonical()) else {
            tracing::info!(%address, "closed a connection: too many from this address");
            continue;
        };
        let (served, stop) = (serve(stream), stop.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = served => {}
                () = stop.cancelled() => {}
            }
            drop((permit, peer));
        });
    }
}

/// Serves the HTTP requests of one connection. `mark` adds information about the peer to each request.
pub async fn speak<S, M>(stream: S, router: Router, mark: M)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    M: Fn(&mut http::Extensions) + Clone + Send + 'static,
{
    let service = router.map_request(move |mut request: http::Request<hyper::body::Incoming>| {
        mark(request.extensions_mut());
        request.map(axum::body::Body::new)
    });
    let served = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_LIMIT)
        .max_buf_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(service))
        .with_upgrades()
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "HTTP connection failed");
    }
}

/// The number of open connections by peer address.
#[derive(Clone, Default)]
struct Peers(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// A guard that counts one open connection of a peer until it is dropped.
struct Peer {
    peers: Peers,
    address: IpAddr,
}

impl Peers {
    /// Counts a new connection from `address`, and returns a guard for it. Returns `None` if that address already has too many connections.
    fn enter(&self, address: IpAddr) -> Option<Peer> {
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_default();
        if *count >= MAX_CONNECTIONS_FROM_ONE {
            return None;
        }
        *count += 1;
        Some(Peer { peers: self.clone(), address })
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let mut counts = self.peers.0.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_listener_limits_the_connections_from_one_ip_address() {
        let peers = Peers::default();
        let address = |last: u8| IpAddr::from([10, 0, 0, last]);
        let all: Vec<_> =
            (0..MAX_CONNECTIONS_FROM_ONE).map(|_| peers.enter(address(1)).expect("below the limit")).collect();
        assert!(peers.enter(address(1)).is_none());
        assert!(peers.enter(address(2)).is_some());
        drop(all);
        assert!(peers.0.lock().is_empty());
    }
}
