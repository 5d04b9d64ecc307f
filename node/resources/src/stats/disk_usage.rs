//! Measures the disk usage of pods' volumes, logs and writable layers, for statistics and for eviction. Files are counted one by one, which
//! takes long in a large volume and may hang on a mount, so callers wait only for a limited time.
//!
//! Upstream: `pkg/kubelet/server/stats/volume_stat_calculator.go`.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use node_core::mounts;
use node_core::path_calls::{Freshness, PathCalls, on_own_thread};

use crate::host::Filesystem;

/// The file systems that the agent itself mounts on volumes that it measures.
const IN_MEMORY: [&str; 2] = ["tmpfs", "hugetlbfs"];

/// The measurements of the whole process, since a call that hangs outlasts a run of the agent.
static MEASUREMENTS: LazyLock<PathCalls<Measurement>> = LazyLock::new(PathCalls::default);

/// The disk usage of the files below a directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// The bytes that the files occupy on disk.
    pub bytes: u64,
    pub inodes: u64,
}

impl std::iter::Sum for Size {
    fn sum<I: Iterator<Item = Size>>(all: I) -> Size {
        all.fold(Size::default(), |sum, one| Size { bytes: sum.bytes + one.bytes, inodes: sum.inodes + one.inodes })
    }
}

/// The result of measuring a path. It is empty if the path is missing, has not been measured yet, or has something else mounted on it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Measurement {
    /// The device of the filesystem that holds the files.
    pub(crate) device: Option<u64>,
    pub(crate) disk: Option<Filesystem>,
    pub(crate) size: Option<Size>,
}

/// Measures several paths with one reading of the mount table.
pub(crate) struct Pass {
    freshness: Freshness,
    /// The mount points that must not be touched. They are read only if a path is due.
    mount_points: Arc<LazyLock<HashSet<PathBuf>>>,
}

impl Pass {
    pub(crate) fn new(freshness: Freshness) -> Pass {
        Pass { freshness, mount_points: Arc::new(LazyLock::new(mount_points)) }
    }

    pub(crate) async fn measure(&self, path: &Path) -> Measurement {
        let mount_points = self.mount_points.clone();
        let top = path.to_owned();
        let call = async move { on_own_thread(move || measure(&top, &mount_points).unwrap_or_default()).await.ok() };
        MEASUREMENTS.get(path, self.freshness, call).await.unwrap_or_default()
    }
}

fn mount_points() -> HashSet<PathBuf> {
    let mut all = mounts::below(Path::new("/")).unwrap_or_default();
    all.retain(|mount| !IN_MEMORY.contains(&mount.fs_type.as_str()));
    all.into_iter().map(|mount| mount.point).collect()
}

/// Measures a directory and everything below it on the same filesystem. A file with several hard links counts once.
fn measure(directory: &Path, mount_points: &HashSet<PathBuf>) -> Option<Measurement> {
    if mount_points.contains(directory) {
        return None;
    }
    let top = std::fs::symlink_metadata(directory).ok()?;
    let mut size = Size { bytes: top.blocks() * 512, inodes: 1 };
    let mut linked = HashSet::new();
    let mut open = vec![directory.to_owned()];
    while let Some(directory) = open.pop() {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let path = entry.path();
            if mount_points.contains(&path) {
                continue;
            }
            let Ok(about) = entry.metadata() else { continue };
            if about.dev() != top.dev() || about.nlink() > 1 && !about.is_dir() && !linked.insert(about.ino()) {
                continue;
            }
            size.bytes += about.blocks() * 512;
            size.inodes += 1;
            if about.is_dir() {
                open.push(path);
            }
        }
    }
    Some(Measurement { device: Some(top.dev()), disk: Filesystem::read(directory), size: Some(size) })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use testbed_core::{HungMount, skip};

    use super::*;

    const NOW: Freshness = Freshness { max_age: Duration::ZERO, timeout: Duration::from_secs(60) };

    #[tokio::test]
    async fn file_with_two_hard_links_is_measured_once() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        std::fs::create_dir(data.join("below")).unwrap();
        std::fs::write(data.join("below/file"), vec![1; 100_000]).unwrap();
        std::fs::hard_link(data.join("below/file"), data.join("again")).unwrap();
        let measured = Pass::new(NOW).measure(data).await;
        let size = measured.size.unwrap();
        assert_eq!(size.inodes, 3);
        assert!((100_000..200_000).contains(&size.bytes), "{size:?}");
        assert!(measured.disk.is_some() && measured.device.is_some());
    }

    #[tokio::test]
    async fn hung_mount_on_a_volume_or_inside_it_is_not_touched() {
        let directory = tempfile::tempdir().unwrap();
        let volume = directory.path().canonicalize().unwrap();
        let bucket = volume.join("bucket");
        std::fs::create_dir(&bucket).unwrap();
        let _hung = match HungMount::at(&bucket) {
            Ok(hung) => hung,
            Err(error) => return skip::because(format!("FUSE cannot be mounted: {error}")),
        };
        let pass = Pass::new(NOW);
        let both = async { [pass.measure(&volume).await, pass.measure(&bucket).await] };
        let both = tokio::time::timeout(NOW.timeout / 2, both).await.expect("no call hangs");
        assert_eq!(both.map(|one| one.size.map(|size| size.inodes)), [Some(1), None]);
    }
}
