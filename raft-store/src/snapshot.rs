//! State snapshots: a member's whole state as one stream or file, for lagging members and for backups.
//!
//! `format` is the encoding, `source` produces the stream from a consistent view, `file` reads and verifies a file, `receive` builds a
//! state directory from chunks, and `load` from a file. This module must not know how the bytes are transported.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/snap`.

mod file;
mod format;
mod fuzzing;
mod load;
mod lookup;
mod receive;
mod source;

pub use file::verify;
pub use format::{Header, decode_foreign_block, encode_rows};
pub use fuzzing::{fix_checksums, sample_file};
pub use load::load;
pub use lookup::SnapshotLookup;
pub use receive::{Received, Receiver};
pub use source::{References, SnapshotStream, Source};

use std::path::PathBuf;

use crate::mvcc::engine::EngineError;

/// Why a snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("cannot use the snapshot {}: {source}", .path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("the snapshot {} is damaged: offset {offset}: {reason}", .path.display())]
    Damaged { path: PathBuf, offset: u64, reason: String },
    #[error("the snapshot {} has format {found}, this program reads format {supported}", .path.display())]
    Format { path: PathBuf, found: u32, supported: u32 },
    #[error("the snapshot {} is of cluster {found:x}, not {expected:x}", .path.display())]
    OtherCluster { path: PathBuf, found: u64, expected: u64 },
    #[error(transparent)]
    State(#[from] EngineError),
}
