//! subPath mounts: a part of a volume, bound to a path of its own so that no symbolic link made in the volume by a container can
//! lead out of it.
//!
//! Upstream: `pkg/volume/util/subpath`.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::mount::MsFlags;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat, fstat};
use node_core::mounts::{Cause, MountError};

/// Binds `volume/subpath` to `target` and gives the target back; a missing directory is created. The kernel resolves the path and
/// refuses whatever would leave the volume.
pub fn bind(volume: &Path, subpath: &str, target: &Path) -> Result<PathBuf, MountError> {
    let failed = |source: Cause| MountError::SubPath {
        subpath: subpath.into(),
        source,
    };
    if volume.is_file() {
        return Err(failed("the volume is a file".into()));
    }
    let root = open(
        volume,
        OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC,
        Mode::empty(),
    )
    .map_err(|e| failed(e.into()))?;
    let part = resolve(&root, volume, subpath).map_err(|e| failed(e.into()))?;
    let is_directory =
        fstat(&part).map_err(|e| failed(e.into()))?.st_mode & libc::S_IFMT == libc::S_IFDIR;
    if let Some(parent) = target.parent() {
        std::fs::create_dir_all(parent).map_err(|e| failed(e.into()))?;
    }
    if is_directory {
        std::fs::create_dir_all(target).map_err(|e| failed(e.into()))?;
    } else {
        std::fs::File::options()
            .create(true)
            .append(true)
            .open(target)
            .map_err(|e| failed(e.into()))?;
    }
    // What an earlier run of the container had here is dead.
    let _ = nix::mount::umount2(target, nix::mount::MntFlags::MNT_DETACH);
    let source = format!("/proc/self/fd/{}", part.as_raw_fd());
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    nix::mount::mount(
        Some(source.as_str()),
        target,
        None::<&str>,
        flags,
        None::<&str>,
    )
    .map_err(|e| failed(e.into()))?;
    Ok(target.to_path_buf())
}

fn resolve(root: &OwnedFd, volume: &Path, subpath: &str) -> nix::Result<OwnedFd> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    match openat2(root, subpath, how) {
        Err(nix::Error::ENOENT) => {
            create(root, volume, subpath).map_err(|e| match e {
                // Of an image, which has what it has.
                nix::Error::EROFS => nix::Error::ENOENT,
                e => e,
            })?;
            openat2(root, subpath, how)
        }
        other => other,
    }
}

/// Creates the missing directories one by one, each below one that was resolved safely. They are as open as the volume itself: who may
/// write there may write here.
fn create(root: &OwnedFd, volume: &Path, subpath: &str) -> nix::Result<()> {
    let mode = std::fs::metadata(volume)
        .map(|m| std::os::unix::fs::PermissionsExt::mode(&m.permissions()))
        .unwrap_or(0o750);
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let mut below = root.try_clone().map_err(|_| nix::Error::EMFILE)?;
    for part in subpath.split('/').filter(|p| !p.is_empty() && *p != ".") {
        if part == ".." {
            return Err(nix::Error::EINVAL);
        }
        let mode = Mode::from_bits_truncate(mode & 0o7777);
        let made = match nix::sys::stat::mkdirat(&below, part, mode) {
            Ok(()) => true,
            Err(nix::Error::EEXIST) => false,
            Err(e) => return Err(e),
        };
        below = openat2(&below, part, how)?;
        if made {
            // The process's umask has removed permissions.
            let own = format!("/proc/self/fd/{}", below.as_raw_fd());
            fchmodat(AT_FDCWD, own.as_str(), mode, FchmodatFlags::FollowSymlink)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// As the usual umask would not have it.
    #[test]
    fn new_folders_are_as_open_as_their_volume() {
        let volume = tempfile::tempdir().expect("a directory");
        let set = |mode| std::fs::set_permissions(volume.path(), PermissionsExt::from_mode(mode));
        set(0o2777).expect("a mode");
        let root = open(
            volume.path(),
            OFlag::O_PATH | OFlag::O_CLOEXEC,
            Mode::empty(),
        );
        let root = root.expect("the volume");
        create(&root, volume.path(), "app/data").expect("folders");
        set(0o700).expect("a mode");
        create(&root, volume.path(), "app/data/own").expect("a folder");
        let modes = ["app", "app/data", "app/data/own"].map(|folder| {
            let found = std::fs::metadata(volume.path().join(folder));
            found.expect("a folder").permissions().mode() & 0o7777
        });
        assert_eq!(modes, [0o2777, 0o2777, 0o700]);
    }
}
