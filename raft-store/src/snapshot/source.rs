//! The source of a snapshot: a pinned point-in-time view, streamed block by block while the store keeps running.
//!
//! The same source yields the same bytes each time, so an interrupted stream can resume at an offset.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use futures::Stream;
use parking_lot::Mutex;
use rand::Rng;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;

use super::format::{self, FORMAT, Header, MAGIC, Rows, Totals};
use crate::engine::Snapshot;
use crate::mvcc::auth::AUTH_FORMAT;
use crate::mvcc::engine::{EngineError, Family, Step};
use crate::raft::{Applied, StoredMembership, load_applied};
use crate::{Error, limits, threads};

/// What a stream has in place of the state's references to large values.
#[derive(Clone, Copy, Debug)]
pub enum References {
    /// The values, as in a snapshot file. Every version reads this form.
    Resolved,
    /// The references themselves, so that each large value travels once. The receiver resolves them.
    Kept,
}

/// A consistent view of this member's state, from which a snapshot is streamed. Its rows stay on disk as long as it is held.
pub struct Source {
    /// A random id by which the receiver of the snapshot recognizes this particular byte stream, and distinguishes it from other snapshots.
    pub id: u64,
    pub header: Header,
    pub created: Instant,
    /// When a receiver last accepted a part of the snapshot, unless none has or its transfer is complete.
    pub progressed: Mutex<Option<Instant>>,
    view: Arc<Applied>,
    size: OnceLock<u64>,
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Source").field("id", &self.id).field("index", &self.header.index).finish_non_exhaustive()
    }
}

impl Source {
    /// Creates a source for the state that `view` shows. Returns `None` if nothing has been applied to the engine yet.
    pub fn new(cluster_id: u64, member_id: u64, view: Arc<Applied>) -> Result<Option<Self>, EngineError> {
        let (applied, membership): (_, StoredMembership) = load_applied(&view.snapshot)?;
        let Some(applied) = applied else {
            return Ok(None);
        };
        let header = Header {
            format: match view.auth.version {
                0 => FORMAT,
                _ => AUTH_FORMAT,
            },
            cluster_id,
            member_id,
            term: applied.leader_id.term,
            index: applied.index,
            membership,
            revision: view.horizon.revision,
            compacted: view.horizon.compacted,
        };
        Ok(Some(Self {
            id: rand::rng().random(),
            header,
            created: Instant::now(),
            progressed: Mutex::default(),
            view,
            size: OnceLock::new(),
        }))
    }

    /// Returns the size of the whole snapshot in bytes, with its references resolved. The first call reads the whole state, so call it
    /// where blocking is allowed.
    pub fn size(&self) -> Result<u64, EngineError> {
        if let Some(size) = self.size.get() {
            return Ok(*size);
        }
        let mut size = 0;
        self.write(References::Resolved, &mut |block| {
            size += block.len() as u64;
            Ok(())
        })?;
        size += format::DIGEST as u64;
        Ok(*self.size.get_or_init(|| size))
    }

    /// Returns the disk space in bytes that the state in this snapshot takes at most on another member.
    pub fn copy_bytes(&self) -> u64 {
        self.view.snapshot.engine().copy_bytes()
    }

    /// Writes the snapshot, except for its final checksum, to `sink` in chunks of about one block.
    fn write(
        &self,
        references: References,
        sink: &mut dyn FnMut(Vec<u8>) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut written = 0;
        let mut sink = |out: &mut Vec<u8>| -> Result<u64, EngineError> {
            written += out.len() as u64;
            sink(std::mem::take(out))?;
            Ok(written)
        };
        let mut out = MAGIC.to_vec();
        format::put_header(&mut out, &self.header);
        sink(&mut out)?;
        let mut totals = Totals::default();
        let scan = match references {
            References::Resolved => Snapshot::scan_all,
            References::Kept => Snapshot::scan_all_stored,
        };
        for family in Family::ALL {
            let mut rows = Rows::new(family);
            scan(&self.view.snapshot, family, &mut |key, value| {
                rows.push(key, value);
                totals.rows += 1;
                totals.bytes += (key.len() + value.len()) as u64;
                if rows.len() >= limits::SNAPSHOT_BLOCK_BYTES {
                    rows.put(&mut out);
                    sink(&mut out)?;
                }
                Ok(Step::Next)
            })?;
            if !rows.is_empty() {
                rows.put(&mut out);
            }
        }
        let written = sink(&mut out)?;
        format::put_end(&mut out, written, totals);
        sink(&mut out)?;
        Ok(())
    }

    /// Streams the snapshot's bytes from `offset` on. They are read on a separate thread, a few blocks ahead of the receiver.
    pub fn stream(self: &Arc<Self>, references: References, offset: u64) -> mpsc::Receiver<Block> {
        let ahead = if threads::simulated() { usize::MAX >> 4 } else { limits::SNAPSHOT_BLOCKS_AHEAD };
        let (sender, receiver) = mpsc::channel(ahead);
        let source = self.clone();
        threads::spawn_blocking(move || source.send(references, offset, &sender));
        receiver
    }

    fn send(&self, references: References, offset: u64, sender: &mpsc::Sender<Block>) {
        let gone = || EngineError::Io("the snapshot's receiver has gone".to_owned());
        let mut digest = Sha256::new();
        let mut skip = offset;
        let mut push = |out: Bytes| {
            let skipped = skip.min(out.len() as u64);
            skip -= skipped;
            let rest = out.slice(skipped as usize..);
            if rest.is_empty() && !sender.is_closed() {
                return Ok(());
            }
            send(sender, Ok(rest)).map_err(|()| gone())
        };
        let result = self.write(references, &mut |out| {
            digest.update(&out);
            push(out.into())
        });
        let result = result.and_then(|()| push(Bytes::copy_from_slice(&digest.finalize())));
        if let Err(error) = result {
            // A receiver that has gone does not hear of it, and need not.
            let _ = send(sender, Err(error));
        }
    }
}

type Block = Result<Bytes, EngineError>;

fn send(to: &mpsc::Sender<Block>, block: Block) -> Result<(), ()> {
    if threads::simulated() {
        // A thread that all share cannot block; the channel has capacity for everything.
        to.try_send(block).map_err(drop)
    } else {
        to.blocking_send(block).map_err(drop)
    }
}

/// A snapshot of a member's state as a stream of bytes. The last 32 are the SHA-256 of all before them.
pub struct SnapshotStream {
    /// The total length of the stream, in bytes.
    pub size: u64,
    /// The store revision of the state in the snapshot.
    pub revision: i64,
    pub(crate) blocks: mpsc::Receiver<Block>,
}

impl std::fmt::Debug for SnapshotStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotStream")
            .field("size", &self.size)
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

impl Stream for SnapshotStream {
    type Item = Result<Bytes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let block = std::task::ready!(self.blocks.poll_recv(context));
        Poll::Ready(block.map(|block| block.map_err(|error| Error::Storage(error.to_string()))))
    }
}
