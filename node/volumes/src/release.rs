//! Unmounts and detaches everything below a directory, for a node that is halted.

use std::path::Path;

use node_core::mounts;
use node_core::mounts::MountError;

use super::local::loop_device;

/// Unmounts and detaches everything below `folder`, which must hold nothing but the agent's own mounts and volumes. A volume that somebody
/// has also mounted elsewhere stays mounted there, and its loop device is freed with that mount.
pub fn release(folder: &Path) -> Result<(), MountError> {
    mounts::unmount_below(folder)?;
    let devices = loop_device::below(folder);
    for (device, file) in &devices {
        loop_device::detach(device, file)
            .map_err(|error| MountError::Detach { device: device.into(), source: error.into() })?;
    }
    Ok(())
}
