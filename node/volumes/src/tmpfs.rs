//! Mounts memory-backed file systems: a tmpfs for a volume whose data must not reach a disk, and a hugetlbfs for a volume that asks for
//! huge pages.

use std::path::Path;

use nix::mount::MsFlags;
use node_core::mounts;
use node_core::mounts::MountError;

/// Mounts a tmpfs at `path`, limited to `limit` bytes if given, unless one is already mounted there. Returns `true` if it made a new mount,
/// whose mode is then `mode`, or 1777.
pub(super) fn mount(path: &Path, limit: Option<i64>, mode: Option<u32>) -> Result<bool, MountError> {
    let size = limit.map(|bytes| format!(",size={bytes}")).unwrap_or_default();
    let options = format!("mode={:o}{size}", mode.unwrap_or(0o1777));
    // Secrets must not reach a disk through swap. Linux has the option since 6.4.
    mount_once(path, "tmpfs", &format!("{options},noswap")).or_else(|_| mount_once(path, "tmpfs", &options))
}

/// Changes the size of the tmpfs at `path`, if one is mounted there. Unless `may_grow`, only a smaller size is set. The kernel refuses a
/// size below what the files take.
pub(super) fn resize(path: &Path, bytes: i64, may_grow: bool) -> Result<(), MountError> {
    let Some(mount) = mounts::at(path)?.filter(|mount| mount.fs_type == "tmpfs") else {
        return Ok(());
    };
    let options = || mount.options.split(',');
    let kibibytes = options().find_map(|option| option.strip_prefix("size=")?.strip_suffix('k')?.parse::<i64>().ok());
    if !may_grow && kibibytes.is_none_or(|now| now <= bytes / 1024) {
        return Ok(());
    }
    // Some kernels refuse a remount that leaves `noswap` out, and all refuse one that adds it.
    let noswap = if options().any(|option| option == "noswap") { ",noswap" } else { "" };
    call(path, "tmpfs", MsFlags::MS_REMOUNT, &format!("size={bytes}{noswap}"))
}

/// Mounts a hugetlbfs with a page size of `size` bytes at `path`, unless one is already mounted there. Returns `true` if it made a new
/// mount, whose mode is then `mode`, or 0777.
pub(super) fn mount_huge_pages(path: &Path, size: i64, mode: Option<u32>) -> Result<bool, MountError> {
    mount_once(path, "hugetlbfs", &format!("pagesize={size},mode={:o}", mode.unwrap_or(0o777)))
}

fn mount_once(path: &Path, kind: &str, options: &str) -> Result<bool, MountError> {
    if mounts::is_mount_point(path)? {
        return Ok(false);
    }
    call(path, kind, MsFlags::empty(), options).map(|()| true)
}

fn call(path: &Path, kind: &str, flags: MsFlags, options: &str) -> Result<(), MountError> {
    nix::mount::mount(Some(kind), path, Some(kind), flags, Some(options)).map_err(|source| MountError::Mount {
        fs_type: kind.into(),
        target: path.into(),
        source,
    })
}
