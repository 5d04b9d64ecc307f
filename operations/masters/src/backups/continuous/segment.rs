//! The format of a backup segment: changes with their times, as gzip-compressed protobuf. The checksum and length in the gzip format reveal
//! damage. This module does no I/O.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::{GzDecoder, GzEncoder};
use jiff::Timestamp;
use prost::Message;
use raft_store::{Event, EventKind, KeyValue};

use super::error::Damage;
use super::names::SegmentName;

const FORMAT: u32 = 1;

#[derive(Message)]
pub struct Segment {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(string, tag = "2")]
    path: String,
    /// The changes to the store that this backup segment records, in order. All changes of one revision are in the same segment.
    #[prost(message, repeated, tag = "3")]
    pub changes: Vec<Change>,
    /// The time to live, in seconds, of each store lease that a change in this segment refers to, by lease ID.
    #[prost(btree_map = "int64, int64", tag = "4")]
    pub leases: BTreeMap<i64, i64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Change {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(int64, tag = "2")]
    unix_millis: i64,
    #[prost(bytes = "bytes", tag = "3")]
    pub key: Bytes,
    #[prost(bool, tag = "4")]
    is_deletion: bool,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
    #[prost(int64, tag = "6")]
    create_revision: i64,
    #[prost(int64, tag = "7")]
    version: i64,
    #[prost(int64, tag = "8")]
    pub lease: i64,
}

impl Change {
    pub fn new(Event { kind, kv, .. }: &Event, time: Timestamp) -> Self {
        Self {
            revision: kv.mod_revision,
            unix_millis: time.as_millisecond(),
            key: kv.key.clone(),
            is_deletion: *kind == EventKind::Delete,
            value: kv.value.clone(),
            create_revision: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
        }
    }

    pub fn time(&self) -> Timestamp {
        Timestamp::from_millisecond(self.unix_millis).unwrap_or(Timestamp::MAX)
    }

    pub fn to_event(&self) -> (EventKind, KeyValue) {
        let kv = KeyValue {
            key: self.key.clone(),
            create_revision: self.create_revision,
            mod_revision: self.revision,
            version: self.version,
            value: self.value.clone(),
            lease: self.lease,
        };
        (if self.is_deletion { EventKind::Delete } else { EventKind::Put }, kv)
    }
}

impl Segment {
    pub fn pack(mut self, name: &SegmentName) -> Bytes {
        (self.format, self.path) = (FORMAT, name.path());
        let mut packed = Vec::new();
        GzEncoder::new(&self.encode_to_vec()[..], Compression::fast())
            .read_to_end(&mut packed)
            .expect("memory can be read");
        packed.into()
    }

    pub fn unpack(name: &SegmentName, packed: &[u8]) -> Result<Self, Damage> {
        let mut plain = Vec::new();
        GzDecoder::new(packed).read_to_end(&mut plain)?;
        // A slice is copied from, so a change that a restore keeps does not hold its whole segment in memory.
        match Self::decode(&plain[..])? {
            segment if segment.format != FORMAT => Err(Damage::Format(segment.format)),
            segment if segment.path != name.path() => Err(Damage::Name),
            segment => Ok(segment),
        }
    }
}
