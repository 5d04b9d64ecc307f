//! Reads a snapshot block by block, verifies every checksum, and reports damage with its offset.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::SnapshotError;
use super::format::{self, BLOCK_HEADER, Block, DIGEST, FORMAT, Header, MAGIC, Totals, parse_block_header};
use crate::limits;
use crate::mvcc::auth::AUTH_FORMAT;
use crate::mvcc::engine::Family;

const BBOLT_MAGIC: u32 = 0xED0C_DAED;

/// The identity and size of a verified snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct Summary {
    pub header: Header,
    /// The number of key versions in the snapshot's history.
    pub versions: u64,
    /// The size of the snapshot file, in bytes.
    pub size: u64,
    /// A hash over all rows. It is equal for equal states, regardless of when and by which member the snapshot was made.
    pub hash: u32,
    /// The checksum at the end of the file.
    pub digest: [u8; DIGEST],
}

/// A callback that receives the database rows in one block of a snapshot file.
pub type TakeRows<'a> = dyn FnMut(Family, Vec<(Bytes, Bytes)>) -> Result<(), SnapshotError> + 'a;

/// Reads a whole snapshot and verifies it. With `skip_digest`, the checksum of the whole file at its end may be wrong or absent, as long as
/// the individual blocks are intact.
pub fn verify(path: &Path, skip_digest: bool) -> Result<Summary, SnapshotError> {
    read(path, skip_digest, &mut |_, _| Ok(()))
}

/// Verifies a snapshot like [`verify`], and passes its rows to `take` as they are read. The rows must not be trusted until the whole file
/// has been verified.
pub fn read(path: &Path, skip_digest: bool, take: &mut TakeRows<'_>) -> Result<Summary, SnapshotError> {
    let failed = |source| SnapshotError::Io { path: path.to_owned(), source };
    let file = File::open(path).map_err(failed)?;
    let size = file.metadata().map_err(failed)?.len();
    Reader::new(path, BufReader::with_capacity(256 * 1024, file), size).finish(skip_digest, take)
}

/// Verifies a snapshot block by block, from a file or while it arrives.
pub struct Reader<R> {
    blocks: Blocks<R>,
    /// The summary of the blocks so far, or `None` before the header.
    summary: Option<Summary>,
    found: Totals,
    has_ended: bool,
}

impl<R: Read> Reader<R> {
    /// Creates a reader of the `size` bytes in `file`. Errors name `path`.
    pub fn new(path: &Path, file: R, size: u64) -> Self {
        let blocks = Blocks { path: path.to_owned(), file, size, offset: 0, sum: Sha256::new() };
        Self { blocks, summary: None, found: Totals::default(), has_ended: false }
    }

    fn read_block(&mut self, take: &mut TakeRows<'_>) -> Result<(), SnapshotError> {
        let Some(summary) = &mut self.summary else {
            let header = self.blocks.header()?;
            self.summary = Some(Summary { header, versions: 0, size: 0, hash: 0, digest: [0; DIGEST] });
            return Ok(());
        };
        let at = self.blocks.offset;
        match self.blocks.next()? {
            Block::Header(_) => return Err(self.blocks.damaged(at, "a second header")),
            Block::Padding => {}
            Block::Rows(family, rows) => {
                for (key, value) in &rows {
                    self.found.rows += 1;
                    self.found.bytes += (key.len() + value.len()) as u64;
                    summary.hash = crc32c::crc32c_append(summary.hash, key);
                    summary.hash = crc32c::crc32c_append(summary.hash, value);
                }
                summary.versions += u64::from(family == Family::Rev) * rows.len() as u64;
                take(family, rows)?;
            }
            Block::End(totals) if totals == self.found => self.has_ended = true,
            Block::End(_) => return Err(self.blocks.damaged(at, "rows are missing before the end")),
        }
        Ok(())
    }

    /// Reads the remaining blocks, and the checksum of the whole snapshot.
    pub fn finish(mut self, skip_digest: bool, take: &mut TakeRows<'_>) -> Result<Summary, SnapshotError> {
        while !self.has_ended {
            self.read_block(take)?;
        }
        let digest = match self.blocks.digest() {
            Err(_) if skip_digest => [0; DIGEST],
            digest => digest?,
        };
        let summary = self.summary.expect("the header comes before the end");
        Ok(Summary { digest, size: self.blocks.size, ..summary })
    }
}

impl Reader<VecDeque<u8>> {
    /// Returns the number of bytes that have arrived.
    pub fn size(&self) -> u64 {
        self.blocks.size
    }

