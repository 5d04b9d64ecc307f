//! Records where a machine last had its address, in the folder of its role.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use file_util::atomic_file::write_private;

/// The file that names the interface. Deleting it lets the machine choose again.
const INTERFACE: &str = "network-interface";
/// The file with that name and the address. It counts only beside the same name, because version 0.7 changes only the first file.
const ADDRESS: &str = "network-address";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceRecord {
    pub interface: String,
    pub address: Option<IpAddr>,
}

impl InterfaceRecord {
    pub fn path(folder: &Path) -> PathBuf {
        folder.join(INTERFACE)
    }

    pub fn read(folder: &Path) -> Option<Self> {
        let read = |name| std::fs::read_to_string(folder.join(name)).unwrap_or_default();
        let interface = read(INTERFACE).split_whitespace().next()?.to_owned();
        let address = read(ADDRESS).strip_prefix(&format!("{interface} ")).and_then(|address| address.parse().ok());
        Some(Self { interface, address })
    }

    /// Writes the record if it has changed. A failure is only logged, because a machine must start on a full disk.
    pub fn write(&self, folder: &Path) {
        if Self::read(folder).as_ref() == Some(self) {
            return;
        }
        let address = self.address.map(|address| format!("{} {address}", self.interface)).unwrap_or_default();
        let written = write_private(&folder.join(INTERFACE), &self.interface);
        if let Err(error) = written.and_then(|()| write_private(&folder.join(ADDRESS), address)) {
            tracing::warn!(%error, "failed to record the interface of this machine's address");
        }
    }
}
