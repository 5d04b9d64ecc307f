//! The snapshot format: a magic word, blocks that each have a checksum, and the SHA-256 of all preceding bytes.
//!
//! The end block records the number of rows and bytes, so that a file truncated at a block boundary is detected. Padding makes the length
//! 32 more than a multiple of 512, which tells etcd's own client that a checksum is present.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{DecodeError, Reader, put_bytes, put_u64};
use crate::mvcc::engine::Family;
use crate::raft::StoredMembership;

/// The first bytes of every snapshot.
pub const MAGIC: [u8; 8] = *b"XBCSNAP\n";
/// The snapshot format version of a store that never had users or roles.
pub const FORMAT: u32 = 1;
/// The size of a block header in bytes. The header has three little-endian fields of four bytes each: the block's kind, the payload's
/// length, and a checksum of the kind, the length and the payload.
pub const BLOCK_HEADER: usize = 12;
/// The size in bytes of the checksum at the end of a snapshot.
pub const DIGEST: usize = 32;
/// The sector size. etcd's client expects a snapshot's length to be [`DIGEST`] more than a multiple of it.
pub const SECTOR: u64 = 512;

/// The header that describes a snapshot. It is the first block, encoded as JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Header {
    pub format: u32,
    pub cluster_id: u64,
    /// The id of the member that created the snapshot.
    pub member_id: u64,
    /// The term of the last log entry that the snapshot's state includes.
    pub term: u64,
    pub index: u64,
    pub membership: StoredMembership,
    pub revision: i64,
    pub compacted: i64,
}

/// The number of rows in a snapshot and their total size, as the snapshot's end block records them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub rows: u64,
    /// The total size of the keys and values, in bytes.
    pub bytes: u64,
}

/// The content of one block of a snapshot file.
#[derive(Clone, Debug, PartialEq)]
pub enum Block {
    Header(Box<Header>),
    /// Rows of one column family, in ascending key order.
    Rows(Family, Vec<(Bytes, Bytes)>),
    Padding,
    End(Totals),
}

const HEADER: u32 = 1;
const ROWS: u32 = 2;
const PADDING: u32 = 3;
/// The kind of the last block of a snapshot.
pub const END: u32 = 4;

/// Appends a block with its header.
fn put_block(out: &mut Vec<u8>, kind: u32, payload: &[u8]) {
    let len = u32::try_from(payload.len()).expect("blocks are below 4 GiB");
    out.extend_from_slice(&kind.to_le_bytes());
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&checksum(kind, payload).to_le_bytes());
    out.extend_from_slice(payload);
}

pub fn checksum(kind: u32, payload: &[u8]) -> u32 {
    let len = payload.len() as u32;
    let seed = crc32c::crc32c_append(crc32c::crc32c(&kind.to_le_bytes()), &len.to_le_bytes());
    crc32c::crc32c_append(seed, payload)
}

pub fn put_header(out: &mut Vec<u8>, header: &Header) {
    let json = serde_json::to_vec(header).expect("a header is JSON");
    put_block(out, HEADER, &json);
}

/// The rows of one column family that are collected for one block of a snapshot.
#[derive(Debug)]
pub struct Rows {
    payload: Vec<u8>,
    count: u64,
}

impl Rows {
    pub fn new(family: Family) -> Self {
        Self { payload: vec![family as u8], count: 0 }
    }

    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        put_bytes(&mut self.payload, key);
        put_bytes(&mut self.payload, value);
        self.count += 1;
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn len(&self) -> usize {
        self.payload.len()
    }

    /// Appends the collected rows to `out` as one block of a snapshot file, and clears them.
    pub fn put(&mut self, out: &mut Vec<u8>) {
        put_block(out, ROWS, &self.payload);
        self.payload.truncate(1);
        self.count = 0;
    }
}

/// Appends the padding and the end block to a snapshot of `written` bytes. Only the checksum follows them.
pub fn put_end(out: &mut Vec<u8>, written: u64, totals: Totals) {
    let mut payload = Vec::new();
    put_u64(&mut payload, totals.rows);
    put_u64(&mut payload, totals.bytes);
    let fixed = written + (2 * BLOCK_HEADER + payload.len()) as u64;
    let missing = fixed.next_multiple_of(SECTOR) - fixed;
    put_block(out, PADDING, &vec![0; missing as usize]);
    put_block(out, END, &payload);
}

