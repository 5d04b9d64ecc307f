//! Sets who may read a volume's files, through their permission bits and the pod's `fsGroup`.
//!
//! Upstream: `pkg/volume/volume_linux.go`.

use std::ffi::{CStr, CString};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, chownat, openat};

/// The maximum directory depth to which a volume's ownership is changed. Each level uses open files and stack space, and pods may nest
/// directories without limit.
const MAX_DEPTH: usize = 200;

/// Makes a directory writable for everyone, as an emptyDir is.
pub(super) fn open_to_all(path: &Path) -> io::Result<()> {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o777))
}

/// Makes a volume writable for every user if it is still as it was created: empty, and accessible only to root. The local volumes of k3s
/// and kind are writable too, and images that do not run as root rely on that.
pub(super) fn open_if_unused(path: &Path) -> io::Result<()> {
    let about = std::fs::metadata(path)?;
    let is_as_made = (about.uid(), about.gid(), about.mode() & 0o7777) == (0, 0, 0o755);
    if is_as_made && std::fs::read_dir(path)?.next().is_none() { open_to_all(path) } else { Ok(()) }
}

/// Changes the group of a tree, as Kubernetes does for fsGroup: the group can read it (and write it, unless `read_only`), and new files
/// below it belong to the group as well.
pub(super) fn apply_fs_group(path: &Path, group: Option<i64>, read_only: bool) -> io::Result<()> {
    let Some(gid) = group.and_then(|g| u32::try_from(g).ok()) else {
        return Ok(());
    };
    give_tree(path, gid, read_only)
}

/// Applies fsGroup to a volume that outlives its pods. With `only_if_needed`, nothing happens if the volume's root directory already
/// belongs to the group. The root is changed last, so this shows that everything in it was changed too.
pub(super) fn set_volume_ownership(path: &Path, group: i64, only_if_needed: bool) -> io::Result<()> {
    let gid = u32::try_from(group).map_err(io::Error::other)?;
    let about = std::fs::symlink_metadata(path)?;
    let is_given = about.gid() == gid && with_group_permissions(&about, false) == about.mode();
    if only_if_needed && is_given {
        return Ok(());
    }
    give_tree(path, gid, false)
}

fn give_tree(path: &Path, gid: u32, read_only: bool) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    give_all(CWD, &path, gid, read_only, 0)
}

/// Recursively changes the owning group of the files under `name` to `gid`. Another pod may be using the volume, and could replace a
/// directory with a symbolic link to the node's files. So each file is opened once, and is afterwards accessed only through its descriptor.
/// Files that cannot be changed are left as they are, because some file servers do not allow ownership changes.
fn give_all(parent: BorrowedFd<'_>, name: &CStr, gid: u32, read_only: bool, depth: usize) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(openat(parent, name, flags, Mode::empty())?);
    let about = file.metadata()?;
    if about.is_dir() && depth < MAX_DEPTH {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = openat(&file, ".", flags, Mode::empty())?;
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            if matches!(entry.file_name().to_bytes(), b"." | b"..") {
                continue;
            }
            let (here, name) = (directory.as_fd(), entry.file_name());
            match give_all(here, name, gid, read_only, depth + 1) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                given => given?,
            }
        }
    }
    if let Err(error) = give(&file, &about, gid, read_only) {
        let name = name.to_string_lossy();
        tracing::debug!(%error, %name, "failed to apply fsGroup to a file");
    }
    Ok(())
}

fn give(file: &File, about: &Metadata, gid: u32, read_only: bool) -> io::Result<()> {
    let mode = with_group_permissions(about, read_only);
    let is_right = about.is_symlink() || about.mode() == mode;
    if about.gid() == gid && is_right {
        return Ok(());
    }
    let group = Some(Gid::from_raw(gid));
    chownat(file, "", None, group, AtFlags::EMPTY_PATH)?;
    if about.is_symlink() {
        return Ok(());
    }
    let fd_path = format!("/proc/self/fd/{}", file.as_raw_fd());
    std::fs::set_permissions(fd_path, std::fs::Permissions::from_mode(mode & 0o7777))
}

/// Returns a file's mode with the permissions added that `fsGroup` requires.
fn with_group_permissions(about: &Metadata, read_only: bool) -> u32 {
    let permissions = if read_only { 0o440 } else { 0o660 };
    let of_directory = if about.is_dir() { 0o2110 } else { 0 };
    about.mode() | permissions | of_directory
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_root_mismatch_skips_the_ownership_change_if_the_volume_root_has_the_fs_group() {
        if !nix::unistd::geteuid().is_root() {
            testbed_core::skip::because("it must run as root");
            return;
        }
        let volume = tempfile::tempdir().expect("a directory");
        let file = volume.path().join("file");
        std::fs::write(&file, "").expect("written");
        let group = || std::fs::metadata(&file).expect("a file").gid();
        set_volume_ownership(volume.path(), 1234, true).expect("given");
        assert_eq!(group(), 1234);
        let mode = std::fs::metadata(volume.path()).expect("a directory").mode();
        assert_eq!(mode & 0o7770, 0o2770);
        std::os::unix::fs::chown(&file, None, Some(0)).expect("changed");
        set_volume_ownership(volume.path(), 1234, true).expect("nothing to do");
        assert_eq!(group(), 0);
        set_volume_ownership(volume.path(), 1234, false).expect("given");
        assert_eq!(group(), 1234);
    }
}
