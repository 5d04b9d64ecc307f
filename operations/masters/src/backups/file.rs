//! Saves a streamed snapshot to a file.

use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use file_util::atomic_file::Draft;
use futures::{Stream, TryStreamExt};
use raft_store::SnapshotStatus;
use tokio::task::spawn_blocking;

/// Saves a snapshot to a temporary file beside `file`, verifies it, and only then renames it, so that a partial snapshot is never mistaken
/// for a backup.
pub async fn save(file: &Path, mut blocks: impl Stream<Item = Result<Bytes>> + Unpin) -> Result<SnapshotStatus> {
    let file = file.to_owned();
    let mut draft = spawn_blocking(move || Draft::create(&file, 0o600)).await??;
    while let Some(block) = blocks.try_next().await.context("the snapshot stream was interrupted")? {
        draft = spawn_blocking(move || draft.append(&block).map(|()| draft)).await??;
    }
    spawn_blocking(move || {
        let status = super::status(draft.path()).context("the received snapshot is incomplete or corrupt")?;
        draft.finish()?;
        anyhow::Ok(status)
    })
    .await?
}
