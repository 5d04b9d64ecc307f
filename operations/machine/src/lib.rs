//! Information about the machine: its name, the address at which others reach it, and the output of its programs.
//!
//! The modules cover Xebec as a service of the machine: its files and init system (`service`), its data disk, its process, and the socket
//! at which it reports its problems.

mod address;
pub mod data_disk;
mod default_route;
mod detect;
pub mod health_socket;
mod interface_record;
pub mod k3s_guard;
mod master_addresses;
pub mod pending_reboot;
pub mod process;
pub mod service;

use std::net::IpAddr;
use std::os::unix::process::CommandExt;

use anyhow::{Context, Result, ensure};

pub use address::{SECOND_ADDRESS, address_changed, wait_for_address, wait_until_assigned};
pub use detect::{Search, has_only_ipv6};
pub use interface_record::InterfaceRecord;
pub use master_addresses::{AddressFlags, MasterAddresses};

/// Returns the host name in lower case, as node names require.
pub fn node_name() -> Result<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").context("cannot read the hostname")?;
    Ok(name.trim().to_lowercase())
}

/// The IANA name of the machine's time zone; `UTC` if it has none.
pub fn time_zone() -> String {
    let zone = jiff::tz::TimeZone::try_system().ok();
    let name = zone.as_ref().and_then(|zone| zone.iana_name());
    let name = name.filter(|name| *name != "Etc/UTC" && jiff::tz::TimeZone::get(name).is_ok());
    name.unwrap_or("UTC").to_owned()
}

/// Returns whether `address` is assigned to this machine.
pub fn has_address(address: IpAddr) -> bool {
    address.is_loopback() || detect::addresses().any(|(_, own)| own == address)
}

/// Returns the addresses of the network interface `name`.
pub fn addresses_of(name: &str) -> impl Iterator<Item = IpAddr> {
    detect::addresses().filter(move |(interface, _)| interface == name).map(|(_, address)| address)
}

/// Runs one of the machine's programs, and returns its output. A signal to this command's process group does not reach the program, which
/// may be a step of undoing what the first signal has interrupted.
pub fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let path = node::find_program(program).with_context(|| format!("{program} is not installed"))?;
    let ran = std::process::Command::new(path).args(arguments).process_group(0).output()?;
    let said = if ran.stderr.is_empty() { ran.status.to_string().into() } else { String::from_utf8_lossy(&ran.stderr) };
    ensure!(ran.status.success(), "{program} {}: {}", arguments.join(" "), said.trim());
    Ok(String::from_utf8_lossy(&ran.stdout).trim().to_owned())
}

/// Returns whether this process is root, which running containers requires.
pub fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| std::os::unix::fs::MetadataExt::uid(&own) == 0)
}

#[cfg(test)]
mod tests {
    #[test]
    fn program_leads_a_process_group_of_its_own() {
        let stat = super::output("cat", &["/proc/self/stat"]).unwrap();
        let fields = Vec::from_iter(stat.split(' '));
        assert_eq!(fields[0], fields[4], "{stat}");
    }
}
