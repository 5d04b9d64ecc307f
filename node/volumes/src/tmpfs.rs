//! Mounts memory-backed file systems: a tmpfs for a volume whose data must not reach a disk, and a hugetlbfs for a volume that asks for
//! huge pages.

use std::path::Path;

use nix::mount::MsFlags;
use node_core::mounts;
use node_core::mounts::MountError;

/// Mounts a tmpfs at `path`, limited to `limit` bytes if given, unless one is already mounted there. Returns `true` if it made a new mount,
/// whose mode is then 1777.
pub(super) fn mount(path: &Path, limit: Option<i64>) -> Result<bool, MountError> {
    let size = limit.map(|bytes| format!("size={bytes}"));
    let unswappable = size.as_ref().map_or("noswap".into(), |size| format!("{size},noswap"));
    // Secrets must not reach a disk through swap. Linux has the option since 6.4.
    mount_once(path, "tmpfs", Some(unswappable)).or_else(|_| mount_once(path, "tmpfs", size))
}

/// Mounts a hugetlbfs with a page size of `size` bytes at `path`, unless one is already mounted there. Returns `true` if it made a new
/// mount, whose mode is then 0777.
pub(super) fn mount_huge_pages(path: &Path, size: i64) -> Result<bool, MountError> {
    mount_once(path, "hugetlbfs", Some(format!("pagesize={size},mode=0777")))
}

fn mount_once(path: &Path, kind: &str, options: Option<String>) -> Result<bool, MountError> {
    if mounts::is_mount_point(path)? {
        return Ok(false);
    }
    let (none, options) = (MsFlags::empty(), options.as_deref());
    nix::mount::mount(Some(kind), path, Some(kind), none, options).map(|()| true).map_err(|source| MountError::Mount {
        fs_type: kind.into(),
        target: path.into(),
        source,
    })
}
