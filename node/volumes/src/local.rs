//! Local volumes, for claims that need a disk but no storage system. This agent stores them in directories on the node (`roots`).
//!
//! A volume is normally a file of the claim's full size that holds a file system and is attached to a loop device. If project quotas are
//! enabled on the disk, it is a directory instead. Either way, a full volume affects no other, and the space that a claim was promised is
//! available. The leading master asks the agent to create, expand and delete volumes (`server/volumes.rs`). Pods get them through the trait
//! `Driver`, like the volumes of any plugin (`local/driver.rs`). Every operation may be repeated, also after a crash.

mod capacity;
mod deleted;
mod driver;
pub(super) mod filesystem;
mod folder;
mod image;
mod kept;
pub(super) mod loop_device;
mod quota;
mod report;
mod retention;
mod roots;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use file_util::disk_space::DiskSpace;
use node_core::config::AgentConfig;
use node_core::mounts;
use node_core::thresholds::Supply;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::{Code, Status};

use super::driver::Result;
use super::exec::blocking;
use super::usage::fs_usage;
use capacity::{Reserved, rounded};
use filesystem::Kind;
use folder::{Description, Folders};
use kept::{Kept, device_of};
use quota::{FIRST_PROJECT, Quotas};

pub use deleted::KeepRequest;
pub use report::{Dependencies, publish_capacity};
pub use roots::{outside_volumes, remove_kept_volumes};

/// The name of the local volume driver, which StorageClasses give as their `provisioner`.
pub const NAME: &str = "local.xebec.io";
const DIRECTORY: &str = "storage";
/// The name of the file in a volume's folder that holds its file system image. A volume that is limited by a quota has a directory instead.
const IMAGE: &str = "image";
const DATA: &str = "data";

/// A request to create a local volume.
#[derive(Debug, Clone)]
pub struct VolumeRequest {
    /// The volume's handle: the name that identifies it for its whole lifetime.
    pub handle: String,
    pub bytes: u64,
    /// The file system type; if empty, one that suits this node is chosen.
    pub fs_type: String,
    /// Whether the volume is a raw block device, without a file system.
    pub block: bool,
    /// The PersistentVolumeClaim that the volume is for, as `NAMESPACE/NAME`.
    pub claim: String,
}

/// A local volume that has been provisioned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvisionedVolume {
    /// The volume's size in bytes, which is at least the requested size.
    pub bytes: u64,
    /// The file system type, or `None` for a raw device.
    pub fs_type: Option<String>,
    /// The path of the volume's data on this node.
    pub path: PathBuf,
    /// Whether pods can use the volume's full size now, and not only after it has been remounted.
    pub ready: bool,
}

/// The local volumes that the agent provisions on this node's disks. Cheap to clone.
#[derive(Clone)]
pub struct LocalVolumes {
    /// The local volumes in the directory that is currently configured for them. New volumes are created in that directory.
    current: Arc<Node>,
    /// The directories that were formerly used for new volumes, and that may still hold some. No new volume is created in them.
    earlier: Arc<[Arc<Node>]>,
}

/// The local volumes that are stored in one directory of the node.
struct Node {
    name: String,
    folders: Folders,
    keep: Reserved,
    /// Whether this directory of local volumes is on the same file system as the pods' ephemeral storage.
    is_on_node_fs: bool,
    /// A function that returns how many bytes of ephemeral storage the node's pods request.
    requested: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
    /// The project quotas of the disk on which the volumes' folders are stored, if they are enabled.
    quotas: Option<Quotas>,
    next_project: AtomicU32,
    /// The lock that is held from the check of the free disk space until the space for a volume is allocated, so that two volumes cannot
    /// count on the same free space.
    space: Mutex<()>,
    /// One lock per volume, which is held during an operation on that volume.
    busy: Mutex<HashMap<String, Arc<Mutex<()>>>>,
    /// Notified when the node's capacity for local volumes has changed.
    changed: Arc<Notify>,
    kept: Arc<Kept>,
}

