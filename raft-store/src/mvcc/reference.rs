//! The stored form of a `current` row that refers to the value in its change's `rev` row (ADR 0151). Pure.
//!
//! Only the engine sees this form. It returns whole rows to all readers, so snapshots and hashes are the same with and without it.
//!
//! | Bytes | Content |
//! |---|---|
//! | 1 | [`FORMAT`]; a whole row begins with 1 |
//! | 12 | the key of the `rev` row, which ends with the value |
//! | 4 | the length of the value |
//! | 4 | the CRC-32C of the whole row |
//! | the rest | the whole row up to its value |
//!
//! A compaction removes a `rev` row only after a later change has replaced the `current` row, so a reference never outlives its target.

use super::engine::{Family, WriteSet};
use super::keys;
use super::record::Current;
use crate::codec::DecodeError;

const FORMAT: u8 = 2;

/// Encodes `row` of the column family `current` as a reference to the copy of its value in the column family `rev`. Returns `None` if
/// `writes` does not put that value into `rev`.
pub fn encode(row: &[u8], writes: &WriteSet) -> Option<Vec<u8>> {
    let (current, value_at) = Current::decode_head(row).ok()?;
    let (head, value) = row.split_at(value_at);
    let target = keys::revision_key(current.modified);
    let change = writes.family(Family::Rev).get(&target[..])?.as_ref()?;
    let len = u32::try_from(value.len()).ok()?.to_le_bytes();
    let checksum = crc32c::crc32c(row).to_le_bytes();
    change.ends_with(value).then(|| [&[FORMAT][..], &target, &len, &checksum, head].concat())
}

pub struct Reference<'a> {
    /// The key of the row in the column family `rev` that holds the referenced value.
    pub target: &'a [u8; 12],
    /// The size of the referenced value in bytes.
    pub len: u32,
    checksum: u32,
    /// The whole row up to its value.
    pub head: &'a [u8],
}

impl<'a> Reference<'a> {
    /// Decodes a stored row of the column family `current` that only refers to a value stored elsewhere. Returns `None` if the row is not
    /// such a reference.
    pub fn decode(stored: &'a [u8]) -> Option<Self> {
        let (target, rest) = stored.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (checksum, head) = rest.split_first_chunk()?;
        Some(Self { target, len: u32::from_le_bytes(*len), checksum: u32::from_le_bytes(*checksum), head })
    }

    /// Returns the full row that this reference stands for. `change` is the row that the column family `rev` holds under the key
    /// [`Self::target`], and contains the value. Fails if that row is missing or has a different value.
    pub fn resolve(&self, change: Option<&[u8]>) -> Result<Vec<u8>, DecodeError> {
        let change = change.ok_or(DecodeError("the change with the value is missing"))?;
        let value_at = change.len().saturating_sub(self.len as usize);
        let row = [self.head, &change[value_at..]].concat();
        if crc32c::crc32c(&row) != self.checksum {
            return Err(DecodeError("the change has another value"));
        }
        Ok(row)
    }
}
