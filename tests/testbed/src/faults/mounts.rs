//! Makes the volumes of a node's pods hang, as when a sidecar has mounted a bucket whose server is gone.

use std::fs::read_dir;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use testbed_core::HungMount;

/// Puts a hung mount on every `emptyDir` of the node with this data directory. Fails if it has none.
pub fn hang_empty_dirs(data_dir: &Path) -> Result<Vec<HungMount>> {
    let mut mounts = Vec::new();
    for pod in read_dir(data_dir.join("agent/kubelet/pods")).context("the machine has no pods")? {
        for volume in read_dir(pod?.path().join("volumes/kubernetes.io~empty-dir")).into_iter().flatten() {
            mounts.push(HungMount::at(&volume?.path()).context("a hung mount needs root and FUSE")?);
        }
    }
    ensure!(!mounts.is_empty(), "no pod of the node has an emptyDir");
    Ok(mounts)
}
