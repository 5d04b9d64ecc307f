//! The disk reserve: bytes and inodes that the store occupies while the disk has room, and releases when the disk is full. It consists of a
//! ballast file and a directory of empty files. That directory is inside the log's directory, because version 0.2 rejects unknown entries
//! next to the log's directory.
//!
//! Space that is released belongs to whoever takes it first. So the empty files have blocks too, and the state database turns them into
//! the files that it needs for a start.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use file_util::disk_space::DiskSpace;
use file_util::placeholder::fill_if_sparse;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use crate::data_dir::{BALLAST, DataDir};
use crate::log::preallocate;
use crate::{limits, threads};

/// Returns the directory of the reserve's empty files, for the log in `log`.
pub fn reserved_files(log: &Path) -> PathBuf {
    log.join("reserved-inodes")
}

/// An amount of file system space, in bytes and inodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Amount {
    pub bytes: u64,
    pub inodes: u64,
}

impl Amount {
    pub const NONE: Self = Self::new(0, 0);

    pub const fn new(bytes: u64, inodes: u64) -> Self {
        Self { bytes, inodes }
    }

    /// Returns the free space on the file system of `path`, excluding the space reserved for root.
    pub fn free(path: &Path) -> io::Result<Self> {
        if let Some(free) = threads::simulated_free_space() {
            return Ok(Self::new(free, free));
        }
        let found = DiskSpace::of(path)?;
        Ok(Self { bytes: found.bytes.available, inodes: found.available_inodes() })
    }

    pub fn covers(self, other: Self) -> bool {
        self.bytes >= other.bytes && self.inodes >= other.inodes
    }

    pub fn minus(self, other: Self) -> Self {
        Self { bytes: self.bytes.saturating_sub(other.bytes), inodes: self.inodes.saturating_sub(other.inodes) }
    }
}

pub struct Reserve {
    data_dir: PathBuf,
    ballast: PathBuf,
    /// The directory of empty files that reserve inodes. They are numbered from 1 without gaps.
    inodes: PathBuf,
    /// Whether all of those files are known to have blocks. Those of a copy, or of version 0.5, have none.
    have_blocks: AtomicBool,
    is_ballast_checked: AtomicBool,
}

