//! Manages the file systems of the test CSI driver's volumes. A volume gets xfs if it is large enough for it, and otherwise ext4. On a
//! machine that denies `CAP_SYS_RESOURCE` to its processes, only xfs can grow while it is mounted.

use std::path::Path;

use tonic::Status;

use crate::run;
use crate::system::mount_of;

/// The size of the smallest device that `mkfs.xfs` accepts, in bytes.
const XFS_LEAST: u64 = 300 << 20;

/// Returns the type of the file system on a device, or `None` for a new device.
async fn kind(device: &str) -> Option<String> {
    let tag = "--match-tag=TYPE";
    let found = run!("blkid", "--probe", "--output=value", tag, device).await;
    found.ok().filter(|kind| !kind.is_empty())
}

/// Mounts a device of `bytes`. Its file system is created if there is none, and grown to fill the device.
pub async fn mount(device: &str, bytes: u64, target: &Path) -> Result<(), Status> {
    let kind = match kind(device).await {
        Some(kind) => kind,
        None if bytes < XFS_LEAST => {
            run!("mkfs.ext4", "-q", "-F", "-m0", device).await?;
            "ext4".into()
        }
        None => {
            run!("mkfs.xfs", "-q", "-K", device).await?;
            "xfs".into()
        }
    };
    if kind == "xfs" {
        // A copy has the name of its original.
        run!("mount", "-o", "nouuid", device, target).await?;
        return grow(device).await;
    }
    // It ends with an error also when it has repaired something.
    let _ = run!("e2fsck", "-f", "-p", device).await;
    run!("resize2fs", device).await?;
    run!("mount", device, target).await.map(drop)
}

/// Grows a mounted file system to fill its device.
pub async fn grow(device: &str) -> Result<(), Status> {
    let mount = mount_of(device).await;
    match (kind(device).await.as_deref(), mount) {
        (Some("xfs"), Some(mount)) => run!("xfs_growfs", "-d", &mount).await.map(drop),
        _ => run!("resize2fs", device).await.map(drop),
    }
}
