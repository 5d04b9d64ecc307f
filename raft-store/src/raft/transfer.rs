//! Transfers a snapshot of the whole state to a member that lags too far behind. It is sent in chunks over a separate connection, and
//! resumes where it was interrupted. Offsets count the snapshot's bytes before compression.
//!
//! Chunks are compressed only if both members can do that. A leader shows it by announcing the size of the state on disk, which version 0.5
//! ignores, and the receiver by the form of its response.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::messages::SnapshotResponse;
use super::query::json;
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

/// The response to the beginning of a snapshot: the offset at which the sender must continue, and how it must encode the chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Begun {
    Plain(u64),
    Lz4 { lz4_from: u64 },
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
    let begin = [source.id, size, source.copy_bytes()].map(u64::to_le_bytes).concat().into();
    let begun = timed(CHUNK_TIMEOUT, connection.start(Kind::SnapshotBegin, begin)?).await?;
    let begun: Begun = serde_json::from_slice(&begun).map_err(|_| PeerError::Broken)?;
    let (Begun::Plain(mut offset) | Begun::Lz4 { lz4_from: mut offset }) = begun;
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
        let chunk = encode_chunk(source.id, offset, &block, begun);
        offset += block.len() as u64;
        under_way.push_back(connection.start(Kind::SnapshotChunk, chunk)?);
        if under_way.len() >= limits::SNAPSHOT_BLOCKS_AHEAD
            && let Some(response) = timed(CHUNK_TIMEOUT, async { Ok(under_way.next().await) }).await?
        {
            response?;
            *source.progressed.lock() = std::time::Instant::now();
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

fn encode_chunk(id: u64, offset: u64, block: &[u8], begun: Begun) -> Bytes {
    let mut chunk = [id, offset].map(u64::to_le_bytes).concat();
    match begun {
        Begun::Plain(_) => chunk.extend_from_slice(block),
        Begun::Lz4 { .. } => chunk.extend(lz4_flex::block::compress_prepend_size(block)),
    }
    chunk.into()
}

fn decompress(compressed: &[u8]) -> Result<Bytes, Error> {
    let (size, rest) = lz4_flex::block::uncompressed_size(compressed).map_err(|_| malformed())?;
    // LZ4 shrinks data by less than this factor, so a wrong size asks for little memory.
    if size > limits::PEER_FRAME_BYTES.min(256 * rest.len()) {
        return Err(malformed());
    }
    Ok(lz4_flex::block::decompress(rest, size).map_err(|_| malformed())?.into())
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
    /// Blocking work holds the lock itself, so a transfer outlasts a call whose connection breaks.
    transfer: Arc<Mutex<Option<Transfer>>>,
}

struct Transfer {
    id: u64,
    /// The size of the snapshot in bytes. A leader of version 0.4 announces none.
    size: u64,
    /// The disk space in bytes that the state takes at most. Only a leader that can compress announces it.
    copy_bytes: Option<u64>,
    receiver: Receiver,
}

impl Incoming {
    pub fn new(folder: PathBuf, cluster: u64) -> Self {
        Self { folder, cluster, transfer: Arc::default() }
    }

    /// Begins or resumes receiving a snapshot, and responds with [`Begun`]. A member receives one snapshot at a time.
    pub async fn begin(&self, body: Bytes) -> Reply {
        let id = take_u64(&body, 0)?;
        let size = take_u64(&body, 8).unwrap_or(0);
        let copy_bytes = take_u64(&body, 16).ok();
        let folder = self.folder.clone();
        let begun = self.with_transfer(move |transfer| {
            transfer.take_if(|current| current.id != id);
            let new = || Transfer { id, size, copy_bytes, receiver: Receiver::begin(&folder) };
            let transfer = transfer.get_or_insert_with(new);
            let offset = transfer.receiver.offset();
            Ok(if transfer.copy_bytes.is_some() { Begun::Lz4 { lz4_from: offset } } else { Begun::Plain(offset) })
        });
        json(&begun.await?)
    }

    /// Returns an estimate of the disk space in bytes that the rest of the incoming snapshot needs.
    pub async fn bytes_to_come(&self) -> u64 {
        let transfer = self.transfer.lock().await;
        transfer.as_ref().map_or(0, |transfer| {
            let rest = transfer.size.saturating_sub(transfer.receiver.offset());
            let on_disk = transfer.copy_bytes.unwrap_or(u64::MAX).min(transfer.size);
            (u128::from(rest) * u128::from(on_disk) / u128::from(transfer.size.max(1))) as u64
        })
    }

    /// Receives one chunk of a snapshot. A chunk that does not follow the previous one is rejected, and the transfer can resume.
    pub async fn chunk(&self, body: Bytes) -> Reply {
        let id = take_u64(&body, 0)?;
        let offset = take_u64(&body, 8)?;
        let written = self.with_transfer(move |transfer| {
            let mut current = transfer
                .take_if(|current| current.id == id && current.receiver.offset() == offset)
                .ok_or_else(|| Error::Storage(format!("no snapshot is being received at offset {offset}")))?;
            let chunk = if current.copy_bytes.is_some() { decompress(&body[16..])? } else { body.slice(16..) };
            current.receiver.write(&chunk).map_err(storage)?;
            *transfer = Some(current);
            Ok(Bytes::new())
        });
        written.await
    }

    /// Verifies the received snapshot, and installs it as this member's state.
    pub async fn end(&self, raft: &Raft, body: Bytes) -> Reply {
        let end: End = serde_json::from_slice(&body).map_err(|_| malformed())?;
        let cluster = self.cluster;
        let received = self.with_transfer(move |transfer| {
            let current = transfer.take_if(|current| current.id == end.id);
            let current = current.ok_or_else(|| Error::Storage("no such snapshot is being received".to_owned()))?;
            current.receiver.finish(cluster).map_err(storage)
        });
        let snapshot = StateSnapshot::received(received.await?);
        let response = raft.install_full_snapshot(end.vote, snapshot).await;
        json(&SnapshotResponse { vote: response.map_err(|_| Error::Stopped)?.vote })
    }

    /// Runs blocking `work` on the transfer, after that of all earlier calls.
    async fn with_transfer<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Option<Transfer>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let mut transfer = self.transfer.clone().lock_owned().await;
        let done = crate::threads::spawn_blocking(move || work(&mut transfer)).await;
        done.map_err(|_| Error::Stopped)?
    }
}

