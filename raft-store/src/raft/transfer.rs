//! Transfers a snapshot of the whole state to a member that lags too far behind. It is sent in chunks over a separate connection, and
//! resumes where it was interrupted.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::messages::SnapshotResponse;
use super::snapshot::StateSnapshot;
use super::state_machine::StateMachine;
use super::types::{TypeConfig, Vote};
use super::verifier::{Unverified, Verifier};
use crate::peer::{Kind, Link, PeerError, Reply};
use crate::snapshot::{Receiver, SnapshotError, Source};
use crate::{Error, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The timeout for a member to accept one chunk of a snapshot.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(1800);

/// The message that ends a snapshot transfer.
#[derive(Serialize, Deserialize)]
pub struct End {
    pub id: u64,
    pub vote: Vote,
}

/// Sends a snapshot, and waits until the member has installed it.
pub async fn send(
    link: &Arc<Link>,
    verifier: &Verifier,
    vote: Vote,
    source: &Arc<Source>,
) -> Result<SnapshotResponse, PeerError> {
    let connection = link.separate_connection().await?;
    match verifier.verify(link.id, &connection, vote).await {
        Ok(()) => {}
        Err(Unverified::Peer(error)) => return Err(error),
        Err(Unverified::HigherVote(vote)) => return Ok(SnapshotResponse { vote }),
    }
    let measured = source.clone();
    let size = crate::threads::spawn_blocking(move || measured.size()).await;
    let size = size.map_err(|_| PeerError::Failed(Error::Stopped))?;
    let size = size.map_err(|error| PeerError::Failed(Error::Storage(error.to_string())))?;
    let begin = [source.id, size].map(u64::to_le_bytes).concat().into();
    let begun = timed(CHUNK_TIMEOUT, connection.start(Kind::SnapshotBegin, begin)?).await?;
    let mut offset: u64 = serde_json::from_slice(&begun).map_err(|_| PeerError::Broken)?;
    tracing::info!(
        member = format_args!("{:x}", link.id),
        index = source.header.index,
        offset,
        "sending a snapshot to a peer"
    );
    let mut blocks = source.stream(offset);
    let mut under_way = FuturesOrdered::new();
    while let Some(block) = blocks.recv().await {
        let block = block.map_err(|error| PeerError::Failed(Error::Storage(error.to_string())))?;
        let mut chunk = BytesMut::with_capacity(16 + block.len());
        chunk.put_u64_le(source.id);
        chunk.put_u64_le(offset);
        chunk.extend_from_slice(&block);
        offset += block.len() as u64;
        under_way.push_back(connection.start(Kind::SnapshotChunk, chunk.freeze())?);
        if under_way.len() >= limits::SNAPSHOT_BLOCKS_AHEAD
            && let Some(response) = timed(CHUNK_TIMEOUT, async { Ok(under_way.next().await) }).await?
        {
            response?;
        }
    }
    while let Some(response) = under_way.next().await {
        response?;
    }
    let end = End { id: source.id, vote };
    let end = serde_json::to_vec(&end).expect("it is JSON").into();
    let response = timed(INSTALL_TIMEOUT, connection.start(Kind::SnapshotEnd, end)?).await?;
    serde_json::from_slice(&response).map_err(|_| PeerError::Broken)
}

async fn timed<T>(limit: Duration, work: impl Future<Output = Result<T, PeerError>>) -> Result<T, PeerError> {
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result,
        Err(_) => Err(PeerError::Timeout),
    }
}

/// The snapshot that this member is receiving, if any.
pub struct Incoming {
    folder: PathBuf,
    cluster: u64,
    transfer: Mutex<Option<(u64, Receiver)>>,
}

impl Incoming {
    pub fn new(folder: PathBuf, cluster: u64) -> Self {
        Self { folder, cluster, transfer: Mutex::default() }
    }

    /// Begins or resumes receiving a snapshot, and returns the offset at which the sender must continue.
    pub async fn begin(&self, body: Bytes) -> Reply {
        let mut transfer = self.transfer.lock().await;
        let id = take_u64(&body, 0)?;
        if transfer.as_ref().is_none_or(|(current, _)| *current != id) {
            *transfer = None;
            let folder = self.folder.clone();
            let receiver = blocking(move || Receiver::begin(&folder, id)).await?;
            *transfer = Some((id, receiver));
        }
        let offset = transfer.as_ref().map_or(0, |(_, receiver)| receiver.offset());
        Ok(serde_json::to_vec(&offset).expect("it is JSON").into())
    }

    /// Returns the number of bytes received so far of the incoming snapshot.
    pub async fn received_bytes(&self) -> u64 {
        let transfer = self.transfer.lock().await;
        transfer.as_ref().map_or(0, |(_, receiver)| receiver.offset())
    }

    /// Receives one chunk of a snapshot.
    pub async fn chunk(&self, body: Bytes) -> Reply {
        let mut transfer = self.transfer.lock().await;
        let (id, offset) = (take_u64(&body, 0)?, take_u64(&body, 8)?);
        let Some((current, mut receiver)) = transfer.take_if(|(current, _)| *current == id) else {
            return Err(Error::Storage("no such snapshot is being received".to_owned()));
        };
        let chunk = body.slice(16..);
        let (receiver, written) = blocking(move || {
            let written = receiver.write(offset, &chunk);
            Ok((receiver, written))
        })
        .await?;
        *transfer = Some((current, receiver));
        written.map_err(storage)?;
        Ok(Bytes::new())
    }

    /// Verifies the received snapshot, and installs it as this member's state.
    pub async fn end(&self, raft: &Raft, body: Bytes) -> Reply {
        let end: End =
            serde_json::from_slice(&body).map_err(|error| Error::Storage(format!("malformed call: {error}")))?;
        let mut transfer = self.transfer.lock().await;
        let Some((_, receiver)) = transfer.take_if(|(current, _)| *current == end.id) else {
            return Err(Error::Storage("no such snapshot is being received".to_owned()));
        };
        let cluster = self.cluster;
        let received = blocking(move || receiver.finish(cluster)).await?;
        let snapshot = StateSnapshot::received(received);
        let response = raft.install_full_snapshot(end.vote, snapshot).await;
        let response = SnapshotResponse { vote: response.map_err(|_| Error::Stopped)?.vote };
        Ok(serde_json::to_vec(&response).expect("it is JSON").into())
    }
}

/// Returns the snapshot size that a `SnapshotBegin` call announces. A leader of version 0.4 announces none.
pub fn announced_bytes(body: &[u8]) -> u64 {
    take_u64(body, 8).unwrap_or(0)
}

fn take_u64(body: &[u8], at: usize) -> Result<u64, Error> {
    let bytes = body.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
    let bytes = bytes.ok_or_else(|| Error::Storage("malformed call".to_owned()))?;
    Ok(u64::from_le_bytes(bytes))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, Error> {
    let done = crate::threads::spawn_blocking(work).await;
    done.map_err(|_| Error::Stopped)?.map_err(storage)
}

fn storage(error: SnapshotError) -> Error {
    Error::Storage(error.to_string())
}
