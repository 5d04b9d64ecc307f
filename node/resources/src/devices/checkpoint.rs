//! A checkpoint of device state: a file that is replaced atomically and records the boot in which it was written.
//!
//! Upstream: `pkg/kubelet/checkpointmanager`.

use std::io;
use std::path::PathBuf;

use file_util::atomic_file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Debug, thiserror::Error)]
#[error("failed to write checkpoint: {0}")]
pub struct CheckpointError(io::Error);

#[derive(Serialize, Deserialize)]
struct File<T> {
    boot_id: String,
    state: T,
}

pub(super) struct Checkpoint {
    pub(super) path: PathBuf,
    pub(super) boot_id: String,
}

impl Checkpoint {
    /// Loads the device state from the checkpoint file. If the file was written before the last reboot, `after_reboot` is applied to the
    /// state. If the file is unreadable, the result is the default state.
    pub(super) fn load<T: DeserializeOwned + Default>(&self, after_reboot: fn(&mut T)) -> T {
        let read = || -> io::Result<File<T>> { Ok(serde_json::from_slice(&std::fs::read(&self.path)?)?) };
        match read() {
            Ok(File { boot_id, mut state }) => {
                if boot_id != self.boot_id {
                    after_reboot(&mut state);
                }
                state
            }
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(%error, path = %self.path.display(), "failed to read the checkpoint; rebuilding it from the running containers");
                }
                T::default()
            }
        }
    }

    /// Writes `state` durably to the device checkpoint file, unless the file already has this content.
    pub(super) fn save(&self, state: &impl Serialize) -> Result<(), CheckpointError> {
        let boot_id = self.boot_id.clone();
        let write = || -> io::Result<()> {
            let bytes = serde_json::to_vec(&File { boot_id, state })?;
            Ok(atomic_file::write(&self.path, bytes, 0o600)?)
        };
        write().map_err(CheckpointError)
    }

    /// Saves the device checkpoint, and only logs a failure, because a full disk must not keep a pod from ending. Use it for changes that
    /// the agent would make again at its next start.
    pub(super) fn save_or_warn(&self, state: &impl Serialize) {
        if let Err(error) = self.save(state) {
            tracing::warn!(%error, "the checkpoint of devices is out of date");
        }
    }
}
