//! The format of one record of the Raft log: header, checksum and payload, padded to a multiple of eight bytes.
//!
//! The checksum is seeded with the number of the segment file, so that old data in a reused file is never mistaken for a record. The header
//! field `synced` holds the number of bytes of the segment that were durable when the record was written. Recovery uses it to classify
//! damage. If a valid record shows that the damaged offset was already durable, the damage is corruption. Otherwise it is an incomplete
//! write at the end of the log.

use bytes::Bytes;

use super::{compression, entry};
use crate::codec::{DecodeError, Reader, put_u64};
use crate::command::Batch;
use crate::raft::{Entry, LogId, Payload, Vote};
use crate::{fault, limits};

pub const HEADER: usize = 24;
const ALIGN: usize = 8;
/// The magic number at the start of each record, which is also the format version of the framing.
const MAGIC: u32 = 0x3152_4c58;
const FORMAT: u8 = 1;
/// The format number in the header of a log record whose payload is compressed. Xebec 0.4 cannot read such a record.
const COMPRESSED: u8 = 2;

/// The content of a log record.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// The first record in a segment.
    Opened {
        member: u64,
    },
    Entry(Entry),
    Vote(Vote),
    Committed(Option<LogId>),
    /// The entries after this log id were truncated.
    TruncatedAfter(Option<LogId>),
    /// The entries up to this log id were purged.
    Purged(LogId),
    /// The last record in a segment: the log continues in the next segment.
    Closed,
}

impl Record {
    /// Appends the encoded record to `out`, and returns its length including padding. The record's header is incomplete until
    /// `finish_header` is called.
    pub fn encode(&self, out: &mut Vec<u8>) -> usize {
        let start = out.len();
        out.resize(start + HEADER, 0);
        let kind = match self {
            Record::Opened { member } => {
                put_u64(out, *member);
                1
            }
            Record::Entry(entry) => {
                entry::encode(out, entry);
                2
            }
            Record::Vote(vote) => {
                put_u64(out, vote.leader_id.term);
                put_u64(out, vote.leader_id.voted_for);
                out.push(u8::from(vote.committed));
                3
            }
            Record::Committed(id) => {
                entry::put_optional_id(out, id.as_ref());
                4
            }
            Record::TruncatedAfter(id) => {
                entry::put_optional_id(out, id.as_ref());
                5
            }
            Record::Purged(id) => {
                entry::put_optional_id(out, Some(id));
                6
            }
            Record::Closed => 7,
        };
        frame(out, start, kind, FORMAT)
    }

    fn decode(kind: u8, format: u8, payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(match format {
            FORMAT => payload,
            COMPRESSED => compression::decompress(&payload)?,
            _ => return Err(DecodeError("unknown record format")),
        });
        Ok(match kind {
            1 => Record::Opened { member: reader.u64()? },
            2 => Record::Entry(entry::decode(reader)?),
            3 => {
                let mut vote = Vote::new(reader.u64()?, reader.u64()?);
                vote.committed = reader.bool()?;
                Record::Vote(vote)
            }
            4 => Record::Committed(entry::read_optional_id(&mut reader)?),
            5 => Record::TruncatedAfter(entry::read_optional_id(&mut reader)?),
            6 => Record::Purged(entry::read_optional_id(&mut reader)?.ok_or(DecodeError("purged up to nothing"))?),
            7 => Record::Closed,
            _ => return Err(DecodeError("unknown kind of record")),
        })
    }
}

/// Frames the last record in `out`, which begins at the offset `start`: writes the magic number, payload length, kind and format into its
/// header, and pads it with zeros. Returns the length of the padded record.
fn frame(out: &mut Vec<u8>, start: usize, kind: u8, format: u8) -> usize {
    let payload = out.len() - start - HEADER;
    let header = &mut out[start..start + HEADER];
    header[..4].copy_from_slice(&MAGIC.to_le_bytes());
    header[8..12].copy_from_slice(&u32::try_from(payload).expect("records are below 4 GiB").to_le_bytes());
    header[12] = kind;
    header[13] = format;
    out.resize(start + padded(payload), 0);
    out.len() - start
}

/// Appends a record from [`Record::encode`] to `out`, compressed if that saves enough space. Returns its padded length in `out`.
pub fn compress(record: &[u8], out: &mut Vec<u8>) -> usize {
    let (start, payload) = (out.len(), payload_len(record));
    out.extend_from_slice(&record[..HEADER]);
    if payload >= limits::LOG_COMPRESSED_FROM_BYTES && compression::compress(&record[HEADER..HEADER + payload], out) {
        fault::HAS_COMPRESSED.set(true);
        return frame(out, start, record[12], COMPRESSED);
    }
    out.extend_from_slice(&record[HEADER..]);
    record.len()
}

