//! Mounts a read-only containerd snapshot of an image, so that nobody can write to the image's files.

use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};
use nix::sys::statfs::{OVERLAYFS_SUPER_MAGIC, statfs};
use node_core::mounts::MountError;

use super::snapshots::Mount;

const NONE: Option<&str> = None;

fn flags() -> MsFlags {
    MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV
}

/// Mounts `view`, a read-only containerd snapshot of an image, on the empty directory `target`.
pub(super) fn mount(view: &Mount, target: &Path) -> Result<(), MountError> {
    let failed = |source| MountError::Mount { fs_type: view.kind.clone(), target: target.into(), source };
    let source = PathBuf::from(&view.source);
    match view.kind.as_str() {
        "overlay" => overlay(&lower_layers(&view.options), target).map_err(failed),
        // With an empty layer below it a single one is read-only to the kernel, too, and not only by the flags of its mounts.
        "bind" => match overlay(&[source.clone(), target.to_path_buf()], target) {
            Err(Errno::ENODEV) => bind(&source, target).map_err(failed),
            other => other.map_err(failed),
        },
        kind => Err(MountError::SnapshotType(kind.into())),
    }
}

/// Returns whether the image volume at `path` is mounted as an overlay. The kernel rejects writes to such a read-only overlay even if it is
/// mounted again elsewhere without the read-only flag.
pub fn is_read_only_overlay(path: &Path) -> bool {
    statfs(path).is_ok_and(|found| found.filesystem_type() == OVERLAYFS_SUPER_MAGIC)
}

fn bind(source: &Path, target: &Path) -> nix::Result<()> {
    nix::mount::mount(Some(source), target, NONE, MsFlags::MS_BIND, NONE)?;
    let again = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flags();
    nix::mount::mount(NONE, target, NONE, again, NONE)
}

/// Mounts the layers as a read-only overlay at `target`. The kernel accepts only one memory page of mount options, so the layers are named
/// relative to their common directory, which leaves space for hundreds of layers. The mount runs on a separate thread with that working
/// directory, so that the rest of the process is not affected.
fn overlay(layers: &[PathBuf], target: &Path) -> nix::Result<()> {
    let shared = shared_directory(layers);
    let names: Vec<String> = layers.iter().map(|l| relative(l, &shared)).collect();
    let options = format!("lowerdir={}", names.join(":"));
    let work = || {
        unshare(CloneFlags::CLONE_FS)?;
        nix::unistd::chdir(&shared)?;
        let (kind, options) = (Some("overlay"), Some(options.as_str()));
        nix::mount::mount(kind, target, kind, flags(), options)
    };
    let done = std::thread::scope(|scope| scope.spawn(work).join());
    done.unwrap_or(Err(Errno::EIO))
}

/// Returns the directories of an overlay's lower layers from its mount options, the uppermost first.
fn lower_layers(options: &[String]) -> Vec<PathBuf> {
    let all = options.iter().find_map(|o| o.strip_prefix("lowerdir="));
    all.into_iter().flat_map(|all| all.split(':')).map(PathBuf::from).collect()
}

fn shared_directory(layers: &[PathBuf]) -> PathBuf {
    let mut shared = layers.first().cloned().unwrap_or_else(|| "/".into());
    while !layers.iter().all(|l| l.starts_with(&shared) && *l != shared) && shared.pop() {}
    shared
}

/// Returns the path of an image layer relative to the parent directory `shared`. Characters that are special in overlayfs mount options are
/// escaped.
fn relative(layer: &Path, shared: &Path) -> String {
    let name = layer.strip_prefix(shared).unwrap_or(layer);
    let mut out = String::new();
    for c in name.to_string_lossy().chars() {
        if matches!(c, '\\' | ':' | ',') {
            out.push('\\');
        }
        out.push(c);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlay_layers_are_named_relative_to_their_common_directory() {
        let check = |option: &str, expect: (&str, &[&str])| {
            let layers = lower_layers(&["index=off".into(), option.into()]);
            let shared = shared_directory(&layers);
            let names: Vec<String> = layers.iter().map(|l| relative(l, &shared)).collect();
            assert_eq!(shared, Path::new(expect.0));
            assert_eq!(names, expect.1);
        };
        check("lowerdir=/s/12/fs:/s/3/fs", ("/s", &["12/fs", "3/fs"]));
        check("lowerdir=/s/1:/t,x/1", ("/", &["s/1", "t\\,x/1"]));
        check("lowerdir=/s/1", ("/s", &["1"]));
    }
}
