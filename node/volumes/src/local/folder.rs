//! Manages the folder of each local volume, `HANDLE/`, which holds the volume's data and a metadata file.
//!
//! A new folder is created as `.new-HANDLE` and then renamed to its final name. Before removal, it is renamed to `.gone-HANDLE`. So a crash
//! leaves either a complete volume or none, and `sweep` removes the leftovers. This module must not depend on the format of a volume's
//! data.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use file_util::atomic_file;
use jiff::Timestamp;
use node_core::removal::remove_tree;
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::driver::Result;

const DESCRIPTION: &str = "volume.json";
const NEW: &str = ".new-";
const GONE: &str = ".gone-";
/// The name of the directory that holds the folders of deleted volumes whose data is kept for a while. Its prefix `.gone-` makes agents
/// older than 0.4, which would otherwise never free that space, remove it at their start. It cannot collide with a volume's folder, because
/// no volume handle begins with `_`.
const KEPT: &str = ".gone-_kept";
/// The maximum length of a volume handle in bytes, the same as for the names of PersistentVolumes.
const MAX_HANDLE_BYTES: usize = 253;

/// The metadata of a local volume, which is stored beside its data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Description {
    /// The volume's size in bytes, as it was granted to its claim.
    pub(super) bytes: u64,
    /// The file system type, or `None` for a raw device.
    pub(super) fs_type: Option<String>,
    /// `NAMESPACE/NAME` of the claim that the volume was created for, so that somebody who looks for lost data can identify it.
    #[serde(default)]
    pub(super) claim: String,
    /// The id of the file system project quota that limits the volume's size. It is `None` for a volume in an image file, whose size is
    /// already fixed by that file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) project: Option<u32>,
    /// Whether a pod may have written to the volume.
    #[serde(default)]
    pub(super) used: bool,
    /// The record of the volume's deletion. It is set when the volume is deleted, and cleared when a pod uses the volume again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) deletion: Option<Deletion>,
}

/// The record of a deleted volume whose data is still retained: the UID of the claim that can restore it, the time of the deletion, and the
/// time until which the data is retained.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Deletion {
    pub(super) claim_uid: String,
    pub(super) at: Timestamp,
    pub(super) until: Timestamp,
}

/// The root directory that holds one folder for each local volume.
pub(super) struct Folders {
    root: PathBuf,
}

/// Returns a function that converts an I/O error at this path to a gRPC status.
pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> Status {
    let path = path.display().to_string();
    move |error| match error.kind() {
        io::ErrorKind::StorageFull => Status::resource_exhausted(format!("{path}: {error}")),
        _ => Status::internal(format!("{path}: {error}")),
    }
}

