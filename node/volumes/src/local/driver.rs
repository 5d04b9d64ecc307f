//! The driver through which pods get local volumes: an implementation of CSI's node service inside the agent.

use std::path::Path;

use dyn_async::dyn_async;
use node_core::mounts;
use tonic::Status;

use super::folder::Description;
use super::{DATA, IMAGE, LocalVolumes, Node, kind_of, loop_device};
use crate::driver::{AccessType, Amount, Capabilities, Driver, NodeInfo, Result, Target, Usage, VolumeUse};
use crate::exec::{run, text};
use crate::ownership;
use crate::usage::{fs_usage, signed};

/// The default mount option, with which reads cause no writes. Databases do not use access times.
const DEFAULT_MOUNT_OPTIONS: &str = "noatime";

#[dyn_async]
impl Driver for LocalVolumes {
    async fn info(&self) -> Result<NodeInfo> {
        let name = self.current.name.clone();
        Ok(NodeInfo {
            node_id: name.clone(),
            max_volumes: None,
            topology: [("kubernetes.io/hostname".to_string(), name)].into(),
        })
    }

    async fn capabilities(&self) -> Result<Capabilities> {
        Ok(Capabilities {
            stage: true,
            usage: true,
            condition: true,
            expand: true,
            single_writer: true,
            mount_group: false,
        })
    }

    async fn stage(&self, volume: &VolumeUse, staging: &Path) -> Result<()> {
        let (handle, access_type) = (volume.handle.clone(), volume.access_type.clone());
        let staging = staging.to_path_buf();
        let work = move |node: &Node| node.stage(&handle, &access_type, &staging);
        self.work(&volume.handle, work).await
    }

    async fn unstage(&self, handle: &str, staging: &Path) -> Result<()> {
        let (own, staging) = (handle.to_string(), staging.to_path_buf());
        self.work(handle, move |node| node.unstage(&own, &staging)).await
    }

    async fn publish(&self, volume: &VolumeUse, target: &Target) -> Result<()> {
        let (handle, access_type) = (volume.handle.clone(), volume.access_type.clone());
        let target = target.clone();
        let work = move |node: &Node| node.publish(&handle, &access_type, &target);
        self.work(&volume.handle, work).await
    }

    async fn unpublish(&self, handle: &str, path: &Path) -> Result<()> {
        let path = path.to_path_buf();
        self.work(handle, move |_| mounts::cleanup_mount_point(&path).map_err(Status::from)).await
    }

    async fn expand(&self, volume: &VolumeUse, _: &Target, bytes: i64) -> Result<i64> {
        let bytes = u64::try_from(bytes).unwrap_or_default();
        let made = LocalVolumes::expand(self, &volume.handle, bytes).await?;
        if made.ready {
            Ok(signed(made.bytes))
        } else {
            Err(Status::failed_precondition("this node lets the file system grow only when no pod uses it"))
        }
    }

    async fn usage(&self, handle: &str, target: &Target) -> Result<Usage> {
        let (own, target) = (handle.to_string(), target.clone());
        self.work(handle, move |node| node.usage(&own, &target)).await
    }
}

impl Node {
    fn stage(&self, handle: &str, access_type: &AccessType, staging: &Path) -> Result<()> {
        let description = self.folders.existing(handle)?;
        let flags = match (access_type, &description.fs_type) {
            (AccessType::Block, None) => None,
            (AccessType::Mount { flags, .. }, Some(_)) => Some(flags),
            (AccessType::Block, Some(_)) => {
                return Err(mismatch(handle, "has a file system", "Filesystem"));
            }
            (AccessType::Mount { .. }, None) => {
                return Err(mismatch(handle, "is a raw device", "Block"));
            }
        };
        if mounts::at(staging)?.is_some() {
            return Ok(());
        }
        if !description.used || description.deletion.is_some() {
            let used = Description { used: true, deletion: None, ..description.clone() };
            self.folders.describe(handle, &used)?;
            self.changed.notify_one();
        }
        let folder = self.folders.path(handle)?;
        if description.project.is_some() {
            let data = folder.join(DATA);
            return mounts::bind(&data, staging, false).map_err(Status::from);
        }
        let image = folder.join(IMAGE);
        self.take_again(handle, &description);
        match flags {
            Some(flags) => mount(&image, &description, flags, staging),
            None => loop_device::attach(&image).map(drop),
        }
    }

