//! Sends and receives fencing notices on the store's peer port. Such a notice tells a master that a restore or reset has excluded it from
//! the cluster. Notices use the same mutual TLS as the peer protocol, and are distinguished from it by their first bytes.
//!
//! A notice is `MAGIC | length (u16) | signed notice`, and its response is one byte. No frame of the peer protocol begins like a notice,
//! because the magic bytes, read as a frame length, would exceed the maximum size of a frame.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use raft_store::{PeerListener, PeerNetwork, PeerStream, Tcp};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::Fenced;

const MAGIC: [u8; 4] = *b"RSET";
/// How long a new connection may take to send the first bytes, which identify its protocol.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of connections to the store's peer port that have been accepted, but whose protocol has not been identified yet.
const MAX_UNSORTED: usize = 64;

type Stream = Box<dyn PeerStream>;

/// The transport between a master's store member and its peers. Its port also receives fencing notices, which tell a master to stop because
/// a restore or reset has left it out of the cluster.
#[derive(Clone)]
pub struct PeerPort {
    pub tcp: Tcp,
    /// The path of `DATA_DIR/server`.
    pub server: PathBuf,
    pub fenced: Fenced,
}

#[async_trait]
impl PeerNetwork for PeerPort {
    async fn dial(&self, url: &str) -> io::Result<Stream> {
        self.tcp.dial(url).await
    }

    async fn listen(&self, url: &str) -> io::Result<Box<dyn PeerListener>> {
        Ok(Box::new(Listener { inner: self.tcp.listen(url).await?, port: self.clone(), unsorted: JoinSet::new() }))
    }
}

struct Listener {
    inner: Box<dyn PeerListener>,
    port: PeerPort,
    unsorted: JoinSet<Option<Stream>>,
}

#[async_trait]
impl PeerListener for Listener {
    async fn accept(&mut self) -> io::Result<Stream> {
        loop {
            let sorted = if self.unsorted.len() >= MAX_UNSORTED {
                net_util::accept::wait_for_slot("the peer port", self.unsorted.join_next()).await
            } else {
                tokio::select! {
                    stream = self.inner.accept() => {
                        let sorted = timeout(FIRST_BYTES_TIMEOUT, self.port.clone().sort(stream?));
                        self.unsorted.spawn(async { sorted.await.ok()?.ok()? });
                        continue;
                    }
                    Some(sorted) = self.unsorted.join_next() => Some(sorted),
                }
            };
            if let Some(Ok(Some(stream))) = sorted {
                return Ok(stream);
            }
        }
    }
}

impl PeerPort {
    /// Inspects a new connection to the store's peer port. If it carries a fencing notice, which says that a restore or reset has replaced
    /// the cluster, this handles it and returns `None`. Any other connection is returned with none of its bytes consumed.
    async fn sort(self, stream: Stream) -> io::Result<Option<Stream>> {
        // Larger reads pass the buffer by.
        let mut stream = BufReader::with_capacity(MAGIC.len(), stream);
        if stream.fill_buf().await? != MAGIC {
            return Ok(Some(Box::new(stream)));
        }
        stream.consume(MAGIC.len());
        let mut signed = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut signed).await?;
        let response = spawn_blocking(move || self.fenced.receive(&self.server, &signed));
        stream.write_u8(response.await? as u8).await?;
        stream.shutdown().await.map(|()| None)
    }
}

/// Sends a signed fencing notice to a peer URL, and returns the response byte.
pub async fn show(tcp: &Tcp, url: &str, signed: &[u8]) -> io::Result<u8> {
    let length = u16::try_from(signed.len()).map_err(io::Error::other)?;
    let mut stream = tcp.dial(url).await?;
    let request = [&MAGIC[..], &length.to_be_bytes(), signed].concat();
    stream.write_all(&request).await?;
    stream.flush().await?;
    stream.read_u8().await
}
