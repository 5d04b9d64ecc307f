//! The operations on deleted volumes whose data is still kept. They are requested by the leading master, by an administrator or by the
//! eviction manager. This module also has the loop that removes such volumes when their retention time ends.

use std::path::Path;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use node_core::events::Recorder;
use node_core::thresholds::Resource;
use tonic::{Code, Status};

use super::folder::{Deletion, Description};
use super::kept::KeptVolume;
use super::retention::{self, Expiry};
use super::{IMAGE, LocalVolumes, Node, ProvisionedVolume, filesystem, folder, image};
use crate::driver::Result;
use crate::exec::blocking;

/// The interval at which the age of retained deleted volumes, and the free space on their disk, are checked.
const CHECK_PERIOD: Duration = Duration::from_secs(10);

/// A request to keep the data of a deleted volume for some time. It names the claim that the volume belonged to, and how long the data is
/// kept.
#[derive(Debug, Clone)]
pub struct KeepRequest {
    /// `NAMESPACE/NAME` of the claim.
    pub claim: String,
    pub claim_uid: String,
    pub duration: Duration,
}

impl LocalVolumes {
    /// Sets the recorder for the Events that the Node gets when the retained data of a deleted volume is removed before its retention
    /// period ends.
    pub fn record_events(&self, recorder: Recorder) {
        let node = &self.current;
        node.kept.recorder.get_or_init(|| (recorder, node.name.clone()));
    }

    /// Deletes the volume `handle`, but retains its data for a later restore if possible. Returns the time until which the data is
    /// retained, or `None` if it is not retained. Fails if the volume is still in use.
    pub async fn keep(&self, handle: &str, request: KeepRequest) -> Result<Option<Timestamp>> {
        let own = handle.to_string();
        self.work(handle, move |node| node.keep(&own, &request)).await
    }

    /// Restores the deleted or orphaned volume of the claim with this UID, and returns its handle and the volume. It never creates a new volume.
    pub async fn restore(&self, claim_uid: &str) -> Result<(String, ProvisionedVolume)> {
        let (all, uid) = (self.clone(), claim_uid.to_owned());
        blocking(move || {
            let is_it = |deletion: &Deletion| !uid.is_empty() && deletion.claim_uid == uid;
            let nodes: Vec<_> = all.nodes().collect();
            let kept = all.current.kept.all();
            if let Some(volume) = kept.iter().rfind(|volume| is_it(&volume.deletion)) {
                let handle = &volume.handle;
                nodes[volume.root].alone(handle, |node| {
                    if nodes.iter().any(|node| node.has(handle)) {
                        let message = format!("another volume on this node is named {handle}");
                        return Err(Status::failed_precondition(message));
                    }
                    let _guard = node.space.lock();
                    node.keep.admit_restored(node.unpromised()?, volume.unused_quota)?;
                    node.kept.restore(volume, &node.folders)
                })?;
            }
            // This also finds what an earlier call brought back, and a volume that has only lost its PersistentVolume, as by a restore.
            for node in nodes {
                for (handle, description) in node.folders.all() {
                    if description.deletion.as_ref().map_or(handle.strip_prefix("pvc-") == Some(&uid), is_it) {
                        if description.project.is_none() {
                            node.take_again(&handle, &description);
                        }
                        let made = node.made(&handle, description, true)?;
                        return Ok((handle, made));
                    }
                }
            }
            Err(Status::not_found("no data of this claim is kept"))
        })
        .await
    }

    /// Deletes the kept data of claims at once, and returns their names. `pattern` is `NAMESPACE/NAME`, `NAMESPACE/*` or `*`.
    pub async fn purge(&self, pattern: &str) -> Result<Vec<String>> {
        if pattern != "*" && !pattern.contains('/') {
            return Err(Status::invalid_argument(format!(
                "claim: {pattern:?} must be NAMESPACE/NAME, NAMESPACE/* or *"
            )));
        }
        let (kept, pattern) = (self.current.kept.clone(), pattern.to_owned());
        blocking(move || {
            let removed = kept.remove("it was purged", |mut all| {
                all.retain(|volume| retention::matches(&pattern, volume));
                all
            });
            Ok(removed?.into_iter().map(|volume| volume.claim).collect())
        })
        .await
    }

