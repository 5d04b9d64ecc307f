//! Lets go of everything below a directory that is mounted or attached, for a node that is halted.

use std::path::Path;

use node_core::mounts;
use node_core::mounts::MountError;

use super::local::loop_device;

/// `folder` holds nothing but the agent's own mounts and volumes. A volume that somebody has also mounted elsewhere stays mounted there,
/// and its loop device is freed with that mount.
pub fn release(folder: &Path) -> Result<(), MountError> {
    mounts::unmount_below(folder)?;
    let devices = loop_device::below(folder);
    for (device, file) in &devices {
        loop_device::detach(device, file).map_err(|error| MountError::Detach {
            device: device.into(),
            source: error.into(),
        })?;
    }
    Ok(())
}
