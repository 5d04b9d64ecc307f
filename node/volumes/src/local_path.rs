//! PersistentVolumes of the type `local`: a directory of this node, or a disk, which is formatted if nothing is on it.
//!
//! Upstream: `pkg/volume/local`.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use dyn_async::dyn_async;
use node_core::mounts;
use tonic::Status;

use super::driver::{AccessType, Capabilities, Driver, NodeInfo, Result, Target, Usage, VolumeUse};
use super::exec::{blocking, outcome, run, text};
use super::local::filesystem::expand_mounted;
use super::usage::fs_usage;

/// The file system with which an empty disk is formatted by default, as by the kubelet.
const DEFAULT_FS_TYPE: &str = "ext4";
/// The number of bytes at the start and at the end of a disk in which signatures, such as those of file systems, are stored.
const SIGNATURE_BYTES: u64 = 2 << 20;

/// The built-in driver of `local` PersistentVolumes. It reads a volume's location from the key `path` of the CSI volume context.
pub(super) struct LocalPath;

#[dyn_async]
impl Driver for LocalPath {
    async fn info(&self) -> Result<NodeInfo> {
        Ok(NodeInfo::default())
    }

    async fn capabilities(&self) -> Result<Capabilities> {
        Ok(Capabilities { stage: true, usage: true, expand: true, ..Capabilities::default() })
    }

    /// Stages a `local` PersistentVolume. A disk is mounted at the staging path, and a directory needs no staging.
    async fn stage(&self, volume: &VolumeUse, staging: &Path) -> Result<()> {
        let (path, access_type) = (path(volume)?, volume.access_type.clone());
        let staging = staging.to_path_buf();
        blocking(move || match access_type {
            AccessType::Mount { fs_type, flags, .. } if is_disk(&path)? => mount(&path, &fs_type, &flags, &staging),
            _ => Ok(()),
        })
        .await
    }

    async fn unstage(&self, _: &str, staging: &Path) -> Result<()> {
        let staging = staging.to_path_buf();
        blocking(move || mounts::unmount(&staging).map_err(Status::from)).await
    }

    async fn publish(&self, volume: &VolumeUse, target: &Target) -> Result<()> {
        let (path, access_type) = (path(volume)?, volume.access_type.clone());
        let target = target.clone();
        blocking(move || publish(&path, &access_type, &target)).await
    }

    async fn unpublish(&self, _: &str, path: &Path) -> Result<()> {
        let path = path.to_path_buf();
        blocking(move || mounts::cleanup_mount_point(&path).map_err(Status::from)).await
    }

    /// Expands a `local` PersistentVolume by growing its file system, after the administrator has enlarged the disk. Does nothing for a
    /// directory or a raw block device.
    async fn expand(&self, volume: &VolumeUse, target: &Target, _: i64) -> Result<i64> {
        let (path, staging) = (path(volume)?, target.staging.clone().unwrap_or_default());
        blocking(move || {
            if let Some(mount) = mounts::at(&staging)? {
                expand_mounted(&mount.fs_type, &path, &staging)?;
            }
            Ok(0)
        })
        .await
    }

    async fn usage(&self, _: &str, target: &Target) -> Result<Usage> {
        let path = target.path.clone();
        blocking(move || fs_usage(&path)).await
    }
}

fn path(volume: &VolumeUse) -> Result<PathBuf> {
    let path = volume.context.get("path").filter(|text| !text.is_empty());
    let path = path.ok_or_else(|| Status::invalid_argument("a local volume needs a path"))?;
    Ok(PathBuf::from(path))
}

fn is_disk(path: &Path) -> Result<bool> {
    let about = std::fs::metadata(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Status::not_found(format!("path \"{}\" does not exist", path.display())),
        _ => Status::internal(format!("{}: {error}", path.display())),
    })?;
    Ok(about.file_type().is_block_device())
}

