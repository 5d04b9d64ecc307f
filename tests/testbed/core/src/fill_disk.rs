//! Mounts a small file system, and uses up its bytes or inodes with files in its directory `filler`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// An upper bound on the number of inodes of a small file system.
const MAX_INODES: usize = 1 << 16;

/// A file system in memory with 1,000 inodes, which is unmounted when it is dropped.
pub struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// Mounts an in-memory file system of `bytes`. Needs root.
    pub fn mount(bytes: u64) -> io::Result<Self> {
        let disk = Self(tempfile::tempdir()?);
        disk.mount_with(MsFlags::empty(), bytes)?;
        Ok(disk)
    }

    /// Resizes the file system to `bytes`, and keeps its files.
    pub fn resize(&self, bytes: u64) -> io::Result<()> {
        self.mount_with(MsFlags::MS_REMOUNT, bytes)
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    fn mount_with(&self, flags: MsFlags, bytes: u64) -> io::Result<()> {
        let options = format!("size={bytes},nr_inodes=1000");
        mount(Some("tmpfs"), self.path(), Some("tmpfs"), flags, Some(&*options))
            .map_err(|error| io::Error::other(format!("failed to mount a tmpfs, which needs root: {error}")))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = umount2(self.path(), MntFlags::MNT_DETACH);
    }
}

/// Fills all free space of the file system at `mount_point`. Call it again to fill space that has been freed since.
pub fn bytes(mount_point: &Path) -> io::Result<()> {
    let path = filler(mount_point)?.join("bytes");
    let mut file = File::options().create(true).append(true).open(path)?;
    let mut step = 64 << 20;
    while step >= 4096 {
        let end = file.metadata()?.len() as i64;
        if fallocate(&file, FallocateFlags::empty(), end, step).is_err() {
            step /= 2;
        }
    }
    while file.write_all(&[0; 1024]).is_ok() {}
    Ok(())
}

/// Uses up all inodes that are free now.
pub fn inodes(mount_point: &Path) -> io::Result<()> {
    let filler = filler(mount_point)?;
    let existing = fs::read_dir(&filler)?.count();
    (existing..MAX_INODES).map_while(|number| File::create(filler.join(number.to_string())).ok()).for_each(drop);
    Ok(())
}

/// Frees the space and inodes that [`bytes`] and [`inodes`] used up. Fails if they used up nothing.
pub fn undo(mount_point: &Path) -> io::Result<()> {
    fs::remove_dir_all(mount_point.join("filler"))
}

fn filler(mount_point: &Path) -> io::Result<PathBuf> {
    let filler = mount_point.join("filler");
    fs::create_dir_all(&filler)?;
    Ok(filler)
}
