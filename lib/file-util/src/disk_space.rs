//! The size and free space of a file system, in bytes and inodes, by `statvfs`.

use std::io;
use std::path::Path;

/// The total and free amount of a file system's bytes or inodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub total: u64,
    /// The free amount, including the part that is reserved for root.
    pub free: u64,
    /// The free bytes or inodes of a file system, excluding those that are reserved for root.
    pub available: u64,
}

impl Usage {
    pub fn used(self) -> u64 {
        self.total.saturating_sub(self.free)
    }
}

/// How full a file system is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub bytes: Usage,
    /// The inode counts. They are all 0 if the file system has no inode limit, as on btrfs.
    pub inodes: Usage,
}

impl DiskSpace {
    /// Returns the usage of the file system that `path` is on.
    ///
    /// # Errors
    ///
    /// Fails if the path does not exist or cannot be searched.
    pub fn of(path: &Path) -> io::Result<Self> {
        let stat = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(Self {
            bytes: Usage { total: bytes(stat.f_blocks), free: bytes(stat.f_bfree), available: bytes(stat.f_bavail) },
            inodes: Usage { total: stat.f_files, free: stat.f_ffree, available: stat.f_favail },
        })
    }

    /// Returns the number of available inodes, or `u64::MAX` if there is no limit.
    pub fn available_inodes(self) -> u64 {
        match self.inodes.total {
            0 => u64::MAX,
            _ => self.inodes.available,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_space_of_a_real_file_system_has_used_bytes_and_no_more_available_than_free_bytes() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
        let bytes = DiskSpace::of(folder).expect("exists").bytes;
        assert!(bytes.available <= bytes.free && bytes.used() > 0, "{bytes:?}");
        let error = DiskSpace::of(&folder.join("missing")).expect_err("does not exist");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
