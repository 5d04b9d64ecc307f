//! Reads the mount table, creates bind mounts and unmounts. Binding and unmounting are idempotent.
//!
//! A bind mount of a host directory shares mount propagation with the host's mount. Disks that the host mounts in that directory appear in
//! the bind mount too, and unmounting such a copy would also unmount the host's disk. This module prevents its unmounts from propagating to
//! the host (ADR 0102).

mod error;

use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, open};
use nix::mount::{MntFlags, MsFlags};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::Mode;
use nix::sys::statvfs::{FsFlags, statvfs};
use node_io::same_file;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

pub use error::{Cause, MountError};

const NONE: Option<&str> = None;
const DETACH: MntFlags = MntFlags::MNT_DETACH.union(MntFlags::UMOUNT_NOFOLLOW);

/// An entry of the kernel's mount table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    id: u64,
    /// The id of the parent mount.
    parent: u64,
    pub point: PathBuf,
    /// The part of the file system that is visible at the mount point; `/` is the whole file system.
    pub root: PathBuf,
    /// The mount source as the mount table names it: a device, or a server's path.
    pub source: String,
    pub fs_type: String,
    /// The options of the whole file system, separated by commas.
    pub options: String,
    /// Whether the mount is read-only, for whatever reason.
    pub read_only: bool,
}

/// All mounts at or below a path, in the order in which they were made.
pub fn below(path: &Path) -> Result<Vec<Mount>, MountError> {
    let table = std::fs::read("/proc/thread-self/mountinfo").map_err(MountError::MountInfo)?;
    // Others may have mounted something at a path that is no UTF-8.
    let table = String::from_utf8_lossy(&table);
    let all = table.lines().filter_map(parse);
    Ok(all.filter(|mount| mount.point.starts_with(path)).collect())
}

/// Returns the mount point of each overlay, with its upper directory, which receives the writes.
pub fn overlay_upper_dirs() -> Vec<(PathBuf, PathBuf)> {
    let upper_dir = |mount: Mount| {
        let mut options = mount.options.split(',');
        let upper = options.find_map(|option| option.strip_prefix("upperdir="))?;
        Some((mount.point, unescape(upper).into()))
    };
    let all = below(Path::new("/")).unwrap_or_default();
    all.into_iter().filter_map(upper_dir).collect()
}

/// Returns the mount at exactly this path, if there is one.
pub fn at(path: &Path) -> Result<Option<Mount>, MountError> {
    let all = below(path)?;
    Ok(all.into_iter().rfind(|mount| mount.point == path))
}

/// Returns the mount that holds `path`, which must have no symbolic links.
pub fn around(path: &Path) -> Result<Option<Mount>, MountError> {
    let above = below(Path::new("/"))?.into_iter().filter(|mount| path.starts_with(&mount.point));
    Ok(above.max_by_key(|mount| mount.point.as_os_str().len()))
}

/// Returns whether something is mounted at exactly this path. Since Linux 5.8 this does not read the mount table, which grows with every
/// pod. Do not use it for network file systems, where accessing the path may hang.
pub fn is_mount_point(path: &Path) -> Result<bool, MountError> {
    const ROOT: StatxAttributes = StatxAttributes::MOUNT_ROOT;
    match statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty()) {
        Ok(about) if about.stx_attributes_mask.contains(ROOT) => Ok(about.stx_attributes.contains(ROOT)),
        _ => Ok(at(path)?.is_some()),
    }
}

