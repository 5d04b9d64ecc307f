//! Accepts connections and speaks HTTP/1.1 over them, within limits: for every port that the agent serves.
//!
//! It must not know what is asked or who asks.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use health::Backoff;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

/// The most connections of a port at a time; further ones wait in the kernel.
const MAX_CONNECTIONS: usize = 2048;
/// The most connections from one address; further ones are closed. A master asks for its users from one.
const MAX_CONNECTIONS_FROM_ONE: usize = 1024;
/// How many connections may wait in the kernel.
const BACKLOG: u32 = 1024;
/// The longest head of a request, in bytes: a URL ends at 64 KiB, and has the command of an exec in it.
const MAX_HEAD_BYTES: usize = 128 << 10;
/// How long a peer may take to send a request's headers.
const HEADER_LIMIT: Duration = Duration::from_secs(30);
/// The first wait for a port that another program has; each further one is twice as long.
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// The longest such wait.
const LAST_RETRY: Duration = Duration::from_secs(30);

/// A port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("listen on {address}: {source}")]
pub struct ListenError {
    address: SocketAddr,
    source: std::io::Error,
}

/// A port on all addresses of both families, for [`bind`]; of IPv4 where the kernel has no IPv6.
pub fn all_addresses(port: u16) -> SocketAddr {
    match TcpSocket::new_v6() {
        Ok(_) => (Ipv6Addr::UNSPECIFIED, port).into(),
        Err(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
    }
}

/// `::` takes IPv4 too, whatever `net.ipv6.bindv6only` says.
async fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return TcpListener::bind(address).await;
    }
    let socket = TcpSocket::new_v6()?;
    nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Ipv6V6Only, &false)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds a TCP listener.
pub async fn bind(address: SocketAddr) -> Result<TcpListener, ListenError> {
    let bound = listen(address).await;
    bound.map_err(|source| ListenError { address, source })
}

/// The same for a port without which the node still works: waits until it is free.
pub async fn bind_with_retry(address: SocketAddr, what: &str) -> TcpListener {
    let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
    loop {
        match listen(address).await {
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

/// Serves plain HTTP until `stop`.
pub async fn serve(listener: TcpListener, router: Router, stop: CancellationToken) {
    let speak = move |stream| speak(stream, router.clone(), |_| {});
    accept(listener, stop, speak).await;
}

/// Hands each connection to a task of its own until `stop`, which ends them all.
pub async fn accept<F>(
    listener: TcpListener,
    stop: CancellationToken,
    serve: impl Fn(TcpStream) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let peers = Peers::default();
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else {
            return;
        };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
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

/// Serves the requests of one connection; `mark` adds what is known of the peer to each.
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

/// Connections by the peer's address.
#[derive(Clone, Default)]
struct Peers(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// One connection of a peer; dropped when it ends.
struct Peer {
    peers: Peers,
    address: IpAddr,
}

impl Peers {
    /// Counts a connection; None if the peer has too many.
    fn enter(&self, address: IpAddr) -> Option<Peer> {
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_default();
        if *count >= MAX_CONNECTIONS_FROM_ONE {
            return None;
        }
        *count += 1;
        Some(Peer {
            peers: self.clone(),
            address,
        })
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
    fn one_peer_cannot_take_all_connections() {
        let peers = Peers::default();
        let address = |last: u8| IpAddr::from([10, 0, 0, last]);
        let all: Vec<_> = (0..MAX_CONNECTIONS_FROM_ONE)
            .map(|_| peers.enter(address(1)).expect("below the limit"))
            .collect();
        assert!(peers.enter(address(1)).is_none());
        assert!(peers.enter(address(2)).is_some());
        drop(all);
        assert!(peers.0.lock().is_empty());
    }
}