impl LocalVolumes {
    /// Opens the local volumes that earlier agents have left, and cleans up their unfinished operations.
    pub async fn open(config: &AgentConfig) -> Result<LocalVolumes> {
        let keep = Reserved {
            eviction: config.kubelet.eviction_hard.clone(),
            system: config.kubelet.system_reserved.value("ephemeral-storage").unwrap_or(0),
        };
        let (name, agent_dir) = (config.node_name.clone(), config.data_dir.clone());
        let configured = config.local_storage_path.clone();
        blocking(move || Self::open_roots(&name, &agent_dir, configured.as_deref(), &keep)).await
    }

    fn open_roots(name: &str, agent_dir: &Path, configured: Option<&Path>, keep: &Reserved) -> Result<LocalVolumes> {
        let roots = roots::open(agent_dir, configured)?;
        let kept = Arc::new(Kept::new(&roots));
        let open = |root: &PathBuf| Node::open(name, root, agent_dir, keep.clone(), kept.clone()).map(Arc::new);
        let mut nodes = roots.iter().map(open).collect::<Result<Vec<_>>>()?;
        // Two directories of one filesystem share its project ids.
        let next = |node: &Arc<Node>| node.next_project.load(Ordering::Relaxed);
        let next = nodes.iter().map(next).max().unwrap_or(FIRST_PROJECT);
        let current = nodes.remove(0);
        current.next_project.store(next, Ordering::Relaxed);
        let earlier = nodes.into();
        Ok(LocalVolumes { current, earlier })
    }

    /// Sets the function that returns how many bytes of ephemeral storage the node's pods request. New volumes then leave that much space
    /// free, if they are on the same file system.
    pub fn leave_to_pods(&self, requested: impl Fn() -> u64 + Send + Sync + 'static) {
        if self.current.is_on_node_fs {
            self.current.requested.get_or_init(|| Box::new(requested));
        }
    }

    /// Creates the volume if it does not exist yet.
    pub async fn create(&self, request: VolumeRequest) -> Result<ProvisionedVolume> {
        let handle = request.handle.clone();
        self.work(&handle, move |node| node.create(&request)).await
    }

    /// Expands the volume to at least `bytes`, even while pods use it.
    pub async fn expand(&self, handle: &str, bytes: u64) -> Result<ProvisionedVolume> {
        let own = handle.to_string();
        self.work(handle, move |node| node.expand(&own, bytes)).await
    }

    /// Deletes the volume with its data, unless it is still in use.
    pub async fn delete(&self, handle: &str) -> Result<()> {
        let own = handle.to_string();
        self.work(handle, move |node| node.delete(&own)).await
    }

    /// Returns the directories that hold local volumes, in the order of `roots::open`: first the one for new volumes, then the ones that
    /// were used earlier.
    fn nodes(&self) -> impl Iterator<Item = &Node> {
        let all = [&self.current].into_iter().chain(&*self.earlier);
        all.map(Arc::as_ref)
    }

    /// Runs blocking `work` on one volume, off the async runtime. Operations on the same volume run one after another.
    async fn work<T: Send + 'static>(
        &self,
        handle: &str,
        work: impl FnOnce(&Node) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (all, handle) = (self.clone(), handle.to_string());
        blocking(move || {
            let node = all.nodes().find(|node| node.has(&handle));
            node.unwrap_or(&all.current).alone(&handle, work)
        })
        .await
    }
}

impl Node {
    fn open(name: &str, root: &Path, agent_dir: &Path, keep: Reserved, kept: Arc<Kept>) -> Result<Node> {
        let folders = Folders::open(root)?;
        for (device, file) in loop_device::below(folders.root()) {
            let handle = file.parent().and_then(Path::file_name);
            let handle = handle.unwrap_or_default().to_string_lossy();
            // A raw device may be in a container's hands. Any other is kept by its mount, or by nobody.
            let may_be_raw = match folders.read(&handle) {
                Ok(found) => found.is_some_and(|found| found.fs_type.is_none()),
                // Half made or half removed.
                Err(status) => status.code() != Code::InvalidArgument,
            };
            if !may_be_raw && let Err(error) = loop_device::detach(&device, &file) {
                tracing::warn!(error = error.message(), "failed to detach an unused loop device");
            }
        }
        folders.sweep().map_err(|e| Status::internal(format!("{}: {e}", root.display())))?;
        let all = folders.all().into_iter().chain(Folders::kept_in(root).all());
        let last = all.filter_map(|(_, volume)| volume.project).max();
        Ok(Node {
            is_on_node_fs: device_of(root) == device_of(agent_dir),
            requested: OnceLock::new(),
            name: name.to_string(),
            quotas: Quotas::of(folders.root()),
            next_project: AtomicU32::new(last.map_or(FIRST_PROJECT, |last| last + 1)),
            folders,
            keep,
            space: Mutex::default(),
            busy: Mutex::default(),
            changed: kept.changed.clone(),
            kept,
        })
    }

