//! Checkpoints on disk of the last known Services and nodes, for a start while no master responds.
//!
//! A checkpoint may be stale or missing, as after a full disk. It is used to restore missing state, and never overrides existing state.

use std::path::{Path, PathBuf};
use std::time::Duration;

use file_util::atomic_file;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The minimum interval between two writes of a checkpoint file.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// The limit on the average rate at which a checkpoint file is written, in bytes per second. A large checkpoint is therefore written less
/// often, so that a busy cluster does not wear out the disks of its nodes.
const BYTES_PER_SECOND: u64 = 50_000;

/// A JSON file in `DATA_DIR/agent/network` that saves network state, such as the last known Services or nodes, for the agent's next start.
#[derive(Debug, Clone)]
pub(crate) struct Checkpoint(PathBuf);

impl Checkpoint {
    pub(crate) fn new(agent_dir: &Path, name: &str) -> Checkpoint {
        Checkpoint(agent_dir.join("network").join(name))
    }

    /// Reads the checkpoint, or returns `None` if it is missing or unreadable.
    pub(crate) fn load<T: DeserializeOwned>(&self) -> Option<T> {
        let parsed = serde_json::from_slice(&std::fs::read(&self.0).ok()?);
        let path = self.0.display();
        let parsed =
            parsed.inspect_err(|error| tracing::warn!(%path, %error, "ignoring an unreadable network checkpoint"));
        parsed.ok()
    }

    /// Writes the checkpoint and returns its size in bytes.
    pub(crate) fn save(&self, value: &impl Serialize) -> std::io::Result<u64> {
        let bytes = serde_json::to_vec(value)?;
        atomic_file::write_private(&self.0, &bytes)?;
        Ok(bytes.len() as u64)
    }

    pub(crate) fn remove(&self) {
        // One that stays is as stale as any checkpoint may be.
        let _ = std::fs::remove_file(&self.0);
    }

    /// Periodically writes the value that `current` returns to this checkpoint file if it has changed, and does so once more when `stop` is
    /// cancelled. Nothing is written while `current` returns `None`.
    pub(crate) async fn keep_saved<T>(&self, stop: &CancellationToken, current: impl Fn() -> Option<T>)
    where
        T: Serialize + PartialEq + Send + 'static,
    {
        let (mut saved, mut interval, mut failing) = (None, MIN_INTERVAL, false);
        while !stop.is_cancelled() {
            stop.run_until_cancelled(sleep(interval)).await;
            interval = MIN_INTERVAL;
            let Some(value) = current().filter(|value| saved.as_ref() != Some(value)) else {
                continue;
            };
            let file = self.clone();
            let written = tokio::task::spawn_blocking(move || (file.save(&value), value)).await;
            match written {
                Ok((Ok(bytes), value)) => {
                    (saved, failing) = (Some(value), false);
                    interval = interval.max(Duration::from_secs(bytes / BYTES_PER_SECOND));
                }
                Ok((Err(error), _)) if !failing => {
                    tracing::warn!(%error, "failed to write the network checkpoint");
                    failing = true;
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn network_checkpoint_is_saved_on_stop_and_ignored_if_its_file_is_corrupt() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, stop) = (Checkpoint::new(dir.path(), "a.json"), CancellationToken::new());
        assert_eq!(file.load::<u8>(), None);
        tokio::join!(biased; file.keep_saved(&stop, || Some(7_u8)), async { stop.cancel() });
        assert_eq!(file.load(), Some(7_u8));
        std::fs::write(&file.0, "[7,").expect("damaged");
        assert_eq!(file.load::<u8>(), None);
    }
}
