//! Mount propagation: the mounts that containers make for their node, as volume drivers do, and the node's mounts that containers receive.

use std::path::Path;

use nix::mount::MsFlags;
use node_core::mounts::{Cause, MountError};

const NONE: Option<&str> = None;

/// Makes the mount that contains `path` shared, so that mounts propagate between the node and containers. systemd shares all mounts, but a
/// node inside a container does not, and runtimes then refuse containers that need propagation.
pub fn share(path: &Path) -> Result<(), MountError> {
    let failed = |source: Cause| MountError::Share {
        path: path.into(),
        source,
    };
    // A hostPath that is not there yet is made by the runtime, on the mount of its nearest ancestor.
    let existing = path.ancestors().find(|path| path.exists()).unwrap_or(path);
    let resolved = std::fs::canonicalize(existing).map_err(|e| failed(e.into()))?;
    let table = std::fs::read("/proc/self/mountinfo").map_err(MountError::MountInfo)?;
    let table = String::from_utf8_lossy(&table);
    // Runtimes look at the path as it is written, also where it leads through a link.
    for path in [path, &resolved] {
        if let Some((point, false)) = holder(&table, path) {
            nix::mount::mount(NONE, point, NONE, MsFlags::MS_SHARED, NONE)
                .map_err(|e| failed(e.into()))?;
        }
    }
    Ok(())
}

/// The mount that contains the path, and whether it is shared.
fn holder<'a>(table: &'a str, path: &Path) -> Option<(&'a Path, bool)> {
    let mounts = table.lines().filter_map(|line| {
        let (own, _) = line.split_once(" - ")?;
        let mut fields = own.split(' ').skip(4);
        let point = Path::new(fields.next()?);
        let is_shared = fields.any(|field| field.starts_with("shared:"));
        Some((point, is_shared))
    });
    // Of several at one path the last one counts.
    let above = mounts.filter(|(point, _)| path.starts_with(point));
    above.max_by_key(|(point, _)| point.components().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_mount_of_a_path_decides_whether_it_is_shared() {
        let table = "1 0 8:1 / / rw shared:1 - ext4 /dev/a rw\n\
                     2 1 8:2 / /data rw,noatime - ext4 /dev/b rw\n\
                     3 1 8:3 / /data/x rw - ext4 /dev/c rw\n\
                     4 3 8:4 / /data/x rw shared:7 master:1 - ext4 /dev/d rw\n";
        let check = |path: &str, point: &str, shared: bool| {
            let found = holder(table, Path::new(path));
            assert_eq!(found, Some((Path::new(point), shared)), "{path}");
        };
        check("/var/lib", "/", true);
        check("/data/y", "/data", false);
        check("/data/x/z", "/data/x", true);
    }
}