    fn has(&self, handle: &str) -> bool {
        self.folders.path(handle).is_ok_and(|path| path.exists())
    }

    fn alone<T>(&self, handle: &str, work: impl FnOnce(&Node) -> Result<T>) -> Result<T> {
        let lock = self.busy.lock().entry(handle.into()).or_default().clone();
        let done = {
            let _held = lock.lock();
            work(self)
        };
        drop(lock);
        let mut busy = self.busy.lock();
        // One is the table's own.
        if busy.get(handle).is_some_and(|l| Arc::strong_count(l) == 1) {
            busy.remove(handle);
        }
        done
    }

    fn create(&self, request: &VolumeRequest) -> Result<ProvisionedVolume> {
        let handle = &request.handle;
        if self.folders.read(handle)?.is_some() {
            return self.expand(handle, request.bytes);
        }
        let description = self.plan(request)?;
        // What a quota promises counts once the volume is there.
        let alone = description.project.map(|_| self.space.lock());
        let made = self.folders.create(handle, &description, |folder| match description.project {
            Some(project) => self.make_directory(&folder.join(DATA), project, &description),
            None => self.make_image(&folder.join(IMAGE), &description),
        });
        drop(alone);
        self.changed.notify_one();
        made?;
        self.made(handle, description, true)
    }

    /// Chooses the metadata of a new local volume: its size, its file system, and whether it uses a quota.
    fn plan(&self, request: &VolumeRequest) -> Result<Description> {
        let (requested_type, claim) = (request.fs_type.as_str(), request.claim.clone());
        let suits = |quotas: &&Quotas| requested_type.is_empty() || requested_type == quotas.fs_type;
        let quotas = self.quotas.as_ref().filter(|_| !request.block);
        if let Some(quotas) = quotas.filter(suits) {
            return Ok(Description {
                bytes: rounded(request.bytes, 1)?,
                fs_type: Some(quotas.fs_type.clone()),
                project: Some(self.next_project.fetch_add(1, Ordering::Relaxed)),
                claim,
                ..Description::default()
            });
        }
        let kind = match requested_type {
            _ if request.block => None,
            "" => Some(filesystem::usual(request.bytes)),
            name => Some(filesystem::kind(name)?),
        };
        Ok(Description {
            bytes: rounded(request.bytes, kind.map_or(0, |kind| kind.least_bytes))?,
            fs_type: kind.map(|kind| kind.name.to_string()),
            claim,
            ..Description::default()
        })
    }

    fn make_image(&self, image: &Path, description: &Description) -> Result<()> {
        let take = || self.take(image, description.bytes, &description.claim);
        image::create(image)?;
        take()?;
        let Some(kind) = kind_of(description)? else {
            return Ok(());
        };
        kind.make(image)?;
        // Some tools give back what they need not write.
        take()
    }

    fn make_directory(&self, directory: &Path, project: u32, description: &Description) -> Result<()> {
        let bytes = description.bytes;
        self.admit(bytes, &description.claim, None)?;
        let made = std::fs::create_dir(directory);
        made.map_err(|error| Status::internal(format!("{}: {error}", directory.display())))?;
        let quotas = self.quotas()?;
        quotas.mark(directory, project)?;
        quotas.limit(project, bytes)
    }

    fn quotas(&self) -> Result<&Quotas> {
        let message = "project quotas are switched off for this node's disk, or setquota is missing";
        self.quotas.as_ref().ok_or_else(|| Status::failed_precondition(message))
    }