/// Returns the folders of all local volumes below `root`, including those whose metadata file is damaged.
pub(super) fn volumes_in(root: &Path) -> io::Result<Vec<PathBuf>> {
    let all = std::fs::read_dir(root)?.flatten().map(|entry| entry.path());
    Ok(all.filter(|path| path.join(DESCRIPTION).exists()).collect())
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Marks a point between two steps at which the machine may crash. Tests inject crashes here.
fn step() -> io::Result<()> {
    #[cfg(test)]
    tests::perhaps_crash()?;
    Ok(())
}

impl Folders {
    /// Opens the volume folders below `root`, which is created if it is missing. Only the administrator may read it.
    pub(super) fn open(root: &Path) -> Result<Folders> {
        let mut private = DirBuilder::new();
        private.recursive(true).mode(0o700);
        private.create(root).map_err(failed(root))?;
        let root = root.canonicalize().map_err(failed(root))?;
        Ok(Folders { root })
    }

    /// Returns a handle to the folders below `root` in which deleted volumes are retained.
    pub(super) fn kept_in(root: &Path) -> Folders {
        let root = root.join(KEPT);
        Folders { root }
    }

    pub(super) fn remove_root_if_empty(&self) {
        let _ = std::fs::remove_dir(&self.root);
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of a volume's folder, whether or not it exists.
    pub(super) fn path(&self, handle: &str) -> Result<PathBuf> {
        let is_name = |c: u8| c.is_ascii_alphanumeric() || b"-._".contains(&c);
        let begins = handle.bytes().next().is_some_and(|c| c.is_ascii_alphanumeric());
        if begins && handle.len() <= MAX_HANDLE_BYTES && handle.bytes().all(is_name) {
            Ok(self.root.join(handle))
        } else {
            Err(Status::invalid_argument(format!("{handle:?} is not a valid handle of a local volume")))
        }
    }

    /// Reads the metadata file of the local volume `handle`. Returns `None` if there is no such volume.
    pub(super) fn read(&self, handle: &str) -> Result<Option<Description>> {
        let path = self.path(handle)?.join(DESCRIPTION);
        match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text)
                .map(Some)
                .map_err(|error| Status::data_loss(format!("{}: {error}", path.display()))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&path)(error)),
        }
    }

    /// Returns the volume's description, or a `NotFound` error if there is no such volume.
    pub(super) fn existing(&self, handle: &str) -> Result<Description> {
        let absent = || Status::not_found(format!("volume {handle} is not on this node"));
        self.read(handle)?.ok_or_else(absent)
    }

    /// Returns the names of all entries in the root folder, including entries that are not volumes.
    pub(super) fn handles(&self) -> impl Iterator<Item = String> {
        let entries = std::fs::read_dir(&self.root).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok())
    }

    /// Returns the handle and description of every volume whose description can be read.
    pub(super) fn all(&self) -> Vec<(String, Description)> {
        let one = |name: String| Some((name.clone(), self.read(&name).ok()??));
        self.handles().filter_map(one).collect()
    }

    /// Creates a volume that does not exist yet. `fill` writes its data into the folder, and syncs it to the disk.
    pub(super) fn create(
        &self,
        handle: &str,
        description: &Description,
        fill: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<()> {
        let location = self.path(handle)?;
        let beside = self.root.join(format!("{NEW}{handle}"));
        remove_tree(&beside).map_err(failed(&beside))?;
        let made = self.make(&location, &beside, description, fill);
        if made.is_err() && step().is_ok() {
            let _ = remove_tree(&beside);
        }
        made
    }

    fn make(
        &self,
        location: &Path,
        beside: &Path,
        description: &Description,
        fill: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<()> {
        let failed = failed(location);
        let mut private = DirBuilder::new();
        private.mode(0o700).create(beside).map_err(&failed)?;
        step().map_err(&failed)?;
        fill(beside)?;
        step().map_err(&failed)?;
        let rest = || {
            write(beside, description)?;
            step()?;
            std::fs::rename(beside, location)?;
            step()?;
            sync(&self.root)
        };
        rest().map_err(failed)
    }

    /// Overwrites the metadata that is stored beside the data of the local volume `handle` with `description`.
    pub(super) fn describe(&self, handle: &str, description: &Description) -> Result<()> {
        let location = self.path(handle)?;
        write(&location, description).map_err(failed(&location))
    }

    /// Moves the folder of the volume `handle` to `other`, which must be on the same file system. The move is atomic: after a crash the
    /// volume is either at its old place or in `other`.
    pub(super) fn move_to(&self, handle: &str, other: &Folders) -> Result<()> {
        let (from, to) = (self.path(handle)?, Folders::open(&other.root)?.path(handle)?);
        let work = || {
            std::fs::rename(&from, &to)?;
            sync(&other.root)?;
            sync(&self.root)
        };
        work().map_err(failed(&from))
    }

    /// Removes a volume with all its data. It is not an error if the volume does not exist.
    pub(super) fn remove(&self, handle: &str) -> Result<()> {
        let (location, gone) = (self.path(handle)?, self.root.join(format!("{GONE}{handle}")));
        let work = || {
            remove_tree(&gone)?;
            step()?;
            match std::fs::rename(&location, &gone) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                renamed => renamed?,
            }
            step()?;
            sync(&self.root)?;
            step()?;
            remove_tree(&gone)
        };
        work().map_err(failed(&location))
    }

    /// Removes the volumes that a crash has left half created or half removed. It must be called before any other method.
    pub(super) fn sweep(&self) -> io::Result<()> {
        for entry in std::fs::read_dir(&self.root)? {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name == KEPT {
                Folders::kept_in(&self.root).sweep()?;
            } else if name.starts_with(NEW) || name.starts_with(GONE) {
                let path = entry.path();
                tracing::info!(path = %path.display(), "removing the remains of a local volume");
                if let Err(error) = remove_tree(&path) {
                    tracing::warn!(%error, path = %path.display(), "failed to remove the remains of a local volume; retrying at the next start");
                }
            }
        }
        Ok(())
    }
}

/// Writes a volume's description atomically, so that a crash leaves either the old text or the new one.
fn write(folder: &Path, description: &Description) -> io::Result<()> {
    let mut draft = atomic_file::Draft::create(&folder.join(DESCRIPTION), 0o600)?;
    draft.append(&serde_json::to_vec_pretty(description)?)?;
    step()?;
    draft.finish()?;
    step()
}

#[cfg(test)]
#[path = "folder_tests.rs"]
mod tests;
