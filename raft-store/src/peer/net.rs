//! The byte streams over which members connect to each other. The transport is a trait, so that the simulator can replace it with a
//! simulated network.

use std::io;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

/// A stream to or from another member.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for T {}

/// The transport over which members connect to each other.
#[async_trait]
pub trait PeerNetwork: Send + Sync {
    /// Connects to a member's peer URL.
    async fn dial(&self, url: &str) -> io::Result<Box<dyn PeerStream>>;

    /// Listens at a URL of `--listen-peer-urls`.
    async fn listen(&self, url: &str) -> io::Result<Box<dyn PeerListener>>;
}

/// A listener that accepts connections from other members.
#[async_trait]
pub trait PeerListener: Send {
    /// Accepts the next connection. A failed handshake is not an error of the listener.
    async fn accept(&mut self) -> io::Result<Box<dyn PeerStream>>;
}
