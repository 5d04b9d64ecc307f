//! Deleted volumes that the node keeps for a while, so that the deletion of their claim can be undone (ADR 0124).
//!
//! To keep a volume, its folder is moved into a subfolder for kept volumes in the same volume directory. To restore it, the folder is moved
//! back. `retention` decides which kept volumes are removed.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use node_core::events::Recorder;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::{Code, Status};

use super::folder::{Deletion, Description, Folders};
use super::quota::Quotas;
use super::{DATA, IMAGE, retention};
use crate::driver::Result;
use crate::usage::fs_usage;

/// A deleted volume whose data is still there.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct KeptVolume {
    /// The index of the volume's directory among the node's volume directories.
    pub(super) root: usize,
    pub(super) device: Option<u64>,
    pub(super) handle: String,
    /// `NAMESPACE/NAME` of the volume's claim.
    pub(super) claim: String,
    pub(super) deletion: Deletion,
    pub(super) project: Option<u32>,
    /// The bytes that removing the volume frees on the disk.
    pub(super) bytes: u64,
    pub(super) inodes: u64,
    /// The unused part of the volume's quota, in bytes. That space is reserved for the volume again when it is restored.
    pub(super) unused_quota: u64,
}

/// The deleted volumes whose data is still kept, in all of the node's volume directories. Several of these directories may be on one disk.
pub(super) struct Kept {
    roots: Vec<Folders>,
    /// The lock that is held while a kept volume is added, restored or removed.
    lock: Mutex<()>,
    /// Notified when the node's capacity for volumes changes. All volume directories share this `Notify`.
    pub(super) changed: Arc<Notify>,
    /// The recorder of Events, with the name of the node.
    pub(super) recorder: OnceLock<(Recorder, String)>,
}

pub(super) fn device_of(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|about| about.dev())
}

impl Kept {
    pub(super) fn new(roots: &[PathBuf]) -> Kept {
        Kept {
            roots: roots.iter().map(|root| Folders::kept_in(root)).collect(),
            lock: Mutex::default(),
            changed: Arc::default(),
            recorder: OnceLock::new(),
        }
    }

    /// Returns all deleted local volumes whose data is still retained, in the order of their deletion.
    pub(super) fn all(&self) -> Vec<KeptVolume> {
        let mut all = Vec::new();
        for (root, folders) in self.roots.iter().enumerate() {
            let handles = folders.handles();
            all.extend(handles.filter_map(|handle| read(root, folders, handle)));
        }
        all.sort_by_key(|volume| volume.deletion.at);
        all
    }

    /// Returns the deleted volumes whose data is still kept on the same file system as `path`.
    pub(super) fn beside(&self, path: &Path) -> Vec<KeptVolume> {
        let (mut all, device) = (self.all(), device_of(path));
        all.retain(|volume| volume.device == device);
        all
    }

    /// Moves the deleted volume `handle` from the volume directory `from` into the subfolder in which deleted volumes are kept. The
    /// metadata beside the volume's data must already record the deletion.
    pub(super) fn add(&self, from: &Folders, handle: &str) -> Result<()> {
        self.remove("another volume of its name was deleted", |mut all| {
            all.retain(|volume| volume.handle == handle);
            all
        })?;
        self.remove("too many are kept", retention::over_limit)?;
        let _held = self.lock.lock();
        from.move_to(handle, &Folders::kept_in(from.root()))
    }

    /// Restores a deleted volume whose data was kept, by moving it back to the volume directory `to`. Fails if the volume has since been
    /// removed or replaced.
    pub(super) fn restore(&self, volume: &KeptVolume, to: &Folders) -> Result<()> {
        let _held = self.lock.lock();
        let (folders, handle) = (&self.roots[volume.root], &volume.handle);
        if folders.existing(handle)?.deletion.as_ref() != Some(&volume.deletion) {
            return Err(Status::aborted(format!("volume {handle} was replaced")));
        }
        self.changed.notify_one();
        folders.move_to(handle, to)?;
        folders.remove_root_if_empty();
        Ok(())
    }

