//! Reads the eviction signals from a few kernel files and `statvfs`, without measuring any pod.
//!
//! Upstream: `makeSignalObservations` in `pkg/kubelet/eviction/helpers.go`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use features::Gate;
use file_util::disk_space::{DiskSpace, Usage};

use node_core::thresholds::{Signal, Supply};

use crate::cgroups::Cgroup;
use crate::eviction::Dependencies;
use crate::host;
use crate::host::HostMemory;
use crate::stats::group::Group;

const RUNTIME_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Observer {
    deps: Arc<Dependencies>,
    /// The directory in which the runtime keeps images and writable layers, or `None` until the runtime has reported it.
    image_fs: Option<PathBuf>,
}

impl Observer {
    pub(super) fn new(deps: Arc<Dependencies>) -> Observer {
        Observer { deps, image_fs: None }
    }

    /// Asks the runtime for its image filesystem, unless that is already known.
    pub(super) async fn find_image_fs(&mut self) {
        if self.image_fs.is_none()
            && let Ok(Ok(path)) = tokio::time::timeout(RUNTIME_TIMEOUT, self.deps.cri.image_filesystem()).await
        {
            self.image_fs = path.or_else(|| Some(self.deps.config.data_dir.clone()));
        }
    }

    /// Returns a path on the filesystem that a disk signal measures.
    pub(super) fn filesystem(&self, signal: Signal) -> &Path {
        match (signal, &self.image_fs) {
            (Signal::ImageFs | Signal::ImageFsInodes, Some(path)) => path,
            _ => &self.deps.config.data_dir,
        }
    }

    /// Returns the root cgroup that the agent sees, and the cgroup of all pods. If the agent runs in a container, the root cgroup has the
    /// container's limits.
    pub(super) fn groups(&self) -> [Group; 2] {
        let cgroups = &self.deps.cgroups;
        ["/".to_owned(), cgroups.path(&Cgroup::Pods)].map(|path| Group::new(cgroups, path))
    }

    /// Reads the capacity and the free amount for an eviction signal. Returns `None` if the signal has no limit, or cannot be read.
    pub(super) fn observe(&self, signal: Signal) -> Option<Supply> {
        let disk = |part: fn(DiskSpace) -> Usage| {
            let usage = part(DiskSpace::of(self.filesystem(signal)).ok()?);
            Some(Supply { free: usage.available, all: usage.total })
        };
        // As in the machine's `MemAvailable`, page cache counts as free.
        let memory =
            |group: &Group, limit: Option<u64>| Some(left(limit?, self.deps.cgroups.unreclaimable_memory(&group.path)));
        match signal {
            Signal::Memory => {
                let ([root, _], machine) = (self.groups(), HostMemory::read());
                let counts_huge_pages = self.deps.config.features.is_switched_off(Gate::HugepageAwareEviction);
                let machine = Supply {
                    free: machine.available + u64::from(counts_huge_pages) * machine.huge_pages,
                    all: machine.total,
                };
                scarcest([Some(machine), memory(&root, host::memory_limit())])
            }
            Signal::AllocatableMemory => {
                let [_, pods] = self.groups();
                memory(&pods, pods.memory()?.limit)
            }
            Signal::NodeFs | Signal::ImageFs => disk(|disk| disk.bytes),
            Signal::NodeFsInodes | Signal::ImageFsInodes => disk(|disk| disk.inodes),
            Signal::Pid => {
                let [root, pods] = self.groups().map(|group| {
                    let (used, limit) = group.threads().filter(|(_, limit)| *limit > 0)?;
                    Some(left(limit, used))
                });
                let (limit, used) = host::processes();
                scarcest([Some(left(limit, used)), root, pods])
            }
        }
    }
}

fn left(all: u64, used: u64) -> Supply {
    let free = all.saturating_sub(used);
    Supply { free, all }
}

/// Combines several limits on the same resource, all of which apply at once. Returns the smallest free amount and the smallest capacity
/// among them, or `None` if all limits are `None`.
fn scarcest<const N: usize>(limits: [Option<Supply>; N]) -> Option<Supply> {
    limits.into_iter().flatten().reduce(|a, b| Supply { free: a.free.min(b.free), all: a.all.min(b.all) })
}
