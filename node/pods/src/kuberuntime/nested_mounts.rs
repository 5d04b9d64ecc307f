//! Creates the mount points inside a read-only volume, which the runtime cannot create itself. An example is `/etc/app/keys` inside a
//! ConfigMap that is mounted at `/etc/app`. This is the counterpart of upstream's `MakeNestedMountpoints`.

use std::io;
use std::path::{Component, Path, PathBuf};

use k8s_cri::v1 as cri;

/// Creates, in the volume of the mount `outer`, the mount points for those of the container's `mounts` that are nested in it. `outer` is
/// itself one of `mounts`. The volume must not be writable by any container, because symbolic links in it are followed.
pub(super) fn make_mount_points(outer: &cri::Mount, mounts: &[cri::Mount]) -> io::Result<()> {
    for (inner, below) in directly_inside(outer, mounts) {
        let point = Path::new(&outer.host_path).join(below);
        if point.exists() {
            continue;
        }
        // What is not there yet, the runtime makes as a directory.
        let source = std::fs::metadata(&inner.host_path);
        match (source.is_ok_and(|source| !source.is_dir()), point.parent()) {
            (true, Some(parent)) => {
                std::fs::create_dir_all(parent)?;
                node_volumes::create_nested_mount_file(&point)?;
            }
            _ => std::fs::create_dir_all(&point)?,
        }
    }
    Ok(())
}

/// The mounts whose nearest enclosing mount is `outer`, with their paths relative to it.
fn directly_inside<'a>(outer: &cri::Mount, mounts: &'a [cri::Mount]) -> Vec<(&'a cri::Mount, PathBuf)> {
    let root = cleaned(&outer.container_path);
    let inside = mounts.iter().filter_map(|mount| {
        let path = cleaned(&mount.container_path);
        let below = path.strip_prefix(&root).ok()?;
        (path != root).then(|| (mount, below.to_owned()))
    });
    let inside: Vec<_> = inside.collect();
    let is_deeper = |path: &Path| {
        let mut others = inside.iter().map(|(_, other)| other);
        others.any(|other| path != other && path.starts_with(other))
    };
    let direct = inside.iter().filter(|(_, path)| !is_deeper(path));
    direct.cloned().collect()
}

/// Normalizes a path by removing `.` and `..`, so that it cannot lead out of a volume.
fn cleaned(path: &str) -> PathBuf {
    let mut clean = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => {
                clean.pop();
            }
            _ => {}
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(container_path: &str, host_path: &Path) -> cri::Mount {
        cri::Mount {
            container_path: container_path.into(),
            host_path: host_path.display().to_string(),
            ..Default::default()
        }
    }

    #[test]
    fn mount_points_for_nested_mounts_are_created_inside_the_outer_volume_and_nowhere_else() {
        let directory = tempfile::tempdir().unwrap();
        let (volume, file) = (directory.path().join("v"), directory.path().join("file"));
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(&file, "").unwrap();
        let mounts = [
            mount("/etc/app/", &volume),
            mount("/etc/app/keys", directory.path()),
            mount("/etc/app/keys/deeper", directory.path()),
            mount("/etc/app/conf.d/one.conf", &file),
            mount("/etc/app/../outside", directory.path()),
            mount("/etc/application", directory.path()),
        ];
        for _ in 0..2 {
            make_mount_points(&mounts[0], &mounts).unwrap();
        }
        let count = |path: &Path| std::fs::read_dir(path).unwrap().count();
        assert!(volume.join("conf.d/one.conf").is_file());
        assert_eq!(count(&volume.join("keys")), 0);
        assert_eq!((count(&volume), count(directory.path())), (2, 2));
    }
}
