//! A test network of several hosts on one machine. The hosts are either network namespaces on a bridge, which needs root, or different
//! loopback addresses.

use std::mem::ManuallyDrop;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::{Context, Result};

use crate::command::output;
use crate::host::{Host, NAMESPACES};
use crate::sandbox::ensure_root_in_sandbox;

const LINKS: &str = "/sys/class/net";
/// The fixed MAC address of the bridge. Without one, a bridge changes its address as hosts are plugged in.
const BRIDGE_MAC: &str = "02:00:00:00:01:00";
/// The name prefix of the bridge of [`Network::of_this_process`], which is followed by the process id.
const PROCESS_BRIDGES: &str = "xc";
/// The first two bytes of the IPv4 addresses in a network from [`Network::of_this_process`]. Hardly anything else on a test machine uses
/// this range.
const PROCESS_RANGE: [u8; 2] = [172, 30];

/// The counter that gives each test network created in this sandbox its own number.
static NETWORKS: AtomicU8 = AtomicU8::new(0);

/// A /24 test network to which hosts are connected. The calling process has the network's first address. The network is removed when this
/// value is dropped.
pub struct Network {
    /// The name of the network's bridge; `None` for a network on loopback.
    bridge: Option<String>,
    prefix: [u8; 3],
}

impl Network {
    /// Creates a network for a test, which must run as root in a sandbox.
    pub fn new() -> Result<Self> {
        ensure_root_in_sandbox()?;
        let number = NETWORKS.fetch_add(1, Ordering::Relaxed);
        Self::create(&format!("xt{number}n"), [172, 31, number])
    }

    /// Creates a test network that needs no sandbox, because its bridge name and its addresses are unique to this process. It first removes
    /// the networks that killed processes have left behind.
    pub fn of_this_process() -> Result<Self> {
        remove_abandoned()?;
        let third = free(&addresses_in_use()?, process_byte());
        let third = third.context("172.30.0.0/16 is in use")?;
        let [first, second] = PROCESS_RANGE;
        let bridge = format!("{PROCESS_BRIDGES}{}", std::process::id());
        Self::create(&bridge, [first, second, third])
    }

    /// Returns a network of loopback addresses. Its hosts need no root, and have no links to cut.
    pub fn loopback() -> Self {
        Self { bridge: None, prefix: [127, 77, process_byte()] }
    }

    /// Creates a test network with the bridge device `bridge` and the /24 prefix `prefix`. The bridge's name may have at most 11 bytes,
    /// because each host's device name appends four bytes to it, and Linux allows 15.
    pub(crate) fn create(bridge: &str, prefix: [u8; 3]) -> Result<Self> {
        ip(&format!("link add {bridge} address {BRIDGE_MAC} type bridge"))?;
        let network = ManuallyDrop::into_inner(Self::existing(bridge, prefix));
        ip(&format!("addr add {}/24 dev {bridge}", network.gateway()))?;
        ip(&format!("link set {bridge} up"))?;
        Ok(network)
    }

    /// Returns a handle to a network that another process has created. The network is not removed on drop.
    pub(crate) fn existing(bridge: &str, prefix: [u8; 3]) -> ManuallyDrop<Self> {
        let bridge = Some(bridge.to_owned());
        ManuallyDrop::new(Self { bridge, prefix })
    }

    /// Returns the name of the test network's bridge, or `None` if the network uses the loopback interface.
    pub fn bridge(&self) -> Option<&str> {
        self.bridge.as_deref()
    }

    /// Returns the network's address whose last byte is `last`.
    pub fn address(&self, last: u8) -> Ipv4Addr {
        let [a, b, c] = self.prefix;
        Ipv4Addr::new(a, b, c, last)
    }

    /// Returns the IP address that the calling process has on this test network. Every host on the network uses it as its default gateway.
    pub fn gateway(&self) -> Ipv4Addr {
        self.address(1)
    }

    /// Creates a host on this network whose address has the last byte `last`.
    pub fn host(&self, last: u8) -> Result<Host> {
        let address = self.address(last);
        let Some(bridge) = &self.bridge else {
            return Ok(Host::local(address));
        };
        let host = Host::in_namespace(&format!("{bridge}-{last}"), address);
        self.create_namespace(&host)?;
        Ok(host)
    }

    /// Gives a host a new namespace, without the devices, addresses, rules and connections of the old one. It keeps its MAC address.
    pub(crate) fn reset(&self, host: &Host) -> Result<()> {
        let link = host.ip("-brief link show eth0")?;
        let mac = link.split_whitespace().nth(2).context(link.clone())?;
        ip(&format!("netns del {}", host.name()?))?;
        self.create_namespace(host)?;
        host.ip(&format!("link set eth0 address {mac}")).map(drop)
    }