    /// Frees `needed` bytes or inodes on the file system of `path`, by removing the data that is still kept of deleted volumes. Returns
    /// whether it removed any.
    pub async fn reclaim(&self, path: &Path, resource: Resource, needed: u64) -> bool {
        let size: fn(&KeptVolume) -> u64 = match resource {
            Resource::Disk => |volume| volume.bytes,
            _ => |volume| volume.inodes,
        };
        let (kept, path) = (self.current.kept.clone(), path.to_owned());
        let freed = blocking(move || kept.free(&path, needed, size)).await;
        freed.inspect_err(warn).unwrap_or_default()
    }

    /// Periodically removes the retained data of deleted volumes when its retention time has ended, or earlier if its disk is running out
    /// of space. Never returns.
    pub async fn expire(self) {
        let mut expiry = Expiry::new(Timestamp::now(), Instant::now());
        loop {
            tokio::time::sleep(CHECK_PERIOD).await;
            expiry.advance(Timestamp::now(), Instant::now());
            let all = self.clone();
            if let Err(status) = blocking(move || all.remove_due(expiry)).await {
                warn(&status);
            }
        }
    }

    pub(super) fn remove_due(&self, expiry: Expiry) -> Result<()> {
        let kept = &self.current.kept;
        if kept.all().is_empty() {
            return Ok(());
        }
        let expired = kept.remove("expired", |mut all| {
            all.retain(|volume| expiry.has_passed(volume.deletion.until));
            all
        });
        // The file system may count that space as free only in a moment.
        if expired.as_ref().is_ok_and(|removed| !removed.is_empty()) {
            return Ok(());
        }
        for node in self.nodes() {
            let disk = node.unpromised()?;
            let needed = node.keep.for_kept(disk.all).saturating_sub(disk.free);
            if kept.free(node.folders.root(), needed, |volume| volume.bytes)? {
                break;
            }
        }
        expired.map(drop)
    }
}

fn warn(status: &Status) {
    tracing::warn!(error = status.message(), "failed to remove the kept data of a deleted local volume");
}

/// Frees the disk blocks of a volume's image file that hold no data.
fn release_unused(image: &Path, description: &Description) -> Result<()> {
    let free = match &description.fs_type {
        Some(name) if description.used => filesystem::kind(name)?.free_ranges(image),
        _ => Ok(Vec::new()),
    };
    image::release_unused(image, free.as_deref().unwrap_or_default()).map_err(folder::failed(image))?;
    free.map(drop)
}

impl Node {
    fn keep(&self, handle: &str, request: &KeepRequest) -> Result<Option<Timestamp>> {
        self.release(handle)?;
        match self.move_to_kept(handle, request) {
            // It has moved already, its description is damaged, or the disk is full.
            Err(status) if [Code::NotFound, Code::DataLoss, Code::ResourceExhausted].contains(&status.code()) => {
                self.delete(handle)?;
            }
            moved => moved?,
        }
        self.changed.notify_one();
        let all = self.kept.all().into_iter().map(|volume| volume.deletion);
        let own = all.filter(|deletion| deletion.claim_uid == request.claim_uid);
        Ok(own.map(|deletion| deletion.until).max())
    }

    fn move_to_kept(&self, handle: &str, request: &KeepRequest) -> Result<()> {
        let at = Timestamp::now();
        let until = at.as_second().saturating_add_unsigned(request.duration.as_secs());
        let description = Description {
            claim: request.claim.clone(),
            deletion: Some(Deletion {
                claim_uid: request.claim_uid.clone(),
                at,
                until: Timestamp::from_second(until).unwrap_or(Timestamp::MAX),
            }),
            ..self.folders.existing(handle)?
        };
        if description.project.is_none()
            && let Err(error) = release_unused(&self.folders.path(handle)?.join(IMAGE), &description)
        {
            tracing::warn!(
                volume = handle,
                error = error.message(),
                "failed to free the unused blocks of a deleted local volume"
            );
        }
        self.folders.describe(handle, &description)?;
        self.kept.add(&self.folders, handle)
    }
}