    fn expand(&self, handle: &str, bytes: u64) -> Result<ProvisionedVolume> {
        let mut description = self.folders.existing(handle)?;
        let image = self.folders.path(handle)?.join(IMAGE);
        let bytes = rounded(bytes, description.bytes)?;
        if bytes > description.bytes {
            match description.project {
                Some(project) => {
                    let _guard = self.space.lock();
                    self.admit(bytes - description.bytes, "", None)?;
                    self.quotas()?.limit(project, bytes)?;
                }
                None => self.take(&image, bytes, "")?,
            }
            description.bytes = bytes;
            self.folders.describe(handle, &description)?;
            self.changed.notify_one();
        }
        match self.fill(&image, &description) {
            Err(status) if status.code() == Code::Unavailable => self.made(handle, description, false),
            fs_usage => fs_usage.and_then(|()| self.made(handle, description, true)),
        }
    }

    fn made(&self, handle: &str, description: Description, ready: bool) -> Result<ProvisionedVolume> {
        Ok(ProvisionedVolume {
            bytes: description.bytes,
            fs_type: description.fs_type,
            path: self.folders.path(handle)?,
            ready,
        })
    }

    /// Grows the loop device and the file system of a volume to the size of its image file, if the volume is in use. A volume that is not
    /// in use grows when it is next mounted.
    fn fill(&self, image: &Path, description: &Description) -> Result<()> {
        let Some(device) = loop_device::of(image) else {
            return Ok(());
        };
        loop_device::resize(&device)?;
        match (kind_of(description)?, mount_of(&device)?) {
            (Some(kind), Some(mount)) => kind.expand(&device, &mount.point),
            _ => Ok(()),
        }
    }

    /// Prepares the volume `handle` for deletion by detaching its loop device, if it has one. Fails if the volume is still in use.
    fn release(&self, handle: &str) -> Result<()> {
        let folder = self.folders.path(handle)?;
        let (image, data) = (folder.join(IMAGE), Path::new(handle).join(DATA));
        let in_use = || Status::failed_precondition(format!("volume {handle} is still in use on this node"));
        let device = loop_device::of(&image);
        let name = device.as_deref().and_then(Path::file_name);
        // A directory with a quota, a file system, a raw device that a pod has, or what a pod has mounted in its volume.
        let is_user = |mount: &mounts::Mount| {
            mount.root.ends_with(&data)
                || Some(Path::new(&mount.source)) == device.as_deref()
                || name.is_some() && mount.root.file_name() == name
                || mount.point.starts_with(&folder)
        };
        let mounts = mounts::below(Path::new("/"))?;
        if mounts.iter().any(is_user) {
            return Err(in_use());
        }
        if let Some(device) = device {
            loop_device::detach(&device, &image)?;
            if loop_device::of(&image).is_some() {
                return Err(in_use());
            }
        }
        Ok(())
    }

    fn delete(&self, handle: &str) -> Result<()> {
        self.release(handle)?;
        // What cannot be read any more can still be deleted.
        let found = self.folders.read(handle).ok().flatten();
        let project = found.and_then(|found| found.project);
        self.folders.remove(handle)?;
        if let (Some(project), Some(quotas)) = (project, &self.quotas) {
            quotas.limit(project, 0)?;
        }
        self.changed.notify_one();
        Ok(())
    }

    /// Allocates disk blocks for an image file until it has `bytes`, and fails if the node does not have enough free space. Blocks that the
    /// file already has are kept. `new_claim` identifies the claim of a new volume, and is empty if an existing volume grows.
    fn take(&self, image: &Path, bytes: u64, new_claim: &str) -> Result<()> {
        let _guard = self.space.lock();
        image::reserve(image, bytes, |more| self.admit(more, new_claim, Some(image)))
    }