    fn create_namespace(&self, host: &Host) -> Result<()> {
        let bridge = self.bridge().context("loopback has no links")?;
        let name = host.name()?;
        ip(&format!("netns add {name}"))?;
        // The kernel removes the devices of a former namespace of this name only later, or just now.
        if has_link(name) {
            let _ = ip(&format!("link del {name}"));
        }
        ip(&format!("link add {name} type veth peer name eth0 netns {name}"))?;
        ip(&format!("link set {name} master {bridge} up"))?;
        host.ip("link set lo up")?;
        host.ip(&format!("addr add {}/24 dev eth0", host.address))?;
        host.ip("link set eth0 up")?;
        host.ip(&format!("route add default via {}", self.gateway())).map(drop)
    }

    /// Gives the network and a host IPv6 too, with a default route. Returns the host's address.
    pub fn enable_ipv6(&self, host: &Host) -> Result<Ipv6Addr> {
        let bridge = self.bridge().context("loopback has no links")?;
        let [_, _, link, last] = host.address.octets();
        let prefix = format!("fd00:31:{link}:");
        ip(&format!("addr replace {prefix}:1/64 dev {bridge} nodad"))?;
        host.ip(&format!("addr add {prefix}:{last}/64 dev eth0 nodad"))?;
        host.ip(&format!("-6 route add default via {prefix}:1"))?;
        Ok(format!("{prefix}:{last}").parse()?)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Some(bridge) = &self.bridge
            && let Err(error) = ip(&format!("link del {bridge}"))
        {
            eprintln!("removing the network: {error:#}");
        }
    }
}

/// Runs `ip` in the caller's network, and returns what it printed.
pub(crate) fn ip(arguments: &str) -> Result<String> {
    output(Command::new("ip").args(arguments.split(' ')))
}

pub(crate) fn has_link(name: &str) -> bool {
    Path::new(LINKS).join(name).exists()
}

/// Removes the network devices and namespaces whose names `is_chosen` accepts.
pub(crate) fn remove_named(is_chosen: impl Fn(&str) -> bool) -> Result<()> {
    for (what, folder) in [("link", LINKS), ("netns", NAMESPACES)] {
        // The folder is missing if no namespace was ever made.
        for entry in std::fs::read_dir(folder).into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // Another process may remove it in the same moment.
            if is_chosen(&name)
                && let Err(error) = ip(&format!("{what} del {name}"))
                && entry.path().exists()
            {
                eprintln!("removing {name}: {error:#}");
            }
        }
    }
    Ok(())
}

/// Removes the test networks that were created by processes that no longer exist. A new network could otherwise get the same addresses, and
/// its traffic would go to the wrong hosts.
fn remove_abandoned() -> Result<()> {
    let owner = |name: &str| -> Option<u32> {
        let process = name.strip_prefix(PROCESS_BRIDGES)?.split('-').next()?;
        process.parse().ok()
    };
    remove_named(|name| owner(name).is_some_and(|id| !Path::new(&format!("/proc/{id}")).exists()))
}

/// Returns the third byte of the IPv4 addresses of this process's test network. It is derived from the process id, so that concurrent
/// processes usually get different ranges.
fn process_byte() -> u8 {
    (std::process::id() % 200) as u8
}

/// Picks an unused /24 subnet within [`PROCESS_RANGE`], and returns its third byte. A subnet is unused if it contains none of `addresses`.
/// The search begins at the third byte `start`.
fn free(addresses: &[Ipv4Addr], start: u8) -> Option<u8> {
    let [first, second] = PROCESS_RANGE;
    let mut candidates = (0..=u8::MAX).map(|step| start.wrapping_add(step));
    candidates.find(|third| {
        let mut taken = addresses.iter().map(Ipv4Addr::octets);
        !taken.any(|[a, b, c, _]| [a, b, c] == [first, second, *third])
    })
}

fn addresses_in_use() -> Result<Vec<Ipv4Addr>> {
    let all = nix::ifaddrs::getifaddrs().context("this machine's addresses")?;
    Ok(all.filter_map(|one| Some(one.address?.as_sockaddr_in()?.ip())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_test_network_avoids_subnets_that_are_already_in_use() {
        let at = |third| Ipv4Addr::new(172, 30, third, 1);
        assert_eq!(free(&[], 85), Some(85));
        assert_eq!(free(&[at(85), at(86), at(88)], 85), Some(87));
        assert_eq!(free(&[at(255)], 255), Some(0));
        let all: Vec<Ipv4Addr> = (0..=255).map(at).collect();
        assert_eq!(free(&all, 3), None);
    }
}
