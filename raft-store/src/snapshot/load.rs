//! Builds a state directory from a snapshot file, beside the current state, and makes it durable before it is used.

use std::path::Path;

use super::SnapshotError;
use super::file::{self, Summary};
use crate::engine::{Bulk, Engine};

/// Builds a database from the snapshot file in the empty or absent directory `to`. On success every checksum has been verified; after an
/// error the directory is unusable.
pub fn load(
    path: &Path,
    skip_digest: bool,
    to: &Path,
    block_cache_bytes: usize,
) -> Result<(Engine, Summary), SnapshotError> {
    let engine = Engine::open(to, block_cache_bytes)?;
    let mut bulk = Bulk::new(&engine);
    let summary = file::read(path, skip_digest, &mut |family, rows| {
        for (key, value) in &rows {
            bulk.put(family, key, value)?;
        }
        Ok(())
    })?;
    bulk.finish()?;
    engine.flush()?;
    Ok((engine, summary))
}