fn publish(path: &Path, access_type: &AccessType, target: &Target) -> Result<()> {
    let failed = |error| Status::internal(format!("{}: {error}", target.path.display()));
    let is_disk = is_disk(path)?;
    let from = match (access_type, is_disk, &target.staging) {
        (AccessType::Block, false, _) => {
            let message = format!("{} is not a block device", path.display());
            return Err(Status::invalid_argument(message));
        }
        (AccessType::Mount { .. }, true, Some(staging)) => staging.as_path(),
        _ => path,
    };
    mounts::create_mount_point(&target.path, *access_type != AccessType::Block).map_err(failed)?;
    mounts::bind(from, &target.path, false)?;
    // A disk got its options when it was staged.
    if let AccessType::Mount { flags, .. } = access_type
        && !is_disk
        && !flags.is_empty()
    {
        let options = format!("remount,bind,{}", flags.join(","));
        run("mount", &["-o", &options, text(&target.path)?])?;
    }
    mounts::bind(from, &target.path, target.read_only).map_err(Status::from)
}

/// Mounts the disk at `staging`. An empty disk is formatted first.
fn mount(disk: &Path, fs_type: &str, flags: &[String], staging: &Path) -> Result<()> {
    if mounts::at(staging)?.is_some() {
        return Ok(());
    }
    let disk = text(disk)?;
    let is_read_only = flags.iter().any(|flag| flag == "ro");
    if is_empty(disk)? {
        if is_read_only {
            return Err(Status::failed_precondition(format!(
                "cannot mount unformatted disk {disk} as we are manipulating it in read-only mode"
            )));
        }
        let fs_type = Some(fs_type).filter(|name| !name.is_empty());
        format(disk, fs_type.unwrap_or(DEFAULT_FS_TYPE))?;
    } else if !is_read_only {
        repair(disk)?;
    }
    let mut arguments = vec![disk, text(staging)?];
    let options = flags.join(",");
    if !options.is_empty() {
        arguments.extend(["-o", &options]);
    }
    if !fs_type.is_empty() {
        arguments.extend(["-t", fs_type]);
    }
    run("mount", &arguments).map(drop)
}

/// Repairs the disk's file system as far as that needs no interaction. As with the kubelet, only errors that remain keep the disk from
/// being mounted.
fn repair(disk: &str) -> Result<()> {
    const ERRORS_REMAIN: i32 = 4;
    match outcome("fsck", &["-a", disk]) {
        Ok((ERRORS_REMAIN, output)) => {
            Err(Status::internal(format!("'fsck' found errors on device {disk} but could not correct them: {output}")))
        }
        _ => Ok(()),
    }
}

/// Returns whether the disk has no recognizable content, not even partitions.
fn is_empty(disk: &str) -> Result<bool> {
    const NOTHING_FOUND: i32 = 2;
    let look = || -> Result<bool> { Ok(outcome("blkid", &["-p", disk])?.0 == NOTHING_FOUND) };
    if !look()? {
        return Ok(false);
    }
    // It says the same of a disk that it could not open or read: what is there may be data.
    read_ends(Path::new(disk))
        .map_err(|error| Status::internal(format!("{disk} cannot be read, so it is not formatted: {error}")))?;
    look()
}

/// Reads the beginning and the end of a disk, where the signatures of its content are stored. Fails if either cannot be read.
fn read_ends(disk: &Path) -> io::Result<()> {
    let mut disk = File::open(disk)?;
    let size = disk.seek(SeekFrom::End(0))?;
    for begin in [0, size.saturating_sub(SIGNATURE_BYTES)] {
        disk.seek(SeekFrom::Start(begin))?;
        io::copy(&mut disk.by_ref().take(SIGNATURE_BYTES), &mut io::sink())?;
    }
    Ok(())
}

fn format(disk: &str, fs_type: &str) -> Result<()> {
    tracing::info!(disk, fs_type, "formatting an empty disk");
    let arguments: &[&str] = match fs_type {
        "ext3" | "ext4" => &["-F", "-m0", disk],
        _ => &[disk],
    };
    run(&format!("mkfs.{fs_type}"), arguments).map(drop)
}

#[cfg(test)]
#[path = "local_path_tests.rs"]
mod tests;
