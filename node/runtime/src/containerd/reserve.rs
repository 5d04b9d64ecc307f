//! A small reserve of disk space and inodes for containerd, which is released piece by piece when the disk is full.
//!
//! containerd must write a file to load a container, and to report that a container has exited. Without the reserve, the pod that filled
//! the disk could never be deleted.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use file_util::disk_space::DiskSpace;
use file_util::placeholder::fill_if_sparse;
use rustix::fs::{FallocateFlags, fallocate};

const FILES: u64 = 64;
const FILE_BYTES: u64 = 64 << 10;
/// The number of placeholder files that are deleted at once to free space for containerd when the disk is full. These files reserve space
/// for that case. They are deleted a few at a time, because whatever fills the disk may take the freed space before containerd does.
const FILES_PER_PIECE: usize = 4;

#[derive(Debug, Clone)]
pub(super) struct Reserve(pub(super) PathBuf);

impl Reserve {
    /// Returns whether the disk has at least `times` times the free bytes and inodes that the placeholder files take, which reserve space
    /// for containerd.
    fn fits(&self, times: u64) -> bool {
        let Ok(disk) = DiskSpace::of(self.0.parent().unwrap_or(Path::new("/"))) else {
            return true;
        };
        let has_inodes = disk.available_inodes() >= times * FILES;
        has_inodes && disk.bytes.available >= times * FILES * FILE_BYTES
    }

    pub(super) fn disk_is_full(&self) -> bool {
        !self.fits(1)
    }

    fn file(&self, number: u64) -> PathBuf {
        self.0.join(number.to_string())
    }

    /// Creates the missing placeholder files that reserve disk space and inodes for containerd. Does nothing if the disk is nearly full.
    pub(super) fn fill(&self) -> io::Result<()> {
        // The last to be made, and the first to be released.
        if self.file(FILES - 1).exists() || !self.fits(4) {
            return Ok(());
        }
        std::fs::create_dir_all(&self.0)?;
        (0..FILES).try_for_each(|number| {
            let file = File::create(self.file(number))?;
            let _ = fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES);
            fill_if_sparse(&file, 0..FILE_BYTES)
        })
    }

    pub(super) fn release_piece(&self) {
        let files = (0..FILES).rev().map(|number| self.file(number));
        let removed = files.filter(|file| std::fs::remove_file(file).is_ok());
        if removed.take(FILES_PER_PIECE).count() > 0 {
            tracing::info!("the disk is full: released some of the space reserved for containerd");
        }
    }
}
