//! Fuzzing inputs for the reader of snapshot files: a valid file, and mutated files whose checksums have been corrected.

use sha2::{Digest, Sha256};

use super::format::{self, BLOCK_HEADER, FORMAT, Header, MAGIC, Rows, Totals};
use crate::mvcc::engine::Family;

/// Returns a fuzzing sample: a valid snapshot file with two rows.
pub fn sample_file() -> Vec<u8> {
    let header = Header {
        format: FORMAT,
        cluster_id: 1,
        member_id: 2,
        term: 3,
        index: 300,
        membership: Default::default(),
        revision: 9,
        compacted: 4,
    };
    let mut out = MAGIC.to_vec();
    format::put_header(&mut out, &header);
    let mut totals = Totals::default();
    for family in [Family::Current, Family::Rev] {
        let mut rows = Rows::new(family);
        rows.push(b"key", b"value");
        rows.put(&mut out);
        totals.rows += 1;
        totals.bytes += 8;
    }
    let written = out.len() as u64;
    format::put_end(&mut out, written, totals);
    let digest = Sha256::digest(&out);
    out.extend_from_slice(&digest);
    out
}

/// Recomputes the checksums in a fuzzed snapshot file: that of each complete block, and the SHA-256 at the end of the file.
pub fn fix_checksums(file: &mut Vec<u8>) {
    let mut at = MAGIC.len();
    while let Some(raw) = file.get(at..).and_then(<[u8]>::first_chunk::<BLOCK_HEADER>) {
        let (kind, len, _) = format::parse_block_header(raw);
        let payload = at + BLOCK_HEADER;
        let end = payload + len as usize;
        let Some(content) = file.get(payload..end) else {
            break;
        };
        let sum = format::checksum(kind, content);
        file[at + 8..payload].copy_from_slice(&sum.to_le_bytes());
        at = end;
        if kind == format::END {
            break;
        }
    }
    file.truncate(at);
    let digest = Sha256::digest(file.as_slice());
    file.extend_from_slice(&digest);
}
