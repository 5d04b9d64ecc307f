//! The Raft log on disk: append-only segments, one flusher thread, and one `fdatasync` for all pending writes (group commit).
//!
//! `record` and `compression` are the format, `segment` manages the files, `spare` preallocates them, `appender` writes to the last one,
//! `recover` reads the log at a start, `flusher` is the only writer, and `storage` is the interface to openraft.
//! This module must not know what the entries mean.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/storage/wal`.

mod align;
mod appender;
mod compression;
#[cfg(test)]
mod compression_test;
pub mod entry;
mod flusher;
mod fuzzing;
mod handle;
mod head;
mod offline;
mod record;
mod recover;
#[cfg(test)]
mod recover_test;
mod segment;
mod spare;
mod state;
mod storage;

pub use fuzzing::{fix_checksums, recover_foreign, sample_segments};
pub use handle::{EntryMark, LogHandle};
pub use head::{create_empty, is_unused};
pub use offline::Offline;
pub use record::{decode_foreign, sample_records};
pub use segment::preallocate;
pub use storage::LogStorage;