impl Reserve {
    pub fn new(data_dir: &Path, log: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            ballast: data_dir.join(BALLAST),
            inodes: reserved_files(log),
            have_blocks: AtomicBool::new(false),
            is_ballast_checked: AtomicBool::new(false),
        }
    }

    /// Returns the reserved disk space of the member whose data directory is `data_dir`, if there is such a member.
    pub fn find(data_dir: &Path) -> Option<Self> {
        Some(Self::new(data_dir, &DataDir::log_in(data_dir)?))
    }

    /// Refills the disk reserve, the files with which the store holds back space for when the disk is full. It adds at most the bytes and
    /// inodes in `spare`.
    pub fn fill(&self, spare: Amount) {
        if threads::simulated() {
            return;
        }
        let filled = self.add_files(spare).and_then(|used| self.add_bytes(spare.bytes - used));
        if let Err(error) = filled {
            tracing::warn!(%error, "failed to reserve disk space");
        }
    }

    /// Frees part of the store's reserved disk space for a write that found the disk full, so that the disk has `needed` free. If the disk
    /// already has that much, the write must be larger, so a further `needed` bytes are freed. The reserved space never shrinks below
    /// `kept`.
    pub fn release(&self, needed: Amount, kept: Amount) {
        let free = Amount::free(&self.data_dir).unwrap_or(Amount::NONE);
        match needed.minus(free) {
            Amount::NONE => self.shrink(Amount::new(needed.bytes, 0), kept),
            lacking => self.shrink(lacking, kept),
        }
    }

    /// Frees part of the store's reserved disk space, so that the disk has at least `needed` free. It never shrinks the reserved space
    /// below `kept`.
    pub fn release_if_needed(&self, needed: Amount, kept: Amount) {
        if let Ok(free) = Amount::free(&self.data_dir) {
            self.shrink(needed.minus(free), kept);
        }
    }

    fn shrink(&self, by: Amount, kept: Amount) {
        let held = Amount::new(self.bytes(), self.inodes());
        let spare = held.minus(kept);
        let by = Amount::new(by.bytes.min(spare.bytes), by.inodes.min(spare.inodes));
        let left = held.minus(by);
        let shrink = || {
            if by.bytes > 0 {
                let ballast = File::options().write(true).open(&self.ballast)?;
                ballast.set_len(left.bytes)?;
                // ext4 hands out freed blocks only once its journal has them.
                ballast.sync_all()?;
            }
            let mut numbers = (left.inodes + 1..=held.inodes).rev();
            numbers.try_for_each(|number| fs::remove_file(self.inode(number)))
        };
        match shrink() {
            Ok(()) if by == Amount::NONE => {}
            Ok(()) => tracing::info!(by.bytes, by.inodes, left.bytes, left.inodes, "released reserved disk space"),
            Err(error) => tracing::warn!(%error, "failed to release reserved disk space"),
        }
    }

    fn add_bytes(&self, spare: u64) -> io::Result<()> {
        // Older versions left a sparse ballast on ZFS. This is checked only once, because ZFS counts new blocks some seconds late.
        let is_sparse = !self.is_ballast_checked.swap(true, Ordering::Relaxed)
            && fs::metadata(&self.ballast).is_ok_and(|ballast| ballast.blocks() * 512 < ballast.len() / 2);
        if is_sparse {
            fs::remove_file(&self.ballast)?;
        }
        let held = self.bytes();
        let wanted = held.saturating_add(spare).min(limits::BALLAST_BYTES);
        if wanted <= held {
            return Ok(());
        }
        let ballast = File::options().create(true).truncate(false).write(true).open(&self.ballast)?;
        preallocate(&ballast, wanted)?;
        fill_if_sparse(&ballast, held..wanted)
    }

    /// Creates the missing files and allocates their blocks, as far as `spare` allows. Returns the bytes that it has used at most.
    fn add_files(&self, spare: Amount) -> io::Result<u64> {
        let have_blocks = self.have_blocks.load(Ordering::Relaxed);
        let affordable = spare.inodes.min(spare.bytes / limits::RESERVED_FILE_BYTES);
        if affordable == 0 || (have_blocks && self.inode(limits::BALLAST_INODES).exists()) {
            return Ok(0);
        }
        fs::create_dir_all(&self.inodes)?;
        let held = self.inodes();
        let complete = if have_blocks { held } else { 0 };
        let wanted = (complete + affordable).min(limits::BALLAST_INODES);
        for number in complete + 1..=wanted {
            let file = File::options().create(true).append(true).open(self.inode(number))?;
            match fallocate(&file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, limits::RESERVED_FILE_BYTES.cast_signed()) {
                Ok(()) | Err(Errno::EOPNOTSUPP) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        self.have_blocks.store(wanted >= held, Ordering::Relaxed);
        Ok((wanted - complete) * limits::RESERVED_FILE_BYTES)
    }

    fn bytes(&self) -> u64 {
        fs::metadata(&self.ballast).map_or(0, |ballast| ballast.len())
    }

    fn inodes(&self) -> u64 {
        let numbers = 1..=limits::BALLAST_INODES;
        numbers.take_while(|number| self.inode(*number).exists()).count() as u64
    }

    fn inode(&self, number: u64) -> PathBuf {
        self.inodes.join(number.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_ballast_is_replaced_by_one_that_takes_space() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(dir.path(), &dir.path().join("log"));
        File::create(&reserve.ballast).unwrap().set_len(limits::BALLAST_BYTES).unwrap();
        reserve.fill(Amount::new(65_536, 0));
        assert_eq!(reserve.bytes(), 65_536);
        assert!(fs::metadata(&reserve.ballast).unwrap().blocks() * 512 >= 65_536);
    }

    #[test]
    fn disk_reserve_grows_into_free_space_and_never_shrinks_below_the_amount_to_keep() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(dir.path(), &dir.path().join("log"));
        let held = || Amount::new(reserve.bytes(), reserve.inodes());
        let all = Amount::new(u64::MAX, u64::MAX);
        reserve.fill(Amount::new(4096 + 3 * limits::RESERVED_FILE_BYTES, 3));
        assert_eq!(held(), Amount::new(4096, 3));
        reserve.fill(all);
        let whole = Amount::new(limits::BALLAST_BYTES, limits::BALLAST_INODES);
        assert_eq!(held(), whole);
        reserve.release_if_needed(Amount::new(1, 1), Amount::NONE);
        assert_eq!(held(), whole, "the disk has that much");
        reserve.shrink(all, Amount::new(8192, 2));
        assert_eq!(held(), Amount::new(8192, 2));
    }
}
