//! Mounts a `subPath` of a volume. The subdirectory or file is bind-mounted at a separate path, so that no symbolic link that a container
//! creates in the volume can lead out of the volume.
//!
//! Upstream: `pkg/volume/util/subpath`.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::mount::MsFlags;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat};
use node_core::mounts;
use node_core::mounts::{Cause, MountError};
use node_io::same_file;

/// Binds `volume/subpath` to `target` and returns the target; a missing directory is created. As with the kubelet, the bind mount
/// does not include what is mounted below the subPath.
pub fn bind(volume: &Path, subpath: &str, target: &Path) -> Result<PathBuf, MountError> {
    try_bind(volume, subpath, target).map_err(|source| MountError::SubPath { subpath: subpath.into(), source })?;
    Ok(target.to_path_buf())
}

fn try_bind(volume: &Path, subpath: &str, target: &Path) -> Result<(), Cause> {
    let volume = volume.canonicalize()?;
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let root = open(&volume, flags, Mode::empty())?;
    let part = resolve(&root, &volume, &without_links(&volume, subpath)?)?;
    let source = PathBuf::from(format!("/proc/self/fd/{}", part.as_raw_fd()));
    if same_file(&source, target) {
        return Ok(());
    }
    // The file that an earlier run of the container had here has been replaced, perhaps by one of another type.
    if target.try_exists().unwrap_or(true) {
        mounts::cleanup_mount_point(target)?;
    }
    mounts::create_mount_point(target, source.is_dir())?;
    let none = None::<&str>;
    Ok(nix::mount::mount(Some(&source), target, none, MsFlags::MS_BIND, none)?)
}

/// Resolves the symbolic links in the existing part of `subpath`, and returns the resulting path relative to `volume`. A link may be
/// absolute, as long as it leads to a place inside the volume. A container can change the links at any time, so [`resolve`] has the kernel
/// check the result.
fn without_links(volume: &Path, subpath: &str) -> Result<String, Cause> {
    let whole = volume.join(subpath);
    let existing = whole.ancestors().find(|path| path.exists()).unwrap_or(volume);
    let mut real = existing.canonicalize()?;
    real.extend(whole.strip_prefix(existing)?);
    let inside = real.strip_prefix(volume).map_err(|_| "a symbolic link leads out of the volume")?;
    Ok(format!("./{}", inside.to_str().ok_or("the path is not UTF-8")?))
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

/// Creates the missing directories of a subPath one by one, each below a directory that was resolved safely. They get the permissions of
/// the volume itself, so whoever may write to the volume may write to them.
fn create(root: &OwnedFd, volume: &Path, subpath: &str) -> nix::Result<()> {
    let mode =
        std::fs::metadata(volume).map(|m| std::os::unix::fs::PermissionsExt::mode(&m.permissions())).unwrap_or(0o750);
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

    /// Checks that new subPath folders get the permissions of their volume, although the usual umask would give them fewer.
    #[test]
    fn new_subpath_folders_get_the_permissions_of_their_volume() {
        let volume = tempfile::tempdir().expect("a directory");
        let set = |mode| std::fs::set_permissions(volume.path(), PermissionsExt::from_mode(mode));
        set(0o2777).expect("a mode");
        let root = open(volume.path(), OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty());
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

    #[test]
    fn subpath_mount_cannot_escape_its_volume_and_may_be_mounted_again_at_the_same_target() {
        if !nix::unistd::geteuid().is_root() {
            testbed_core::skip::because("it must run as root");
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let [volume, read_only, target] = ["volume", "ro", "pod/0"].map(|name| root.join(name));
        std::fs::create_dir_all(volume.join("a/b")).unwrap();
        std::fs::write(volume.join("file"), "text").unwrap();
        for (link, to) in [("absolute", volume.join("a")), ("a/b/up", "..".into()), ("out", root.clone())] {
            std::os::unix::fs::symlink(to, volume.join(link)).unwrap();
        }
        std::fs::create_dir(&read_only).unwrap();
        mounts::bind(&volume, &read_only, true).unwrap();
        for (from, subpath, expected) in [
            (&read_only, "file", "file"),
            (&read_only, "file", "file"),
            (&volume, "absolute", "a"),
            (&volume, "absolute/new/", "a/new"),
            (&volume, "a/b/up/other", "a/other"),
            (&volume, ".", ""),
            (&volume, "file", "file"),
        ] {
            bind(from, subpath, &target).expect(subpath);
            assert!(same_file(&target, &volume.join(expected)), "{subpath}");
            assert_eq!(mounts::below(&target).unwrap().len(), 1, "{subpath}");
        }
        for subpath in ["out", "out/new", "file/below"] {
            bind(&volume, subpath, &target).expect_err(subpath);
        }
        assert!(!root.join("new").exists());
        mounts::unmount_below(&root).unwrap();
    }
}
