//! What the machine says about itself: its name, the address that others reach it at, and what its programs print.

mod address;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use anyhow::{Context, Result, ensure};

pub use address::{address_changed, wait_for_address, wait_until_assigned};

/// The host's name in the form that node names have.
pub fn node_name() -> Result<String> {
    let name =
        std::fs::read_to_string("/proc/sys/kernel/hostname").context("cannot read the hostname")?;
    Ok(name.trim().to_lowercase())
}

/// The address of the interface that the default route leads through, or else the only one. Nothing is sent.
pub fn default_address() -> Result<IpAddr> {
    let anywhere = SocketAddr::from((Ipv4Addr::new(203, 0, 113, 1), 9));
    let address = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
        socket.connect(anywhere)?;
        socket.local_addr()
    });
    address.map(|address| address.ip()).ok().or_else(only_address).context(
        "this machine has no default route, so its address is unknown: set --advertise-address on a master, --node-ip on a node",
    )
}

/// Sites without a network beyond their own often have no default route.
fn only_address() -> Option<IpAddr> {
    let is_virtual = |name: &str| {
        name == "lo"
            || ["xebec", "docker", "br-", "virbr"]
                .iter()
                .any(|start| name.starts_with(start))
    };
    let mut own = addresses().filter(|(device, _)| !is_virtual(device));
    let (_, first) = own.next()?;
    own.next().is_none().then_some(first)
}

/// Whether this machine is the one with that address.
pub fn has_address(address: IpAddr) -> bool {
    address.is_loopback() || addresses().any(|(_, own)| own == address)
}

fn addresses() -> impl Iterator<Item = (String, IpAddr)> {
    let devices = nix::ifaddrs::getifaddrs().into_iter().flatten();
    devices.filter_map(|device| {
        Some((
            device.interface_name,
            device.address?.as_sockaddr_in()?.ip().into(),
        ))
    })
}

/// The address that a master advertises, by its flags.
pub fn advertised(given: Option<IpAddr>, bound: IpAddr) -> Result<IpAddr> {
    fixed_address(given, bound).map_or_else(default_address, Ok)
}

/// The same if the flags decide it.
pub fn fixed_address(given: Option<IpAddr>, bound: IpAddr) -> Option<IpAddr> {
    given.or((!bound.is_unspecified()).then_some(bound))
}

/// Runs one of the machine's programs; what it printed.
pub fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let path =
        node::find_program(program).with_context(|| format!("{program} is not installed"))?;
    let ran = std::process::Command::new(path).args(arguments).output()?;
    let said = String::from_utf8_lossy(&ran.stderr);
    ensure!(
        ran.status.success(),
        "{program} {}: {}",
        arguments.join(" "),
        said.trim()
    );
    Ok(String::from_utf8_lossy(&ran.stdout).trim().to_owned())
}

/// Whether this process may do what running containers needs.
pub fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| std::os::unix::fs::MetadataExt::uid(&own) == 0)
}
