//! Transfers a snapshot of the whole state to a member that lags too far behind. It is sent in chunks over a separate connection, and
//! resumes where it was interrupted. Offsets count the snapshot's bytes before compression.
//!
//! Chunks are compressed, and hold each large value once.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use openraft::raft::AppendEntriesRequest;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::messages::SnapshotResponse;
use super::query::{LogSummary, Query, json};
use super::snapshot::StateSnapshot;
use super::state_machine::StateMachine;
use super::types::{LogId, TypeConfig, Vote, log_id};
use super::verifier::{Unverified, Verifier};
use crate::peer::{Appended, Connection, Kind, Link, PeerError, Reply, decode_append_response, encode_append};
use crate::snapshot::{Receiver, References, SnapshotError, Source};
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

/// The response to the beginning of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begun {
    /// The offset at which the sender must continue.
    #[serde(rename = "lz4_from")]
    pub offset: u64,
}

/// Sends a snapshot, and waits until the member has installed it.
pub async fn send(
    link: &Arc<Link>,
    verifier: &Verifier,
    vote: Vote,
    source: &Arc<Source>,
) -> Result<SnapshotResponse, PeerError> {
    // The attempt would keep this member from purging its log.
    if verifier.has_hung_disk(link.id) {
        return Err(PeerError::Unreachable("its disk hangs".to_owned()));
    }
    let connection = link.separate_connection().await?;
    match verifier.verify(link.id, &connection, vote).await {
        Ok(()) => {}
        Err(Unverified::Peer(error)) => return Err(error),
        Err(Unverified::HigherVote(vote)) => return Ok(SnapshotResponse { vote }),
    }
    let last = log_id(source.header.term, source.header.index);
    if let Some(vote) = vote_if_needless(&connection, vote, last).await? {
        return Ok(SnapshotResponse { vote });
    }
    let measured = source.clone();
    let size = crate::threads::spawn_blocking(move || measured.size()).await;
    let size = size.map_err(|_| PeerError::Failed(Error::Stopped))?;
    let size = size.map_err(|error| PeerError::Failed(Error::Storage(error.to_string())))?;
    let begin = [source.id, size, source.copy_bytes()].map(u64::to_le_bytes).concat().into();
    let begun = timed(CHUNK_TIMEOUT, connection.start(Kind::SnapshotBegin, begin)?).await?;
    let Begun { mut offset } = serde_json::from_slice(&begun).map_err(|_| PeerError::Broken)?;
    tracing::info!(
        member = format_args!("{:x}", link.id),
        index = source.header.index,
        offset,
        "sending a snapshot to a peer"
    );
    let mut blocks = source.stream(References::Kept, offset);
    let mut under_way = FuturesOrdered::new();
    while let Some(block) = blocks.recv().await {
        let block = block.map_err(|error| PeerError::Failed(Error::Storage(error.to_string())))?;
        let chunk = encode_chunk(source.id, offset, &block);
        offset += block.len() as u64;
        under_way.push_back(connection.start(Kind::SnapshotChunk, chunk)?);
        if under_way.len() >= limits::SNAPSHOT_BLOCKS_AHEAD
            && let Some(response) = timed(CHUNK_TIMEOUT, async { Ok(under_way.next().await) }).await?
        {
            response?;
            *source.progressed.lock() = Some(std::time::Instant::now());
        }
    }
    while let Some(response) = timed(CHUNK_TIMEOUT, async { Ok(under_way.next().await) }).await? {
        response?;
    }
    let end = End { id: source.id, vote };
    let end = serde_json::to_vec(&end).expect("it is JSON").into();
    let response = timed(INSTALL_TIMEOUT, connection.start(Kind::SnapshotEnd, end)?).await?;
    *source.progressed.lock() = None;
    serde_json::from_slice(&response).map_err(|_| PeerError::Broken)
}

