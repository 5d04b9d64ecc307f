//! One snapshot on its way into a file.

use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use file_util::atomic_file::Draft;
use futures::{Stream, TryStreamExt};
use raft_store::SnapshotStatus;
use tokio::task::spawn_blocking;

/// Saves beside the file, checks what came, and only then gives it its name: nobody takes half a snapshot for a backup.
pub async fn save(
    file: &Path,
    mut blocks: impl Stream<Item = Result<Bytes>> + Unpin,
) -> Result<SnapshotStatus> {
    let file = file.to_owned();
    let mut draft = spawn_blocking(move || Draft::create(&file, 0o600)).await??;
    while let Some(block) = blocks
        .try_next()
        .await
        .context("the snapshot stream was interrupted")?
    {
        draft = spawn_blocking(move || draft.append(&block).map(|()| draft)).await??;
    }
    spawn_blocking(move || {
        let status = super::status(draft.path())
            .context("the received snapshot is incomplete or corrupt")?;
        draft.finish()?;
        anyhow::Ok(status)
    })
    .await?
}