fn parse(line: &str) -> Option<Mount> {
    let (own, of_all) = line.split_once(" - ")?;
    let own: Vec<&str> = own.split(' ').collect();
    let of_all: Vec<&str> = of_all.split(' ').collect();
    // After an error, ext4 of newer kernels says `rw,emergency_ro`.
    let is_read_only =
        |options: Option<&&str>| options.is_some_and(|o| o.split(',').any(|o| o == "ro" || o == "emergency_ro"));
    Some(Mount {
        id: own.first()?.parse().ok()?,
        parent: own.get(1)?.parse().ok()?,
        point: unescape(own.get(4)?).into(),
        root: unescape(own.get(3)?).into(),
        source: unescape(of_all.get(1)?),
        fs_type: of_all.first()?.to_string(),
        options: of_all.get(2)?.to_string(),
        read_only: is_read_only(own.get(5)) || is_read_only(of_all.get(2)),
    })
}

/// Decodes the octal escapes with which the kernel writes whitespace in the paths of the mount table.
fn unescape(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

/// Creates a directory or an empty file to mount on. If the path already exists, it is not opened, since something may be mounted on it.
pub fn create_mount_point(path: &Path, is_directory: bool) -> io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let created = if is_directory { std::fs::create_dir(path) } else { std::fs::File::create_new(path).map(drop) };
    match created {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

/// Bind-mounts `from` at the existing path `to`, unless something is already mounted there.
pub fn bind(from: &Path, to: &Path, read_only: bool) -> Result<(), MountError> {
    let found = at(to)?;
    if found.as_ref().is_some_and(|mount| mount.read_only || !read_only) {
        return Ok(());
    }
    let failed = |source| MountError::Bind { from: from.into(), to: to.into(), source };
    if found.is_none() {
        let flags = MsFlags::MS_BIND;
        nix::mount::mount(Some(from), to, NONE, flags, NONE).map_err(failed)?;
    }
    if read_only {
        // The kernel takes this only from a mount that is there.
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        let flags = flags | restrictions(to);
        nix::mount::mount(NONE, to, NONE, flags, NONE).map_err(failed)?;
    }
    Ok(())
}

/// Returns the `nosuid`, `nodev` and `noexec` flags that a mount already has. A remount that does not repeat them clears them.
fn restrictions(path: &Path) -> MsFlags {
    let now = statvfs(path).map_or(FsFlags::empty(), |about| about.flags());
    let all = [
        (FsFlags::ST_NOSUID, MsFlags::MS_NOSUID),
        (FsFlags::ST_NODEV, MsFlags::MS_NODEV),
        (FsFlags::ST_NOEXEC, MsFlags::MS_NOEXEC),
    ];
    let kept = all.into_iter().filter(|(own, _)| now.contains(*own));
    kept.fold(MsFlags::empty(), |kept, (_, flag)| kept | flag)
}

/// Unmounts what is mounted at `path`, with all mounts inside it. Open files stay usable. As a side effect, this function may also delete
/// the mount point.
pub fn unmount(path: &Path) -> Result<(), MountError> {
    let tree = below(path)?;
    if tree.iter().any(|mount| mount.point == path) { unmount_trees(&tree) } else { Ok(()) }
}

/// Unmounts everything below a directory. A mount at the directory itself stays.
pub fn unmount_below(directory: &Path) -> Result<(), MountError> {
    let mut all = below(directory)?;
    all.retain(|mount| mount.point != directory);
    unmount_trees(&all)
}

/// Unmounts the outermost of these mounts, which also unmounts those nested in them. A failure does not stop the remaining unmounts.
fn unmount_trees(mounts: &[Mount]) -> Result<(), MountError> {
    let mut mounts: Vec<&Mount> = mounts.iter().collect();
    mounts.sort_by_key(|mount| &mount.point);
    let (mut rest, mut outcome) = (&mounts[..], Ok(()));
    while let Some(root) = rest.first().map(|mount| &mount.point) {
        let tree;
        (tree, rest) = rest.split_at(rest.partition_point(|mount| mount.point.starts_with(root)));
        // Below a directory that is bound to itself, such as `/run/netns`, the table also lists a hidden copy of each mount.
        let first_child = tree.iter().find(|mount| tree.iter().any(|other| other.id == mount.parent));
        outcome = outcome.and(match first_child {
            None => detach(root),
            // The lower of two stacked mounts has no path by which it could be made private.
            Some(child) if child.point == *root => remove_busy_mount_point(root),
            Some(_) => remove_busy_mount_point(root).or_else(|_| make_private(root).and_then(|()| detach(root))),
        });
    }
    outcome
}

/// Removes a busy mount point, by working in a new mount namespace in which nothing is mounted on it. The kernel then detaches what is
/// mounted there in all other namespaces, and propagates nothing (`mount_namespaces(7)`).
fn remove_busy_mount_point(point: &Path) -> Result<(), MountError> {
    // The directory has several paths if the data directory is a bind mount.
    let is_here = |mount: &Mount| {
        let parents = mount.point.parent().zip(point.parent());
        mount.point.file_name() == point.file_name() && parents.is_some_and(|(a, b)| same_file(a, b))
    };
    let in_own_namespace = || {
        let root = Path::new("/");
        unshare(CloneFlags::CLONE_NEWNS).map_err(unmount_error(point))?;
        make_private(root)?;
        let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
        let directory = open(point.parent().unwrap_or(root), flags, Mode::empty());
        let directory = directory.map_err(unmount_error(point))?;
        let here: Vec<Mount> = below(root)?.into_iter().filter(is_here).collect();
        for Mount { point, .. } in &here {
            while at(point)?.is_some() {
                // A hidden copy is reached by unmounting what hides it.
                let mut above = point.ancestors().filter(|path| *path != root);
                if !above.any(|path| nix::mount::umount2(path, DETACH).is_ok()) {
                    return Err(unmount_error(point)(nix::Error::EBUSY));
                }
            }
        }
        let by_descriptor = format!("/proc/self/fd/{}", directory.as_raw_fd());
        remove_mount_point(&Path::new(&by_descriptor).join(point.file_name().unwrap_or_default()))
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, in_own_namespace);
        let outcome = thread.ok().and_then(|thread| thread.join().ok());
        outcome.unwrap_or_else(|| Err(unmount_error(point)(nix::Error::EAGAIN)))
    })
}