/// Returns the member's vote if it would not install a snapshot that ends at `last`. Raft finds that out only after the whole transfer.
///
/// The member may have the snapshot already, because openraft drops the response when the membership changes. Or it may follow a newer
/// leader, whose transfer this one would displace again and again: a leader with a hung disk cannot step down.
async fn vote_if_needless(connection: &Connection, vote: Vote, last: LogId) -> Result<Option<Vote>, PeerError> {
    let summary: LogSummary = Query::Log.ask(connection, CHUNK_TIMEOUT).await?;
    // An append counts as a heartbeat, so one in every attempt would keep a leader that tries to leave.
    if summary.term() <= vote.leader_id.term && summary.last.is_none_or(|mark| mark.id < last) {
        return Ok(None);
    }
    // Unlike the summary, the response to an append says what is durable.
    let empty = AppendEntriesRequest { vote, prev_log_id: Some(last), entries: Vec::new(), leader_commit: None };
    let response = timed(CHUNK_TIMEOUT, connection.start(Kind::Append, encode_append(&empty))?).await?;
    Ok(match decode_append_response(response).map_err(|_| PeerError::Broken)? {
        Appended::Success => Some(vote),
        Appended::HigherVote(higher) => Some(higher),
        Appended::Conflict | Appended::PartialSuccess(_) => None,
    })
}

pub(super) fn encode_chunk(id: u64, offset: u64, block: &[u8]) -> Bytes {
    let mut chunk = [id, offset].map(u64::to_le_bytes).concat();
    chunk.extend(lz4_flex::block::compress_prepend_size(block));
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
    /// The size of the snapshot in bytes, with its references resolved.
    size: u64,
    /// The disk space in bytes that the state takes at most.
    copy_bytes: u64,
    receiver: Receiver,
}

impl Incoming {
    pub fn new(folder: PathBuf, cluster: u64) -> Self {
        Self { folder, cluster, transfer: Arc::default() }
    }

    /// Begins or resumes receiving a snapshot, and responds with [`Begun`]. A member receives one snapshot at a time.
    pub async fn begin(&self, body: Bytes) -> Reply {
        let id = take_u64(&body, 0)?;
        let size = take_u64(&body, 8)?;
        let copy_bytes = take_u64(&body, 16)?;
        let folder = self.folder.clone();
        let begun = self.with_transfer(move |transfer| {
            transfer.take_if(|current| current.id != id);
            let new = || Transfer { id, size, copy_bytes, receiver: Receiver::begin(&folder) };
            Ok(Begun { offset: transfer.get_or_insert_with(new).receiver.offset() })
        });
        json(&begun.await?)
    }

