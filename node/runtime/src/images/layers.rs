//! Makes unpacked layers survive a loss of power (ADR 0067).
//!
//! containerd syncs its database and the compressed blobs, but not the files that it unpacks: after a power cut a layer counts as
//! unpacked while its files are empty. So the agent syncs the filesystem when there are new layers, and then records them. After a
//! reboot every layer that is not in the record is removed and unpacked again from its blob.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::Path;

use file_util::atomic_file;

use super::{ImageError, ImagesConfig};
use crate::containerd::{Api, Snapshot, ctr};

/// The set of image layers whose files are synced to disk, each by its [`identity`].
type Synced = BTreeSet<String>;

pub(super) struct Layers {
    config: ImagesConfig,
    api: Api,
    /// The image layers that are known to be synced to disk. It is `None` on a new node, or on a node that last ran an older version. In
    /// that case the existing layers are assumed to be intact.
    synced: Option<Synced>,
    is_repaired: bool,
}

impl Layers {
    pub(super) fn new(config: &ImagesConfig, api: Api) -> Layers {
        let record = std::fs::read(config.synced_layers()).unwrap_or_default();
        Layers { config: config.clone(), api, synced: serde_json::from_slice(&record).ok(), is_repaired: false }
    }

    /// Removes the layers that were not synced before a reboot, and unpacks them again. It must succeed before the first container is
    /// created, and before [`Self::sync`].
    pub(super) async fn repair_once(&mut self) -> Result<(), ImageError> {
        if self.is_repaired {
            return Ok(());
        }
        // A container that still runs shows that the power did not fail.
        if self.api.live_tasks().await?.is_empty() {
            if let Err(error) = self.api.abort_ingests("").await {
                let error = error.message();
                tracing::warn!(%error, "failed to remove incomplete image downloads");
            }
            self.unpack_again().await?;
        }
        self.is_repaired = true;
        self.sync().await;
        Ok(())
    }

    async fn unpack_again(&self) -> Result<(), ImageError> {
        let Some(synced) = &self.synced else {
            return Ok(());
        };
        let snapshots = self.api.snapshots(&self.config.snapshotter).await?;
        let unsafe_ones = not_synced(&snapshots, synced);
        if unsafe_ones.is_empty() {
            return Ok(());
        }
        tracing::warn!("unpacking image layers again that may not have reached the disk");
        for name in unsafe_ones {
            self.api.remove_snapshot(&self.config.snapshotter, name).await?;
        }
        let images = self.api.images().await?.into_iter();
        let digests: BTreeSet<String> = images.filter_map(|i| Some(i.target?.digest)).collect();
        for digest in &digests {
            let arguments = ["snapshots", "unpack", "--snapshotter", &self.config.snapshotter, digest];
            // If this fails, containerd unpacks the image when a container needs it.
            if let Err(error) = ctr(&self.config.containerd, &arguments).await {
                tracing::warn!(%error, digest, "failed to unpack an image");
            }
        }
        Ok(())
    }

    /// Syncs newly unpacked image layers to the disk, and records them as synced. If that fails, the only effect is that they are unpacked
    /// again after a reboot.
    pub(super) async fn sync(&mut self) {
        let Ok(snapshots) = self.api.snapshots(&self.config.snapshotter).await else {
            return;
        };
        let layers = snapshots.iter().filter(|snapshot| snapshot.is_layer());
        let layers: Synced = layers.map(identity).collect();
        if self.synced.as_ref().is_some_and(|s| layers.is_subset(s)) {
            return;
        }
        let (path, snapshotter) = (self.config.synced_layers(), self.config.snapshotter.clone());
        let saving = tokio::task::spawn_blocking(move || save(&path, &snapshotter, &layers).map(|()| layers));
        match saving.await.unwrap_or_else(|e| Err(io::Error::other(e))) {
            Ok(layers) => self.synced = Some(layers),
            Err(error) => tracing::debug!(%error, "failed to record the synced layers"),
        }
    }
}

fn save(path: &Path, snapshotter: &str, layers: &Synced) -> io::Result<()> {
    // containerd's root, or the disk that somebody has mounted for its snapshots.
    let snapshots = path.with_file_name(format!("io.containerd.snapshotter.v1.{snapshotter}"));
    // One that runs outside containerd has no folder there.
    let root = || std::fs::File::open(path.with_file_name("."));
    rustix::fs::syncfs(std::fs::File::open(snapshots).or_else(|_| root())?)?;
    Ok(atomic_file::write(path, serde_json::to_vec(layers)?, 0o644)?)
}

/// Returns a string that identifies one unpacked copy of an image layer: its name and its creation time. The name alone is not enough,
/// because a layer that was removed and unpacked again has the same name but different files.
fn identity(layer: &Snapshot) -> String {
    let created = layer.created_at.unwrap_or_default();
    format!("{} {}.{:09}", layer.name, created.seconds, created.nanos)
}

/// Returns the names of the image layers that are not in `synced`, the set of layers known to be synced to disk, and of all snapshots on
/// top of them. Children come before their parents.
fn not_synced<'a>(snapshots: &'a [Snapshot], synced: &Synced) -> Vec<&'a str> {
    let by_name: HashMap<&str, &Snapshot> = snapshots.iter().map(|s| (&*s.name, s)).collect();
    let mut found = Vec::new();
    for snapshot in snapshots {
        let chain = std::iter::successors(Some(snapshot), |s| by_name.get(&*s.parent).copied());
        let chain: Vec<&Snapshot> = chain.collect();
        let is_unsafe = |s: &&Snapshot| s.is_layer() && !synced.contains(&identity(s));
        if chain.iter().any(is_unsafe) {
            found.push((std::cmp::Reverse(chain.len()), snapshot.name.as_str()));
        }
    }
    found.sort();
    found.into_iter().map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_based_on_an_unsynced_image_layer_are_removed_before_that_layer() {
        let (active, committed) = (2, 3);
        let snapshots = [
            ("base", "", committed),
            ("app", "base", committed),
            ("web", "app", active),
            ("shell", "base", active),
            ("other", "", committed),
        ];
        let snapshots = snapshots.map(|(name, parent, kind)| Snapshot {
            name: name.into(),
            parent: parent.into(),
            kind,
            created_at: None,
        });
        for (synced, expected) in [
            ("base app other", ""),
            ("base other", "web app"),
            ("app other", "web app shell base"),
            ("", "web app shell base other"),
        ] {
            let synced = snapshots.iter().filter(|s| synced.contains(&s.name));
            let synced = synced.map(identity).collect();
            assert_eq!(not_synced(&snapshots, &synced).join(" "), expected);
        }
        let earlier = Synced::from(["other 1.000000000".to_owned()]);
        assert_eq!(not_synced(&snapshots[4..], &earlier), ["other"]);
    }
}