    fn unstage(&self, handle: &str, staging: &Path) -> Result<()> {
        mounts::unmount(staging)?;
        let image = self.folders.path(handle)?.join(IMAGE);
        match loop_device::of(&image) {
            Some(device) => loop_device::detach(&device, &image),
            None => Ok(()),
        }
    }

    fn publish(&self, handle: &str, access_type: &AccessType, target: &Target) -> Result<()> {
        let failed = |error| Status::internal(format!("{}: {error}", target.path.display()));
        if *access_type == AccessType::Block {
            let attached = loop_device::attach(&self.folders.path(handle)?.join(IMAGE))?;
            // Not by its number: after a restart of the machine that would be another volume's.
            mounts::create_mount_point(&target.path, false).map_err(failed)?;
            return mounts::bind(&attached.device, &target.path, false).map_err(Status::from);
        }
        let staging = target.staging.as_deref().unwrap_or(Path::new(""));
        if mounts::at(staging)?.is_none() {
            let message = format!("volume {handle} is not mounted at {}", staging.display());
            return Err(Status::failed_precondition(message));
        }
        if let Err(error) = ownership::open_if_unused(staging) {
            tracing::warn!(volume = handle, %error, "failed to set permissions of a new volume; only root can write to it");
        }
        std::fs::create_dir_all(&target.path).map_err(failed)?;
        mounts::bind(staging, &target.path, target.read_only).map_err(Status::from)
    }

    fn usage(&self, handle: &str, target: &Target) -> Result<Usage> {
        let description = self.folders.existing(handle)?;
        if description.fs_type.is_none() {
            let total = signed(description.bytes);
            let bytes = Some(Amount { total, ..Amount::default() });
            return Ok(Usage { bytes, ..Usage::default() });
        }
        let staging = target.staging.as_deref().unwrap_or(&target.path);
        let mount = mounts::at(staging)?;
        let is_cut_off = mount.is_some_and(|mount| mount.read_only) && !target.read_only;
        let condition_message =
            if is_cut_off { "the file system is read-only after an error; see the kernel's log" } else { "" };
        Ok(Usage { condition_message: Some(condition_message.into()), ..fs_usage(&target.path)? })
    }
}

fn mount(image: &Path, description: &Description, flags: &[String], staging: &Path) -> Result<()> {
    let Some(kind) = kind_of(description)? else {
        return Ok(());
    };
    let is_idle = loop_device::of(image).is_none();
    let grows = is_idle && kind.prepare(image)?;
    let attached = loop_device::attach(image)?;
    let device = attached.device.as_path();
    let flags = flags.iter().map(String::as_str);
    let options: Vec<&str> = [DEFAULT_MOUNT_OPTIONS].into_iter().chain(flags).collect();
    let options = options.join(",");
    let (from, to) = (text(device)?, text(staging)?);
    let mounted = run("mount", &["-t", kind.name, "-o", &options, from, to]);
    // From now on the mount keeps the device, and it ends with it; if there is none, now.
    let freed = loop_device::detach(device, image);
    mounted?;
    freed?;
    // Databases want an empty directory. A check of the file system makes it again if it has something to put there.
    let _ = std::fs::remove_dir(staging.join("lost+found"));
    if grows { kind.expand(device, staging) } else { Ok(()) }
}

fn mismatch(handle: &str, has: &str, mode: &str) -> Status {
    Status::invalid_argument(format!("volume {handle} {has}: its volumeMode must be {mode}"))
}
