//! Small disks for the data of masters and nodes: they can run out of bytes or inodes, and lose power. They need root.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use testbed_core::fill_disk;

use crate::command::output;

/// The number of inodes on a disk: enough for the store or for a node with its containers, and few enough to exhaust quickly.
const INODES: u64 = 16_384;

/// A resource that a disk can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Bytes,
    Inodes,
}

/// A small file system for a test, kept in one folder. It is mounted at the subfolder `data`. If it is backed by an image, that is the file
/// `disk` in the same folder.
pub struct Disk {
    mount_point: PathBuf,
    image: PathBuf,
}

impl Disk {
    /// Returns a handle to the test disk that is kept in `folder`. It mounts nothing yet, and nothing is unmounted when the value is
    /// dropped.
    pub fn of(folder: &Path) -> Self {
        Self { mount_point: folder.join("data"), image: folder.join("disk") }
    }

    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// Mounts a new tmpfs.
    pub fn mount_memory(&self, bytes: u64) -> Result<()> {
        fs::create_dir_all(&self.mount_point)?;
        let options = format!("size={bytes},nr_inodes={INODES}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &options, "tmpfs"]);
        output(mount.arg(&self.mount_point)).map(drop)
    }

    /// Creates and mounts an ext4 file system of `bytes` bytes. It has no blocks reserved for root, because the node runs as root.
    pub fn mount_ext4(&self, bytes: u64) -> Result<()> {
        fs::create_dir_all(&self.mount_point)?;
        File::create(&self.image)?.set_len(bytes)?;
        let mut make = Command::new("mkfs.ext4");
        make.args(["-q", "-m0", &format!("-N{INODES}")]);
        output(make.arg(&self.image))?;
        self.mount_image()
    }

    fn mount_image(&self) -> Result<()> {
        let mut mount = Command::new("mount");
        output(mount.arg("-oloop").args([&self.image, &self.mount_point])).map(drop)
    }

    /// Unmounts the disk and all mounts below it. The unmount is lazy, because processes that use the disk may still be exiting.
    pub fn unmount(&self) -> Result<()> {
        output(Command::new("umount").arg("-l").arg(&self.mount_point)).map(drop)
    }

    /// Simulates a power cut: from now on nothing reaches the ext4 disk, not even the file system's journal.
    pub fn cut_power(&self) -> Result<()> {
        let mut shutdown = Command::new("xfs_io");
        shutdown.args(["-x", "-c", "shutdown"]);
        output(shutdown.arg(&self.mount_point)).map(drop)
    }

    /// Mounts the disk again with the content that a simulated power cut has left on it. It mounts a copy of the disk image, because the
    /// kernel may not have released the former file system yet.
    pub fn restore_power(&self) -> Result<()> {
        let copy = self.image.with_extension("cut");
        let mut cp = Command::new("cp");
        output(cp.arg("--sparse=always").args([&self.image, &copy]))?;
        self.unmount()?;
        fs::rename(copy, &self.image)?;
        self.mount_image()
    }

    /// Uses up all free bytes or all free inodes of this disk. A disk that another fault has filled is left unchanged.
    pub fn fill(&self, resource: Resource) {
        let _ = match resource {
            Resource::Bytes => fill_disk::bytes(&self.mount_point),
            Resource::Inodes => fill_disk::inodes(&self.mount_point),
        };
    }

    /// Frees the space that [`Disk::fill`] used up, and returns whether there was any.
    pub fn empty(&self) -> bool {
        fill_disk::undo(&self.mount_point).is_ok()
    }
}