    /// Permanently deletes the data of the retained volumes that `choose` selects from the list of all retained volumes, and returns the
    /// selected volumes.
    pub(super) fn remove(
        &self,
        reason: &str,
        choose: impl FnOnce(Vec<KeptVolume>) -> Vec<KeptVolume>,
    ) -> Result<Vec<KeptVolume>> {
        let _held = self.lock.lock();
        let chosen = choose(self.all());
        let mut outcome = Ok(());
        for volume in &chosen {
            // One that fails does not hold the space of the others.
            outcome = outcome.and(self.remove_one(volume, reason));
            self.changed.notify_one();
        }
        outcome.map(|()| chosen)
    }

    /// Frees space by removing the oldest deleted volumes whose data is still kept on the file system of `path`, until their `size` adds up
    /// to `needed`. Returns whether it removed any.
    pub(super) fn free(&self, path: &Path, needed: u64, size: fn(&KeptVolume) -> u64) -> Result<bool> {
        if needed == 0 {
            return Ok(false);
        }
        let device = device_of(path);
        let removed = self.remove("its space is needed", |mut all| {
            all.retain(|volume| volume.device == device);
            retention::to_free(all, needed, size)
        });
        Ok(!removed?.is_empty())
    }

    /// Frees `needed` bytes on the file system of `path` for a new volume of `claim`, by deleting volumes that were kept after their claims
    /// were deleted.
    ///
    /// If `claim` replaces a deleted claim of the same name, the kept volumes of its namespace are protected, so that an undo stays
    /// possible. If the other kept volumes do not free enough, it deletes nothing and fails.
    pub(super) fn make_room(&self, path: &Path, needed: u64, claim: &str) -> Result<()> {
        if needed == 0 {
            return Ok(());
        }
        let (device, mut waits_until) = (device_of(path), None);
        self.remove("its space is needed", |mut all| {
            all.retain(|volume| volume.device == device);
            let (spared, others) = retention::spared_by(claim, all);
            if others.iter().map(|volume| volume.bytes).sum::<u64>() < needed {
                waits_until = spared.iter().map(|volume| volume.deletion.until).max();
            }
            match waits_until {
                Some(_) => Vec::new(),
                None => retention::to_free(others, needed, |volume| volume.bytes),
            }
        })?;
        waits_until.map_or(Ok(()), |until| {
            Err(Status::unavailable(format!(
                "the space is taken by the data of the deleted claim {claim} or of others in its namespace, which is kept until {until}; \
                 get it back with `xebec undo`, or purge the kept data as \"Deleted volumes\" in the manual says"
            )))
        })
    }

    fn remove_one(&self, volume: &KeptVolume, reason: &str) -> Result<()> {
        let folders = &self.roots[volume.root];
        folders.remove(&volume.handle)?;
        folders.remove_root_if_empty();
        tracing::info!(
            volume = volume.handle,
            claim = volume.claim,
            reason,
            "removed the kept data of a deleted local volume"
        );
        if let Some((recorder, node)) = self.recorder.get()
            && Timestamp::now() < volume.deletion.until
        {
            let message = format!("Removed the data of the deleted claim {} early: {reason}", volume.claim);
            recorder.node(node, true, "KeptVolumeRemoved", message);
        }
        let quota = volume.project.zip(Quotas::of(folders.root()));
        quota.map_or(Ok(()), |(project, quotas)| quotas.limit(project, 0))
    }
}

fn read(root: usize, folders: &Folders, handle: String) -> Option<KeptVolume> {
    let folder = folders.path(&handle).ok()?;
    let description = match folders.read(&handle) {
        Ok(found) => found?,
        // No claim can get it back, so it counts as expired.
        Err(status) if status.code() == Code::DataLoss => Description::default(),
        Err(_) => return None,
    };
    let (bytes, inodes) = match description.project {
        Some(_) => {
            let usage = fs_usage(&folder.join(DATA)).unwrap_or_default();
            let [bytes, inodes] =
                [usage.bytes, usage.inodes].map(|amount| amount.map_or(0, |amount| amount.used.unsigned_abs()));
            (bytes.min(description.bytes), inodes)
        }
        None => {
            let image = folder.join(IMAGE).metadata();
            (image.map_or(0, |image| image.blocks() * 512), 0)
        }
    };
    Some(KeptVolume {
        root,
        device: device_of(&folder),
        handle,
        claim: description.claim,
        deletion: description.deletion.unwrap_or_default(),
        project: description.project,
        bytes,
        inodes,
        unused_quota: description.project.map_or(0, |_| description.bytes - bytes),
    })
}