    /// Returns the snapshot's header, once it has arrived.
    pub fn header(&self) -> Option<&Header> {
        self.summary.as_ref().map(|summary| &summary.header)
    }

    /// Adds the next bytes of the snapshot, and reads the blocks that they complete.
    pub fn push(&mut self, chunk: &[u8], take: &mut TakeRows<'_>) -> Result<(), SnapshotError> {
        self.blocks.file.extend(chunk);
        self.blocks.size += chunk.len() as u64;
        while !self.has_ended && self.has_block() {
            self.read_block(take)?;
        }
        Ok(())
    }

    /// Returns whether the next block has arrived, or has a length that no block can have.
    fn has_block(&self) -> bool {
        let arrived = &self.blocks.file;
        let start = if self.summary.is_none() { MAGIC.len() } else { 0 };
        let Some(payload) = arrived.len().checked_sub(start + BLOCK_HEADER) else {
            return false;
        };
        let (_, len, _) = parse_block_header(&std::array::from_fn(|at| arrived[start + at]));
        len as usize <= payload || len as usize > limits::PEER_FRAME_BYTES
    }
}

/// A reader that returns the blocks of a snapshot in order.
struct Blocks<R> {
    path: PathBuf,
    file: R,
    size: u64,
    offset: u64,
    sum: Sha256,
}

impl<R: Read> Blocks<R> {
    fn damaged(&self, offset: u64, reason: &str) -> SnapshotError {
        SnapshotError::Damaged { path: self.path.clone(), offset, reason: reason.to_owned() }
    }

    fn fill(&mut self, out: &mut [u8]) -> Result<(), SnapshotError> {
        if self.offset + out.len() as u64 > self.size {
            return Err(self.damaged(self.size, "the file ends too early"));
        }
        self.file.read_exact(out).map_err(|source| SnapshotError::Io { path: self.path.clone(), source })?;
        self.offset += out.len() as u64;
        Ok(())
    }

    /// Reads the header at the start of the snapshot.
    fn header(&mut self) -> Result<Header, SnapshotError> {
        let mut magic = [0; MAGIC.len()];
        self.fill(&mut magic)?;
        if magic != MAGIC && self.is_bbolt() {
            let why = "it is a snapshot of etcd (a bbolt database): `xebec import` makes a cluster of it, and `xebec snapshot restore` a store";
            return Err(SnapshotError::Io {
                path: self.path.clone(),
                source: std::io::Error::new(std::io::ErrorKind::Unsupported, why),
            });
        }
        if magic != MAGIC {
            return Err(self.damaged(0, "this is not a snapshot of this store"));
        }
        self.sum.update(magic);
        match self.next()? {
            Block::Header(header) if (FORMAT..=AUTH_FORMAT).contains(&header.format) => Ok(*header),
            Block::Header(header) => {
                Err(SnapshotError::Format { path: self.path.clone(), found: header.format, supported: AUTH_FORMAT })
            }
            _ => Err(self.damaged(MAGIC.len() as u64, "the header is missing")),
        }
    }

    /// Returns whether the file is a bbolt database, whose first page has bbolt's magic number at offset 16. The caller must already have
    /// read exactly the first eight bytes of the file.
    fn is_bbolt(&mut self) -> bool {
        let mut rest = [0; 12];
        self.fill(&mut rest).is_ok() && rest[8..] == BBOLT_MAGIC.to_le_bytes()
    }

    fn next(&mut self) -> Result<Block, SnapshotError> {
        let start = self.offset;
        let mut raw = [0; BLOCK_HEADER];
        self.fill(&mut raw)?;
        let (kind, len, sum) = parse_block_header(&raw);
        // Looked at before memory is taken: a damaged length must not ask for gigabytes.
        if self.offset + u64::from(len) > self.size {
            return Err(self.damaged(start, "the block reaches beyond the end of the file"));
        }
        let mut payload = vec![0; len as usize];
        self.fill(&mut payload)?;
        self.sum.update(raw);
        self.sum.update(&payload);
        format::decode_block(kind, sum, payload.into()).map_err(|error| self.damaged(start, error.0))
    }

    /// Reads the SHA-256 that follows the last block of a snapshot file, and verifies it against all preceding bytes.
    fn digest(&mut self) -> Result<[u8; DIGEST], SnapshotError> {
        let start = self.offset;
        let mut digest = [0; DIGEST];
        self.fill(&mut digest)?;
        if self.offset != self.size {
            return Err(self.damaged(self.offset, "bytes after the end"));
        }
        if self.sum.clone().finalize()[..] != digest {
            return Err(self.damaged(start, "the file's SHA-256 does not match"));
        }
        Ok(digest)
    }
}
