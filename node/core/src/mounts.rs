//! What is mounted where, and binding and unmounting, each of which may be asked for twice.

mod error;

use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags};
use nix::sys::statvfs::{FsFlags, statvfs};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

pub use error::{Cause, MountError};

const NONE: Option<&str> = None;

/// A line of the kernel's table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub point: PathBuf,
    /// Which part of the file system is seen there: `/` is all of it.
    pub root: PathBuf,
    /// What is mounted, as the table names it: a device, or a server's path.
    pub source: String,
    pub fs_type: String,
    /// Of the whole file system, joined by commas.
    pub options: String,
    /// Whether nothing can be written, for whatever reason.
    pub read_only: bool,
}

/// All mounts at or below a path, in the order in which they were made.
pub fn below(path: &Path) -> Result<Vec<Mount>, MountError> {
    let table = std::fs::read("/proc/self/mountinfo").map_err(MountError::MountInfo)?;
    // Others may have mounted something at a path that is no UTF-8.
    let table = String::from_utf8_lossy(&table);
    let all = table.lines().filter_map(parse);
    Ok(all.filter(|mount| mount.point.starts_with(path)).collect())
}

/// The mount points of overlays, each with the directory that takes what is written there.
pub fn overlay_upper_dirs() -> Vec<(PathBuf, PathBuf)> {
    let upper_dir = |mount: Mount| {
        let mut options = mount.options.split(',');
        let upper = options.find_map(|option| option.strip_prefix("upperdir="))?;
        Some((mount.point, unescape(upper).into()))
    };
    let all = below(Path::new("/")).unwrap_or_default();
    all.into_iter().filter_map(upper_dir).collect()
}

/// What is mounted at exactly this path.
pub fn at(path: &Path) -> Result<Option<Mount>, MountError> {
    let all = below(path)?;
    Ok(all.into_iter().rfind(|mount| mount.point == path))
}

/// Whether something is mounted at exactly this path. Since Linux 5.8 that needs no table, which grows with every pod. Not for
/// network file systems, where a look at the path may hang.
pub fn is_mount_point(path: &Path) -> Result<bool, MountError> {
    const ROOT: StatxAttributes = StatxAttributes::MOUNT_ROOT;
    match statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty()) {
        Ok(about) if about.stx_attributes_mask.contains(ROOT) => {
            Ok(about.stx_attributes.contains(ROOT))
        }
        _ => Ok(at(path)?.is_some()),
    }
}

fn parse(line: &str) -> Option<Mount> {
    let (own, of_all) = line.split_once(" - ")?;
    let own: Vec<&str> = own.split(' ').collect();
    let of_all: Vec<&str> = of_all.split(' ').collect();
    // After an error, ext4 of newer kernels says `rw,emergency_ro`.
    let is_read_only = |options: Option<&&str>| {
        options.is_some_and(|o| o.split(',').any(|o| o == "ro" || o == "emergency_ro"))
    };
    Some(Mount {
        point: unescape(own.get(4)?).into(),
        root: unescape(own.get(3)?).into(),
        source: unescape(of_all.get(1)?),
        fs_type: of_all.first()?.to_string(),
        options: of_all.get(2)?.to_string(),
        read_only: is_read_only(own.get(5)) || is_read_only(of_all.get(2)),
    })
}

/// The kernel writes blanks in paths as octal escapes.
fn unescape(text: &str) -> String {
    text.replace("\\040", " ")
        .replace("\\011", "\t")
        .replace("\\012", "\n")
        .replace("\\134", "\\")
}

/// Shows `from` at `to` as well, which exists; unless something is mounted there already.
pub fn bind(from: &Path, to: &Path, read_only: bool) -> Result<(), MountError> {
    let found = at(to)?;
    if found
        .as_ref()
        .is_some_and(|mount| mount.read_only || !read_only)
    {
        return Ok(());
    }
    let failed = |source| MountError::Bind {
        from: from.into(),
        to: to.into(),
        source,
    };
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

/// What a mount forbids already. A change that does not say it again allows it.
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

/// Takes away all that is mounted at the path, and nothing below; whoever still has a file open there keeps it until it is closed.
pub fn unmount(path: &Path) -> Result<(), MountError> {
    while at(path)?.is_some() {
        detach(path)?;
    }
    Ok(())
}

/// Unmounts everything at or below a path, the innermost first.
pub fn unmount_below(path: &Path) -> Result<(), MountError> {
    let mut all = below(path)?;
    all.sort_by_key(|mount| std::cmp::Reverse(mount.point.components().count()));
    all.iter().try_for_each(|mount| detach(&mount.point))
}

/// Ends what was mounted or bound for one pod, and removes the path. Only what is empty is removed: never data.
pub fn cleanup_mount_point(path: &Path) -> Result<(), MountError> {
    unmount(path)?;
    let removed = match std::fs::symlink_metadata(path) {
        Ok(about) if about.is_dir() => std::fs::remove_dir(path),
        Ok(about) if about.len() == 0 => std::fs::remove_file(path),
        Ok(_) => return Err(MountError::NotEmpty(path.into())),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(MountError::RemoveMountPoint {
                path: path.into(),
                source: error,
            })
        }
        _ => Ok(()),
    }
}

fn detach(point: &Path) -> Result<(), MountError> {
    nix::mount::umount2(point, MntFlags::MNT_DETACH).map_err(|source| MountError::Unmount {
        path: point.into(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_lines_are_read() {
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
        check(
            "52 32 7:0 /x /c ro - ext4 /dev/loop0 rw",
            ["/c", "/x", "/dev/loop0", "ext4", "rw"],
            true,
        );
        check(
            "53 32 7:0 / /d rw - xfs /dev/loop0 ro,x",
            ["/d", "/", "/dev/loop0", "xfs", "ro,x"],
            true,
        );
        assert_eq!(parse("nonsense"), None);
    }

    #[test]
    fn binding_and_unmounting_may_come_twice() {
        if !nix::unistd::geteuid().is_root() {
            skip::because("it must run as root");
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
}
