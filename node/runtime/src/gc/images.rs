//! Image garbage collection: deletes unused images that exceed the maximum age, and further unused images until the disk has enough space
//! again.
//!
//! It keeps the images that `policy` protects, and those that a container or an unfinished pod of this node needs.

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;
use std::time::Instant;

use file_util::disk_space;
use file_util::disk_space::DiskSpace;
use k8s_cri::v1::Image;
use node_core::{metrics, spec};
use tonic::{Code, Status};

use super::{Collector, policy};
use crate::images::{archived_images, imported_images};

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{}", .0.message())]
    Runtime(#[from] Status),
    #[error("failed to delete the image {image}: {}", .status.message())]
    Remove { image: String, status: Box<Status> },
    #[error("cannot measure the image filesystem {}: {source}", .path.display())]
    Measure { path: PathBuf, source: std::io::Error },
    #[error(
        "Insufficient free disk space on the node's image filesystem ({percent}% used). Failed to free sufficient space by deleting \
         unused images (freed {freed} bytes). Investigate disk usage, as it could be used by active images, logs, volumes, or other data."
    )]
    Insufficient { percent: u64, freed: u64 },
}

impl Error {
    /// Returns the reason of the Event for this error.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::Insufficient { .. } => "FreeDiskSpaceFailed",
            Self::Runtime(_) | Self::Remove { .. } | Self::Measure { .. } => "ImageGCFailed",
        }
    }
}

/// The filesystem whose usage is compared with the thresholds of image garbage collection.
pub(super) struct Filesystem(PathBuf);

impl Filesystem {
    fn usage(&self) -> Result<disk_space::Usage, Error> {
        let space = DiskSpace::of(&self.0).map_err(|source| Error::Measure { path: self.0.clone(), source });
        Ok(space?.bytes)
    }
}

impl Collector {
    /// Runs one round of periodic image garbage collection.
    pub(super) async fn collect_images(&self) -> Result<(), Error> {
        let path = self.deps.cri.image_filesystem().await?;
        let path = path.unwrap_or_else(|| self.deps.config.data_dir.clone());
        // A snapshotter makes its directory when it is first used.
        let existing = path.ancestors().find(|path| path.exists());
        let filesystem = Filesystem(existing.unwrap_or(&path).to_owned());
        self.free_images(Some(&filesystem)).await
    }

    /// Deletes unused images until `filesystem` has enough space. If `filesystem` is `None`, it deletes every image that may be deleted.
    pub(super) async fn free_images(&self, filesystem: Option<&Filesystem>) -> Result<(), Error> {
        let (cri, config) = (&self.deps.cri, &self.deps.config.kubelet);
        let mut usage = self.images.lock().await;
        let (images, containers) = (cri.list_images().await?, cri.list_containers(&[]).await?);
        let present: Vec<&str> = images.iter().map(|image| image.id.as_str()).collect();
        let used = containers.iter().flat_map(|container| {
            let requested = container.image.as_ref().map_or("", |spec| &spec.image);
            [&container.image_id, &container.image_ref, requested]
        });
        let (used, now): (HashSet<&str>, _) = (used.collect(), Instant::now());
        let unused = usage.observe(&present, &used, config.image_minimum_gc_age, now);

        let high = config.image_gc_high_threshold_percent;
        let low = config.image_gc_low_threshold_percent;
        let before = filesystem.map(Filesystem::usage).transpose()?;
        let target = before.and_then(|disk| policy::target(disk, high, low));
        // Some filesystems show free space late, and sizes of images are those of their downloads: either measure ends the round.
        let is_short = |freed: u64| match (filesystem.zip(before), target) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some((filesystem, before)), Some(target)) => {
                let now = filesystem.usage().unwrap_or(before).available;
                now.max(before.available.saturating_add(freed)) < target
            }
        };
        let max_age = Some(config.image_maximum_gc_age).filter(|age| !age.is_zero());
        let (old, others): (Vec<_>, Vec<_>) =
            (unused.iter()).partition(|one| max_age.is_some_and(|age| one.unused_for > age));
        let old = old.into_iter().map(|one| (one, "age"));
        let candidates: Vec<_> = old.chain(others.into_iter().map(|o| (o, "space"))).collect();

        let archived = archived_images(&self.deps.config.data_dir);
        let imported = imported_images(cri).await?;
        let (mut freed, mut outcome, mut needed) = (0, Ok(()), None);
        for (candidate, reason) in candidates {
            let image = images.iter().find(|image| image.id == candidate.id);
            let Some(image) = image.filter(|_| reason == "age" || is_short(freed)) else {
                break;
            };
            if needed.is_none() {
                needed = Some(self.needed_images().await?);
            }
            if needed.as_ref().is_some_and(|ids| ids.contains(&image.id)) {
                usage.used(&image.id, now);
            } else if !policy::is_spared(image, &archived, &imported, filesystem.is_none()) {
                match self.remove_image(image, reason).await {
                    Ok(()) => freed += image.size,
                    Err(error) => outcome = Err(error),
                }
            }
        }
        outcome?;
        // Above the low threshold but below the high one, there is nothing to warn of.
        match filesystem.map(Filesystem::usage).transpose()? {
            Some(disk) if is_short(freed) && policy::target(disk, high, low).is_some() => {
                let percent = policy::used_percent(disk);
                Err(Error::Insufficient { percent, freed })
            }
            _ => Ok(()),
        }
    }

    /// Returns the ids of the images that unfinished pods reference, for containers or as volumes.
    async fn needed_images(&self) -> Result<HashSet<String>, Error> {
        let mut names = BTreeSet::new();
        for pod in self.pods.active() {
            names.extend(spec::every_container(&pod).filter_map(|c| c.image.clone()));
            let volumes = spec::volumes(&pod).iter();
            names.extend(volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone()));
        }
        let mut needed = HashSet::new();
        for name in names {
            match self.deps.cri.image_status(&name).await {
                Ok(image) => needed.extend(image.map(|image| image.id)),
                // One pod's invalid name must not stop the collection.
                Err(status) if matches!(status.code(), Code::Unknown | Code::InvalidArgument) => {}
                Err(status) => return Err(status.into()),
            }
        }
        Ok(needed)
    }

    async fn remove_image(&self, image: &Image, reason: &'static str) -> Result<(), Error> {
        let mut names = image.repo_tags.iter().chain(&image.repo_digests);
        let name = names.next().unwrap_or(&image.id);
        let removed = self.deps.cri.remove_image(&image.id).await;
        removed.map_err(|status| Error::Remove { image: name.clone(), status: Box::new(status) })?;
        self.deps.pull_records.forget(&image.id);
        metrics::image_collected(reason);
        let bytes = image.size;
        tracing::info!(image = name, bytes, reason, "deleted an unused image");
        Ok(())
    }
}