fn take_u64(body: &[u8], at: usize) -> Result<u64, Error> {
    let bytes = body.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
    Ok(u64::from_le_bytes(bytes.ok_or_else(malformed)?))
}

fn malformed() -> Error {
    Error::Storage("malformed call".to_owned())
}

fn storage(error: SnapshotError) -> Error {
    Error::Storage(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::sample_file;

    async fn begin(incoming: &Incoming, announced: &[u64]) -> Bytes {
        incoming.begin(announced.iter().flat_map(|number| number.to_le_bytes()).collect()).await.unwrap()
    }

    /// self-repair.md: "The leader's state travels compressed, unless one of the two members runs 0.5".
    #[tokio::test]
    async fn transfer_resumes_at_its_offset_and_is_compressed_only_if_the_leader_offers_that() {
        let snapshot = sample_file();
        let size = snapshot.len() as u64;
        let half = size / 2;
        for (announced, resumed, to_come) in
            [(&[5, size][..], format!("{half}"), half), (&[5, size, 100], format!(r#"{{"lz4_from":{half}}}"#), 50)]
        {
            let dir = tempfile::tempdir().unwrap();
            let incoming = Incoming::new(dir.path().to_owned(), 1);
            let begun = serde_json::from_slice(&begin(&incoming, announced).await).unwrap();
            let (first, second) = snapshot.split_at(half as usize);
            incoming.chunk(encode_chunk(5, 0, first, begun)).await.unwrap();
            incoming.chunk(encode_chunk(5, 0, first, begun)).await.unwrap_err();
            assert_eq!(begin(&incoming, announced).await, resumed);
            assert_eq!(incoming.bytes_to_come().await, to_come);
            incoming.chunk(encode_chunk(5, half, second, begun)).await.unwrap();
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
            assert_eq!(begin(&incoming, &[6, size]).await, "0");
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "an abandoned transfer is removed");
        }
    }
}
