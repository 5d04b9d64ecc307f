//! Small disks for the data of masters and nodes: they can run out of bytes or inodes, and a node's can lose power. Need root.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::Member;
use crate::command::run;

/// Enough for the store or a node with its containers, and few enough to be used up in a moment.
const INODES: u64 = 16_384;

/// What a disk runs out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Bytes,
    Inodes,
}

fn mount_point(member: &Member) -> PathBuf {
    member.folder.join("data")
}

fn image(member: &Member) -> PathBuf {
    member.folder.join("disk")
}

pub fn mount_memory(member: &Member, bytes: u64) -> Result<()> {
    let options = format!("size={bytes},nr_inodes={INODES}");
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", &options, "tmpfs"]);
    run(mount.arg(mount_point(member))).map(drop)
}

/// A new ext4 in a file. It keeps no blocks back for root, whom the node runs as.
pub fn mount_ext4(member: &Member, bytes: u64) -> Result<()> {
    fs::create_dir_all(mount_point(member))?;
    File::create(image(member))?.set_len(bytes)?;
    let mut make = Command::new("mkfs.ext4");
    run(make
        .args(["-q", "-m0", &format!("-N{INODES}")])
        .arg(image(member)))?;
    mount_image(member)
}

fn mount_image(member: &Member) -> Result<()> {
    let mut mount = Command::new("mount");
    run(mount
        .arg("-oloop")
        .arg(image(member))
        .arg(mount_point(member)))
    .map(drop)
}

/// Lazily, with all that is mounted below: processes may still be ending.
pub fn unmount(member: &Member) -> Result<()> {
    run(Command::new("umount").arg("-l").arg(mount_point(member))).map(drop)
}

/// From now on nothing reaches the disk, not even the file system's journal.
pub fn cut_power(member: &Member) -> Result<()> {
    let mut shutdown = Command::new("xfs_io");
    run(shutdown
        .args(["-x", "-c", "shutdown"])
        .arg(mount_point(member)))
    .map(drop)
}

/// Mounts what a cut has left. It is a copy, since the former file system may not be released yet.
pub fn restore_power(member: &Member) -> Result<()> {
    let copy = image(member).with_extension("cut");
    run(Command::new("cp")
        .arg("--sparse=always")
        .arg(image(member))
        .arg(&copy))?;
    unmount(member)?;
    fs::rename(copy, image(member))?;
    mount_image(member)
}

/// Takes all that is free now. A disk that another fault has filled stays as it is.
pub fn fill(member: &Member, resource: Resource) {
    let _ = match resource {
        Resource::Bytes => testbed_core::fill_disk::bytes(&mount_point(member)),
        Resource::Inodes => testbed_core::fill_disk::inodes(&mount_point(member)),
    };
}

/// Gives back what [`fill`] took; true if there was something.
pub fn empty(member: &Member) -> bool {
    testbed_core::fill_disk::undo(&mount_point(member)).is_ok()
}