    /// Allocates the disk blocks of a restored volume's image file again. The file released its unused blocks while the volume was deleted
    /// and only its data was kept.
    ///
    /// No other deleted volume is removed to make room, because it may be about to be restored too. A volume that lacks blocks still has
    /// its data, so a failure is not fatal.
    fn take_again(&self, handle: &str, description: &Description) {
        let _guard = self.space.lock();
        let admit = |more| self.keep.admit_restored(self.unpromised()?, more);
        let image = self.folders.path(handle).map(|folder| folder.join(IMAGE));
        if let Err(error) = image.and_then(|image| image::reserve(&image, description.bytes, admit)) {
            tracing::warn!(volume = handle, error = error.message(), "failed to reserve all blocks of a local volume");
        }
    }

    /// Checks that the node has room for `bytes` more bytes of volumes, and fails if it does not. To make room, it purges as many as needed
    /// of the deleted volumes whose data is still kept. `new_claim` is the claim of a new volume, or empty if an existing volume grows.
    /// If the bytes are for an `image`, they include all blocks that it lacks.
    fn admit(&self, bytes: u64, new_claim: &str, image: Option<&Path>) -> Result<()> {
        if bytes == 0 {
            return Ok(());
        }
        self.keep.admit(self.disk_for(image)?, bytes)?;
        let disk = self.unpromised()?;
        let needed = (bytes + self.keep.for_new(disk.all)).saturating_sub(disk.free);
        self.kept.make_room(self.folders.root(), needed, new_claim)
    }

    /// Returns how many bytes the local volumes in this storage directory take away from the pods' ephemeral storage. Returns zero if the
    /// directory is not on the file system that holds the ephemeral storage.
    fn reserved_on_node_fs(&self) -> u64 {
        if self.is_on_node_fs { self.folders.all().iter().map(|(_, volume)| volume.bytes).sum() } else { 0 }
    }

    /// Returns the total and the free space of the disk that holds the volumes. A volume with a quota counts as using its whole quota, even
    /// if nothing is written to it yet.
    fn unpromised(&self) -> Result<Supply> {
        let all = self.folders.all().into_iter();
        let with_quota = all.filter(|(_, volume)| volume.project.is_some());
        let rest = |handle: String| {
            let usage = fs_usage(&self.folders.path(&handle).ok()?.join(DATA)).ok()?;
            u64::try_from(usage.bytes?.available).ok()
        };
        let promised: u64 = with_quota.filter_map(|(handle, _)| rest(handle)).sum();
        let disk = DiskSpace::of(self.folders.root());
        let disk = disk.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Supply { free: disk.bytes.available.saturating_sub(promised), all: disk.bytes.total })
    }

    /// Returns the disk space that is available for new volumes. The space of deleted volumes that are still kept counts as free, and the
    /// space that pods have requested counts as used.
    fn disk(&self) -> Result<Supply> {
        self.disk_for(None)
    }

    /// Returns the disk space that is available for the image file `own`. The blocks that other images lack count as used, also while
    /// their volumes are still being created.
    fn disk_for(&self, own: Option<&Path>) -> Result<Supply> {
        let root = self.folders.root();
        let folders = std::fs::read_dir(root).map_err(folder::failed(root))?;
        let images = folders.flatten().map(|entry| entry.path().join(IMAGE));
        let others = images.filter(|path| Some(path.as_path()) != own);
        let unallocated: u64 = others.map(|path| image::unallocated(&path)).sum();
        let Supply { free, all } = self.unpromised()?;
        let kept = self.kept.beside(self.folders.root());
        let kept: u64 = kept.iter().map(|volume| volume.bytes).sum();
        let requested = self.requested.get().map_or(0, |requested| requested());
        let allocated = self.reserved_on_node_fs().saturating_add(requested);
        let free = (free + kept).saturating_sub(unallocated).min(all.saturating_sub(allocated));
        Ok(Supply { free, all })
    }
}

fn kind_of(description: &Description) -> Result<Option<&'static Kind>> {
    description.fs_type.as_deref().map(filesystem::kind).transpose()
}

fn mount_of(device: &Path) -> Result<Option<mounts::Mount>> {
    let all = mounts::below(Path::new("/"))?;
    let is_it = |mount: &mounts::Mount| Path::new(&mount.source) == device;
    Ok(all.into_iter().find(is_it))
}

#[cfg(test)]
mod tests;
