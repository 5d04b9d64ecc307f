//! The image file behind a volume. It is created once, and all its blocks stay reserved until the volume is deleted. This module must not
//! know what is in it.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, IFlags, SeekFrom, fallocate, ioctl_getflags, ioctl_setflags, seek};
use rustix::io::Errno;
use tonic::Status;

use super::folder;
use crate::driver::Result;

/// Creates an empty image file. Fails if the file exists, since it then holds somebody's data.
pub(super) fn create(image: &Path) -> Result<()> {
    let mut new = File::options();
    let new = new.write(true).create_new(true).mode(0o600).open(image);
    let new = new.map_err(folder::failed(image))?;
    // btrfs would write each changed block elsewhere, where none is reserved. Others know no such flag and need none.
    if let Ok(flags) = ioctl_getflags(&new) {
        let _ = ioctl_setflags(&new, flags | IFlags::NOCOW);
    }
    Ok(())
}

/// Allocates all blocks of an image file up to `bytes`, if `admit` accepts the number of new bytes. Blocks that the file already has stay.
pub(super) fn reserve(image: &Path, bytes: u64, admit: impl FnOnce(u64) -> Result<()>) -> Result<()> {
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::StorageFull => Status::resource_exhausted(error.to_string()),
        _ => Status::internal(format!("reserve {bytes} bytes in {}: {error}", image.display())),
    };
    let file = File::options().read(true).write(true).open(image);
    let file = file.map_err(failed)?;
    let before = file.metadata().map_err(failed)?;
    admit(bytes.saturating_sub(before.blocks() * 512))?;
    let taken = fallocate(&file, FallocateFlags::empty(), 0, bytes);
    taken.map_err(|error| {
        // Whatever part of it was taken is given back.
        let _ = file.set_len(before.len());
        failed(error.into())
    })?;
    file.sync_all().map_err(failed)
}

/// Returns how many bytes of an image file have no blocks. ZFS answers `fallocate` with a sparse file.
pub(super) fn unallocated(image: &Path) -> u64 {
    image.metadata().map_or(0, |file| file.len().saturating_sub(file.blocks() * 512))
}

/// Deallocates the blocks of an image file that are in the byte ranges `free`, and those that were never written. The file keeps its size.
/// It must not be attached to a loop device.
pub(super) fn release_unused(image: &Path, free: &[Range<u64>]) -> io::Result<()> {
    let file = File::options().write(true).open(image)?;
    file.sync_all()?;
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    for range in free {
        fallocate(&file, punch, range.start, range.end - range.start)?;
    }
    let size = file.metadata()?.len();
    let mut position = 0;
    while position < size {
        // File systems report reserved blocks as holes until they are written.
        let start = seek(&file, SeekFrom::Hole(position))?;
        position = match seek(&file, SeekFrom::Data(start)) {
            Err(Errno::NXIO) => size,
            end => end?,
        };
        if start < position {
            fallocate(&file, punch, start, position - start)?;
        }
    }
    file.sync_all()
}
