//! Chooses containerd's snapshotter: the one that the operator has configured, or else the one that the node has used so far, or else the
//! best one that the node's disk supports.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use file_util::atomic_file;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

const OVERLAYFS: &str = "overlayfs";
/// The `native` snapshotter, which copies an image for each container and works on every file system.
const NATIVE: &str = "native";
/// The file that records the chosen snapshotter. It is in containerd's root, so that it is removed with the snapshots.
const RECORD: &str = "xebec-snapshotter";

/// Chooses containerd's snapshotter. It is `named` if that is set, or else the one that the node has used so far, or else the best one that
/// the disk supports. `root` is containerd's root directory.
pub(super) fn choose(root: &Path, named: Option<&str>) -> String {
    if let Some(chosen) = named.map(str::to_owned).or_else(|| recorded(root)) {
        return chosen;
    }
    // On a full disk nothing can be found out, and the next start tries again.
    detect(root).inspect(|detected| record(root, detected)).unwrap_or(OVERLAYFS).into()
}

/// Records the snapshotter that the node uses. Call it for a configured one only once containerd serves CRI with it, or a wrong name would
/// outlive its setting.
pub(super) fn record(root: &Path, snapshotter: &str) {
    // If this fails, the next start comes to the same choice.
    if recorded(root).as_deref() != Some(snapshotter)
        && atomic_file::write(&root.join(RECORD), snapshotter, 0o644).is_ok()
    {
        tracing::info!(snapshotter, "chose containerd's snapshotter");
    }
}

pub(super) fn recorded(root: &Path) -> Option<String> {
    let text = std::fs::read_to_string(root.join(RECORD)).ok()?;
    Some(text.trim().to_owned()).filter(|name| !name.is_empty())
}

pub(super) fn directory(root: &Path, snapshotter: &str) -> PathBuf {
    root.join(format!("io.containerd.snapshotter.v1.{snapshotter}"))
}

fn detect(root: &Path) -> Option<&'static str> {
    let is_used = |snapshotter| {
        let snapshots = std::fs::read_dir(directory(root, snapshotter).join("snapshots"));
        snapshots.is_ok_and(|mut snapshots| snapshots.next().is_some())
    };
    // Up to 0.2.0 nothing was recorded, and overlayfs was used even where it could not be mounted.
    if is_used(NATIVE) && !is_used(OVERLAYFS) {
        return Some(NATIVE);
    }
    // Somebody may have mounted another disk there. It is as private as containerd would make it.
    let snapshots = directory(root, OVERLAYFS);
    std::fs::create_dir_all(root).ok()?;
    let _ = DirBuilder::new().mode(0o700).create(&snapshots);
    if can_mount_overlay(&snapshots.join("probe"))? {
        Some(OVERLAYFS)
    } else {
        tracing::warn!("overlayfs does not work here: each container copies its image");
        Some(NATIVE)
    }
}

/// Returns whether an overlay file system can be mounted in the scratch directory `probe`. The kernel rejects the mount if the upper layer
/// is on overlayfs, on NFS, or on ZFS before 2.2. Returns `None` if the attempt fails for another reason.
fn can_mount_overlay(probe: &Path) -> Option<bool> {
    let [lower, upper, work, merged] = ["lower", "upper", "work", "merged"].map(|n| probe.join(n));
    // An agent may have been killed while it was mounted.
    let _ = umount2(&merged, MntFlags::MNT_DETACH);
    for dir in [&lower, &upper, &work, &merged] {
        std::fs::create_dir_all(dir).ok()?;
    }
    let [lower, upper, work] = [&lower, &upper, &work].map(|dir| dir.display());
    let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    let overlay = Some("overlay");
    let mounted = mount(overlay, &merged, overlay, MsFlags::empty(), Some(&*options));
    let _ = umount2(&merged, MntFlags::MNT_DETACH);
    let _ = std::fs::remove_dir_all(probe);
    match mounted {
        Ok(()) => Some(true),
        Err(Errno::EINVAL | Errno::ENODEV) => Some(false),
        Err(_) => None,
    }
}

/// Whether the kernel has overlayfs at all.
pub fn has_overlayfs() -> bool {
    let filesystems = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let modules = Path::new("/lib/modules").join(release.trim());
    // Not listed before the module is loaded, which mounting does by itself: then the module's file decides.
    filesystems.contains("overlay") || modules.join("kernel/fs/overlayfs").is_dir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_snapshotter_until_another_one_has_worked() {
        let root = tempfile::tempdir().expect("a directory");
        let root = root.path();
        let snapshot = directory(root, NATIVE).join("snapshots/1");
        std::fs::create_dir_all(snapshot).expect("a snapshot of an earlier version");
        assert_eq!(choose(root, None), NATIVE);
        assert_eq!(choose(root, Some("btrfs")), "btrfs");
        assert_eq!(choose(root, None), NATIVE);
        record(root, "btrfs");
        assert_eq!(choose(root, None), "btrfs");
    }
}