    /// Returns an estimate of the disk space in bytes that the rest of the incoming snapshot needs.
    pub async fn bytes_to_come(&self) -> u64 {
        let transfer = self.transfer.lock().await;
        transfer.as_ref().map_or(0, |transfer| {
            let rest = transfer.size.saturating_sub(transfer.receiver.offset());
            let on_disk = transfer.copy_bytes.min(transfer.size);
            let in_proportion = (u128::from(rest) * u128::from(on_disk) / u128::from(transfer.size.max(1))) as u64;
            // The second copies of large values are written only at the end, and are at most half of the state.
            in_proportion.max(transfer.receiver.referenced_bytes().min(on_disk / 2))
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
            let chunk = decompress(&body[16..])?;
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
    use async_trait::async_trait;

    use super::*;
    use crate::log::EntryMark;
    use crate::metrics::Metrics;
    use crate::peer::{
        Hello, LocalMember, PeerListener, PeerStream, Peers, Service, Tcp, Timers, encode_append_response, serve_all,
    };
    use crate::snapshot::sample_file;
    use crate::{Config, Options};

    struct Follower {
        summary: LogSummary,
        /// The response to an append, or `None` if none may be sent.
        appended: Option<Appended>,
    }

    #[async_trait]
    impl Service for Follower {
        async fn call(&self, _: u64, kind: Kind, _: Bytes) -> Reply {
            match kind {
                Kind::Append => self.appended.as_ref().map(encode_append_response).ok_or(Error::Unhealthy),
                _ => json(&self.summary),
            }
        }

        fn closed(&self, _: u64) {}
    }

    struct OneStream(Option<Box<dyn PeerStream>>);

    #[async_trait]
    impl PeerListener for OneStream {
        async fn accept(&mut self) -> std::io::Result<Box<dyn PeerStream>> {
            match self.0.take() {
                Some(stream) => Ok(stream),
                None => std::future::pending().await,
            }
        }
    }

    async fn connect(follower: Follower) -> (Connection, tokio::task::JoinSet<()>) {
        let me = LocalMember { cluster: 1, member: 2, incarnation: 0 };
        let runtime = tokio::runtime::Handle::current();
        let config = Config::new("unused");
        let timers = Timers::new(&config, &Options::default());
        let peers =
            Arc::new(Peers::new(me, Arc::new(Tcp::new(config.peer_tls)), runtime.clone(), timers, Metrics::default()));
        let (near, far) = tokio::io::duplex(4096);
        let listener: Box<dyn PeerListener> = Box::new(OneStream(Some(Box::new(far))));
        let service: Arc<dyn Service> = Arc::new(follower);
        let servers = serve_all(vec![listener], &peers, &service);
        let hello = Hello::to_member(LocalMember { member: 1, ..me }, me.member, 0);
        let connection =
            Connection::open(Box::new(near), &hello, &runtime, CHUNK_TIMEOUT, peers.metrics_of(&hello)).await;
        (connection.unwrap(), servers)
    }

    async fn ask(follower: Follower, vote: Vote, last: LogId) -> Option<Vote> {
        let (connection, _servers) = connect(follower).await;
        vote_if_needless(&connection, vote, last).await.unwrap()
    }

    #[tokio::test]
    async fn response_that_does_not_parse_is_an_error_and_marks_its_connection() {
        let (connection, _servers) = connect(Follower { summary: LogSummary::default(), appended: None }).await;
        let report = Query::Report.ask::<crate::raft::query::Report>(&connection, CHUNK_TIMEOUT).await;
        assert!(matches!(report, Err(PeerError::Incompatible)), "{report:?}");
        assert!(connection.is_incompatible.load(std::sync::atomic::Ordering::Relaxed));
    }

    #[tokio::test]
    async fn snapshot_is_needless_for_a_member_that_has_it_or_follows_a_newer_leader() {
        let own = Vote::new_committed(5, 1);
        let newer = Vote::new_committed(6, 3);
        for (vote, index, appended, expected) in [
            (own, 99, None, None),
            (own, 100, Some(Appended::Success), Some(own)),
            (own, 100, Some(Appended::Conflict), None),
            (newer, 99, Some(Appended::HigherVote(newer)), Some(newer)),
        ] {
            let last = Some(EntryMark { id: log_id(5, index), origin: None });
            let summary = LogSummary { vote: Some(vote), last, ..LogSummary::default() };
            assert_eq!(ask(Follower { summary, appended }, own, log_id(5, 100)).await, expected, "{appended:?}");
        }
    }

    async fn begin(incoming: &Incoming, announced: &[u64]) -> Bytes {
        incoming.begin(announced.iter().flat_map(|number| number.to_le_bytes()).collect()).await.unwrap()
    }

    #[tokio::test]
    async fn transfer_resumes_at_its_offset() {
        let snapshot = sample_file();
        let size = snapshot.len() as u64;
        let half = size / 2;
        let dir = tempfile::tempdir().unwrap();
        let incoming = Incoming::new(dir.path().to_owned(), 1);
        begin(&incoming, &[5, size, 100]).await;
        let (first, second) = snapshot.split_at(half as usize);
        incoming.chunk(encode_chunk(5, 0, first)).await.unwrap();
        incoming.chunk(encode_chunk(5, 0, first)).await.unwrap_err();
        assert_eq!(begin(&incoming, &[5, size, 100]).await, format!(r#"{{"lz4_from":{half}}}"#));
        assert_eq!(incoming.bytes_to_come().await, 50);
        incoming.chunk(encode_chunk(5, half, second)).await.unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert_eq!(begin(&incoming, &[6, size, 100]).await, r#"{"lz4_from":0}"#);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "an abandoned transfer is removed");
    }
}
