//! A mount that never responds, as one of NFS or s3fs whose server is gone.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// A FUSE file system whose requests nobody reads. Every access to it waits until this value is dropped, and then fails.
pub struct HungMount {
    point: PathBuf,
    _device: File,
}

impl HungMount {
    /// Mounts it on an existing directory. Needs root and `/dev/fuse`.
    pub fn at(point: &Path) -> io::Result<HungMount> {
        let device = File::options().read(true).write(true).open("/dev/fuse")?;
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0,allow_other", device.as_raw_fd());
        mount(Some("hung"), point, Some("fuse"), MsFlags::empty(), Some(options.as_str()))?;
        Ok(HungMount { point: point.to_owned(), _device: device })
    }
}

impl Drop for HungMount {
    fn drop(&mut self) {
        // The code under test may have unmounted it.
        let _ = umount2(&self.point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    }
}