fn make_private(point: &Path) -> Result<(), MountError> {
    let flags = MsFlags::MS_PRIVATE | MsFlags::MS_REC;
    nix::mount::mount(NONE, point, NONE, flags, NONE).map_err(unmount_error(point))
}

/// Unmounts a pod's mount at `path` and removes the mount point. It is only removed if it is empty, so data is never deleted.
pub fn cleanup_mount_point(path: &Path) -> Result<(), MountError> {
    unmount(path)?;
    remove_mount_point(path)
}

fn remove_mount_point(path: &Path) -> Result<(), MountError> {
    let removed = match std::fs::symlink_metadata(path) {
        Ok(about) if about.is_dir() => std::fs::remove_dir(path),
        Ok(about) if about.len() == 0 => std::fs::remove_file(path),
        Ok(_) => return Err(MountError::NotEmpty(path.into())),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(MountError::RemoveMountPoint { path: path.into(), source: error })
        }
        _ => Ok(()),
    }
}

fn detach(point: &Path) -> Result<(), MountError> {
    match nix::mount::umount2(point, DETACH) {
        // It was the propagated copy of a mount that has just been unmounted.
        Err(_) if at(point)?.is_none() => Ok(()),
        outcome => outcome.map_err(unmount_error(point)),
    }
}