fn payload_len(record: &[u8]) -> usize {
    u32::from_le_bytes(record[8..12].try_into().expect("four bytes")) as usize
}

fn padded(payload: usize) -> usize {
    (HEADER + payload).next_multiple_of(ALIGN)
}

/// Fills in the field `synced` and the checksum in the header of the log record at the start of `record`. The checksum is seeded with the
/// segment number `segment`. Returns the record's length including its padding.
pub fn finish_header(record: &mut [u8], segment: u64, synced: u64) -> usize {
    let payload = payload_len(record);
    record[16..24].copy_from_slice(&synced.to_le_bytes());
    let sum = checksum(&record[8..HEADER + payload], segment);
    record[4..8].copy_from_slice(&sum.to_le_bytes());
    padded(payload)
}

fn checksum(bytes: &[u8], segment: u64) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&segment.to_le_bytes()), bytes)
}

/// A log record whose checksum has been verified, but which is not decoded yet.
#[derive(Clone, Debug)]
pub struct Framed {
    kind: u8,
    format: u8,
    pub synced: u64,
    payload: Bytes,
    /// The record's length, including its header and padding.
    pub len: usize,
}

impl Framed {
    /// The record at `offset`, if a valid one begins there.
    pub fn at(segment_bytes: &Bytes, offset: usize, segment: u64) -> Option<Self> {
        let header = segment_bytes.get(offset..offset + HEADER)?;
        let word = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
        if word(0) != MAGIC {
            return None;
        }
        let payload = word(8) as usize;
        let end = (offset + HEADER).checked_add(payload)?;
        let summed = segment_bytes.get(offset + 8..end)?;
        if checksum(summed, segment) != word(4) {
            return None;
        }
        Some(Self {
            kind: header[12],
            format: header[13],
            synced: u64::from_le_bytes(header[16..24].try_into().expect("eight bytes")),
            payload: segment_bytes.slice(offset + HEADER..end),
            len: padded(payload),
        })
    }

    /// Returns the length that the record has without compression.
    pub fn plain_len(&self) -> usize {
        match self.format {
            COMPRESSED => compression::split(&self.payload).map_or(self.len, |(len, _)| padded(len)),
            _ => self.len,
        }
    }

    pub fn decode(self) -> Result<Record, DecodeError> {
        Record::decode(self.kind, self.format, self.payload)
    }
}

/// Returns all valid records at or after `offset`.
pub fn find_valid(segment_bytes: &Bytes, offset: usize, segment: u64) -> Vec<Framed> {
    let magic = MAGIC.to_le_bytes();
    let mut found = Vec::new();
    let mut at = offset.next_multiple_of(ALIGN);
    while let Some(word) = segment_bytes.get(at..at + 4) {
        let framed = if word == magic { Framed::at(segment_bytes, at, segment) } else { None };
        at += framed.as_ref().map_or(ALIGN, |framed| framed.len);
        found.extend(framed);
    }
    found
}

/// Returns whether `magic` is the magic number with which every Raft log record begins.
pub fn is_record(magic: [u8; 4]) -> bool {
    magic == MAGIC.to_le_bytes()
}

/// Fuzzes the decoder of Raft log records. It decodes `data` as the payload of each kind of record, and as a whole record with its header.
/// Returns whether any of these attempts succeeded.
pub fn decode_foreign(data: &Bytes) -> bool {
    let mut taken = false;
    for (kind, format) in (0..9).flat_map(|kind| [(kind, FORMAT), (kind, COMPRESSED)]) {
        if let Ok(record) = Record::decode(kind, format, data.clone()) {
            let (mut plain, mut out) = (Vec::new(), Vec::new());
            record.encode(&mut plain);
            compress(&plain, &mut out);
            finish_header(&mut out, 1, 0);
            let framed = Framed::at(&out.into(), 0, 1).expect("it was just sealed");
            assert_eq!(framed.decode().as_ref(), Ok(&record));
            // That a segment is closed takes no bytes.
            taken |= record != Record::Closed;
        }
    }
    if let Some(framed) = Framed::at(data, 0, 1) {
        taken |= framed.decode().is_ok();
    }
    taken
}

/// Returns a fuzzing sample: the record payload of a log entry that carries `batch`.
pub fn sample_records(batch: &Batch) -> Vec<u8> {
    let entry = Entry { log_id: crate::raft::log_id(3, 5), payload: Payload::Normal(batch.clone().into()) };
    let mut out = Vec::new();
    Record::Entry(entry).encode(&mut out);
    out.split_off(HEADER)
}
