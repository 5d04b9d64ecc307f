//! Removes directories of pods and volumes without ever crossing a mount point, so a volume that is still mounted keeps its data.
//!
//! Upstream: `pkg/util/removeall`.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, ResolveFlags, openat, openat2, renameat, unlinkat};
use rustix::io::Errno;

/// The maximum recursion depth when a directory tree is removed. Each level uses open files and stack space, and pods may nest directories
/// without limit.
const MAX_DEPTH: usize = 100;

/// Removes a directory recursively; a missing directory is not an error. Fails at the first mount point, because the kernel refuses to open
/// a directory across a mount and to unlink a mount point.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let parent = match openat(CWD, parent, flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        parent => parent?,
    };
    let name = std::ffi::CString::new(name.as_bytes())?;
    remove_at(parent.as_fd(), &name, None, 0)
}

/// Removes the entry `name` of `parent` recursively. Directories that are nested too deeply are first moved to `top`, the directory at
/// depth 0.
fn remove_at(parent: BorrowedFd<'_>, name: &CStr, top: Option<BorrowedFd<'_>>, depth: usize) -> io::Result<()> {
    match unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR) => {}
        Err(error) => return Err(explain(name, error)),
    }
    if let Some(top) = top.filter(|_| depth > MAX_DEPTH) {
        return bring_up(parent, name, top);
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let stay = ResolveFlags::NO_XDEV | ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let directory = openat2(parent, name, flags, Mode::empty(), stay);
    let directory = directory.map_err(|error| explain(name, error))?;
    loop {
        for entry in Dir::read_from(&directory)? {
            let (entry, here) = (entry?, directory.as_fd());
            if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
                remove_at(here, entry.file_name(), top.or(Some(here)), depth + 1)?;
            }
        }
        match unlinkat(parent, name, AtFlags::REMOVEDIR) {
            // Something has come up meanwhile.
            Err(Errno::NOTEMPTY) if depth == 0 => {}
            done => return done.map_err(|error| explain(name, error)),
        }
    }
}

/// Moves the deeply nested directory `name` from `parent` up into `top`, the directory that is being removed. It gets a new, unused name
/// there.
fn bring_up(parent: BorrowedFd<'_>, name: &CStr, top: BorrowedFd<'_>) -> io::Result<()> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let new_name = format!(".deep-{}", NEXT.fetch_add(1, Ordering::Relaxed));
    renameat(parent, name, top, &new_name).map_err(|error| explain(name, error))
}

fn explain(name: &CStr, error: Errno) -> io::Error {
    let name = name.to_string_lossy();
    match error {
        Errno::XDEV | Errno::BUSY => {
            io::Error::new(io::ErrorKind::ResourceBusy, format!("something is still mounted at {name}"))
        }
        error => io::Error::new(io::Error::from(error).kind(), format!("{name}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

    use super::*;

    #[test]
    fn directory_tree_is_removed_without_following_symlinks() {
        let directory = tempfile::tempdir().expect("a directory");
        let [tree, other] = ["tree", "other"].map(|name| directory.path().join(name));
        std::fs::create_dir_all(tree.join("a/b/c")).expect("made");
        std::fs::create_dir(&other).expect("made");
        std::fs::write(other.join("file"), "data").expect("written");
        std::fs::write(tree.join("a/file"), "data").expect("written");
        std::os::unix::fs::symlink(&other, tree.join("a/link")).expect("linked");
        remove_tree(&tree).expect("removed");
        remove_tree(&tree).expect("nothing to do");
        assert!(!tree.exists() && other.join("file").exists());
        remove_tree(&tree.join("deep/below")).expect("nothing to do");
    }

    #[test]
    fn deeply_nested_directory_tree_is_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let tree = directory.path().join("tree");
        std::fs::create_dir_all(tree.join("d/".repeat(5 * MAX_DEPTH / 2))).expect("made");
        remove_tree(&tree).expect("removed");
        assert!(!tree.exists());
    }

    #[test]
    fn recursive_directory_removal_keeps_the_data_of_mounted_volumes() {
        if !nix::unistd::geteuid().is_root() {
            testbed_core::skip::because("it must run as root");
            return;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let [tree, data] = ["tree", "data"].map(|name| directory.path().join(name));
        let none: Option<&str> = None;
        for (at, is_file) in [("volume/mount", false), ("device", true)] {
            let point = tree.join(at);
            std::fs::create_dir_all(&data).expect("made");
            std::fs::write(data.join("file"), "data").expect("written");
            std::fs::create_dir_all(point.parent().expect("a parent")).expect("made");
            let from = if is_file {
                std::fs::write(&point, "").expect("written");
                data.join("file")
            } else {
                std::fs::create_dir(&point).expect("made");
                data.clone()
            };
            mount(Some(&from), &point, none, MsFlags::MS_BIND, none).expect("mounted");
            let refused = remove_tree(&tree).expect_err("something is mounted");
            assert_eq!(refused.kind(), io::ErrorKind::ResourceBusy, "{refused}");
            assert!(data.join("file").exists());
            umount2(&point, MntFlags::MNT_DETACH).expect("unmounted");
            remove_tree(&tree).expect("removed");
            assert!(!tree.exists() && data.join("file").exists());
        }
    }

    #[test]
    fn error_for_an_immutable_file_says_that_its_removal_is_not_permitted() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        let file = std::fs::File::create(&path).expect("made");
        let flags = ioctl_getflags(&file).unwrap_or(IFlags::empty());
        if let Err(error) = ioctl_setflags(&file, flags | IFlags::IMMUTABLE) {
            return testbed_core::skip::because(format!("no file can be made immutable: {error}"));
        }
        let removed = remove_tree(&path);
        ioctl_setflags(&file, flags).expect("mutable again");
        assert_eq!(removed.expect_err("immutable").kind(), io::ErrorKind::PermissionDenied);
    }
}