/// Parses a block's header, and returns the block's kind, the length of its payload and its checksum.
pub fn parse_block_header(raw: &[u8; BLOCK_HEADER]) -> (u32, u32, u32) {
    let word = |at: usize| u32::from_le_bytes(raw[at..at + 4].try_into().expect("four bytes"));
    (word(0), word(4), word(8))
}

/// Checks and decodes a block's payload.
pub fn decode_block(kind: u32, sum: u32, payload: Bytes) -> Result<Block, DecodeError> {
    if checksum(kind, &payload) != sum {
        return Err(DecodeError("bad checksum"));
    }
    match kind {
        HEADER => {
            let header = serde_json::from_slice(&payload);
            Ok(Block::Header(header.map_err(|_| DecodeError("not a header"))?))
        }
        ROWS => decode_rows(payload),
        PADDING => Ok(Block::Padding),
        END => {
            let mut reader = Reader::new(payload);
            let totals = Totals { rows: reader.u64()?, bytes: reader.u64()? };
            Ok(Block::End(totals))
        }
        _ => Err(DecodeError("unknown kind of block")),
    }
}

fn decode_rows(payload: Bytes) -> Result<Block, DecodeError> {
    let mut reader = Reader::new(payload);
    let family = usize::from(reader.u8()?);
    let family = *Family::ALL.get(family).ok_or(DecodeError("unknown family"))?;
    let mut rows = Vec::new();
    while !reader.is_empty() {
        rows.push((reader.bytes()?, reader.bytes()?));
    }
    Ok(Block::Rows(family, rows))
}

/// Decodes arbitrary bytes as a snapshot block, for fuzzing. The first byte selects the block's kind, and the rest is its payload. The
/// correct checksum is supplied, so that decoding gets past that check. Returns whether the block was accepted.
pub fn decode_foreign_block(data: &Bytes) -> bool {
    let Some(kind) = data.first() else {
        return false;
    };
    let (kind, payload) = (u32::from(*kind % 6), data.slice(1..));
    decode_block(kind, checksum(kind, &payload), payload).is_ok()
}

/// Encodes a block of rows as its kind byte followed by its payload.
pub fn encode_rows(family: Family, rows: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut block = Rows::new(family);
    rows.iter().for_each(|(key, value)| block.push(key, value));
    let mut out = vec![ROWS as u8];
    out.extend_from_slice(&block.payload);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_as_a_snapshot_block_never_panics(kind in 0..6u32, raw: Vec<u8>) {
            let sum = checksum(kind, &raw);
            let _ = decode_block(kind, sum, raw.into());
        }

        #[test]
        fn snapshot_rows_round_trip_through_block_encoding(rows: Vec<(Vec<u8>, Vec<u8>)>, flipped: usize) {
            let mut block = Rows::new(Family::Rev);
            rows.iter().for_each(|(key, value)| block.push(key, value));
            let mut out = Vec::new();
            block.put(&mut out);
            let (kind, len, sum) = parse_block_header(out[..BLOCK_HEADER].try_into().unwrap());
            prop_assert_eq!(len as usize, out.len() - BLOCK_HEADER);
            let payload = Bytes::copy_from_slice(&out[BLOCK_HEADER..]);
            let Block::Rows(Family::Rev, found) = decode_block(kind, sum, payload.clone()).unwrap() else {
                panic!("another block");
            };
            prop_assert_eq!(found.len(), rows.len());
            for ((key, value), row) in rows.iter().zip(found) {
                prop_assert_eq!((&row.0[..], &row.1[..]), (&key[..], &value[..]));
            }
            let mut damaged = payload.to_vec();
            let at = flipped % damaged.len();
            damaged[at] ^= 4;
            prop_assert_eq!(decode_block(kind, sum, damaged.into()), Err(DecodeError("bad checksum")));
        }

        #[test]
        fn end_block_pads_the_snapshot_to_a_sector_boundary(written in 0..5000u64, rows: u64, bytes: u64) {
            let mut out = Vec::new();
            put_end(&mut out, written, Totals { rows, bytes });
            prop_assert_eq!((written + out.len() as u64) % SECTOR, 0);
        }
    }
}
