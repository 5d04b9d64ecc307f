//! Lets go of everything below a directory that is mounted or attached, for a node that is halted.

use std::path::Path;

use node_core::mounts;
use node_core::mounts::{Mount, MountError};

use super::local::loop_device;

/// Disks that the machine's owner has mounted there stay.
pub fn release(folder: &Path) -> Result<(), MountError> {
    let devices = loop_device::below(folder);
    let is_ours = |mount: &&Mount| {
        let is_volume = devices
            .iter()
            .any(|(device, _)| *device == Path::new(&mount.source));
        is_volume || mount.point.strip_prefix(folder).is_ok_and(is_for_pods)
    };
    for mount in mounts::below(Path::new("/"))?.iter().rev().filter(is_ours) {
        mounts::unmount(&mount.point)?;
    }
    for (device, file) in &devices {
        loop_device::detach(device, file).map_err(|error| MountError::Detach {
            device: device.into(),
            source: error.into(),
        })?;
    }
    Ok(())
}

/// Disks are mounted at the agent's folder or at one of its parts, such as `agent/volumes`; all that pods need is deeper.
fn is_for_pods(below: &Path) -> bool {
    below.components().count() > 2
        && !below.starts_with("server")
        && below != Path::new("agent/containerd/root")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disks_of_an_operator_stay_mounted() {
        for disk in [
            "agent",
            "agent/volumes",
            "agent/containerd/root",
            "containerd/root",
            "server/store/log",
        ] {
            assert!(!is_for_pods(Path::new(disk)), "{disk}");
        }
        for mount in [
            "agent/kubelet/pods/u/volumes/v",
            "agent/containerd/root/tmpmounts/m",
        ] {
            assert!(is_for_pods(Path::new(mount)), "{mount}");
        }
    }
}