fn unmount_error(point: &Path) -> impl FnOnce(nix::Error) -> MountError {
    move |source| MountError::Unmount { path: point.into(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_table_lines_are_parsed() {
        let check = |line: &str, expect: [&str; 5], read_only: bool| {
            let found = parse(line).expect(line);
            let (point, root) = (found.point.to_str(), found.root.to_str());
            let rest = [&found.source, &found.fs_type, &found.options];
            let paths = [point, root].map(|path| path.expect("text"));
            assert_eq!(paths, expect[..2]);
            assert_eq!(rest, expect[2..]);
            assert_eq!(found.read_only, read_only, "{line}");
        };
        check(
            "51 32 7:0 / /a\\040b rw,noatime shared:3 - ext4 /dev/loop0 rw,prjquota",
            ["/a b", "/", "/dev/loop0", "ext4", "rw,prjquota"],
            false,
        );
        check("52 32 7:0 /x /c ro - ext4 /dev/loop0 rw", ["/c", "/x", "/dev/loop0", "ext4", "rw"], true);
        check("53 32 7:0 / /d rw - xfs /dev/loop0 ro,x", ["/d", "/", "/dev/loop0", "xfs", "ro,x"], true);
        assert_eq!(parse("nonsense"), None);
    }

    #[test]
    fn bind_mounting_and_unmounting_are_idempotent() {
        if !nix::unistd::geteuid().is_root() {
            testbed_core::skip::because("it must run as root");
            return;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let [from, to] = ["from", "to"].map(|name| directory.path().join(name));
        for path in [&from, &to] {
            std::fs::create_dir(path).expect("made");
        }
        bind(&from, &to, false).expect("bound");
        std::fs::write(to.join("file"), "").expect("written");
        for _ in 0..2 {
            bind(&from, &to, true).expect("read-only");
            assert_eq!(below(&to).expect("read").len(), 1);
            assert!(is_mount_point(&to).expect("statx"));
            std::fs::write(to.join("file"), "").expect_err("read-only");
        }
        for _ in 0..2 {
            unmount(&to).expect("unmounted");
            assert_eq!(at(&to).expect("mountinfo"), None);
            assert!(!is_mount_point(&to).expect("statx"));
        }
        assert!(from.join("file").exists());
    }

    /// Checks that unmounting a pod's volume leaves the host's disks mounted. In each of the test's scripts, `host` is the host's
    /// directory, and `data/pod/v` is a pod's mount of that directory.
    #[test]
    fn unmounting_a_pod_volume_leaves_the_host_disks_mounted() {
        if !nix::unistd::geteuid().is_root() {
            testbed_core::skip::because("it must run as root");
            return;
        }
        let scripts = [
            // As version 0.3.0 mounted a subPath.
            "disk host/a; disk host/a/b; mount --rbind host data/pod/v",
            "mount --bind host data/pod/v; disk host/later",
            "mount --bind host data/pod/v; disk host; disk host/a",
            "touch data/pod/v/hidden; mount --bind host data/pod/v; disk host/a",
            "mkdir alias; mount --bind data alias; mount --bind host data/pod/v; disk host/a",
            "mount --bind data data; disk host/a; mount --bind host data/pod/v",
            "mount --bind data data; mount --bind host data/pod/v; disk host",
            "disk host/a; mount --rbind . data/pod/v",
        ];
        // Nothing that this thread mounts outlives it.
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        make_private(Path::new("/")).unwrap();
        for script in scripts {
            let directory = tempfile::tempdir().unwrap();
            let root = directory.path().canonicalize().unwrap();
            let prelude = "disk() { mkdir -p $1; mount -t tmpfs disk $1; }; \
                disk $0; mount --make-shared $0; cd $0; mkdir -p host data/pod/v";
            let mut shell = std::process::Command::new("sh");
            shell.args(["-ec", &format!("{prelude}; {script}")]).arg(&root);
            assert!(shell.status().unwrap().success(), "{script}");
            let (host, pod) = (root.join("host"), root.join("data/pod"));
            let disks = below(&host).unwrap();
            assert!(!disks.is_empty() && below(&pod).unwrap().len() > 1, "{script}");
            unmount_below(&pod).expect(script);
            assert_eq!(below(&host).unwrap(), disks, "{script}");
            assert_eq!(below(&pod).unwrap(), [], "{script}");
            std::fs::remove_dir_all(&pod).expect(script);
            detach(&root).unwrap();
        }
    }
}
