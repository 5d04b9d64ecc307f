//! Detects the address by which other machines reach this one, in either IP family.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs, UdpSocket};
use std::path::PathBuf;

use nix::sys::socket::{SockaddrStorage, setsockopt, sockopt};

use crate::{InterfaceRecord, default_route};

/// An address and the name of its interface.
pub(super) type Assigned = (String, IpAddr);

/// The flags of an address that is not stable: `IFA_F_TEMPORARY`, `IFA_F_DADFAILED`, `IFA_F_DEPRECATED` and `IFA_F_TENTATIVE`.
const UNSTABLE: u32 = 0x01 | 0x08 | 0x20 | 0x40;

/// How the names of the devices begin that Xebec, CNI providers and container engines add, and the labels of Xebec's other addresses.
const ADDED: [&str; 17] = [
    "xebec",
    "antrea",
    "cali",
    "cilium_",
    "cni",
    "docker",
    "flannel",
    "kube-",
    "nodelocaldns",
    "ovn",
    "podman",
    "tunl",
    "virbr",
    "vxlan.cali",
    "vxlan-v6.cali",
    "weave",
    "wireguard.cali",
];

/// The options for detecting the machine's address if no flag gives it.
#[derive(Clone, Debug)]
pub struct Search {
    pub is_ipv6: bool,
    /// The interface that `--network-interface` names.
    pub interface: Option<String>,
    /// The folder with the machine's [`InterfaceRecord`], if it keeps one.
    pub folder: Option<PathBuf>,
}

impl Search {
    /// Detects the machine's IP address, without sending a packet. Its interface is the configured one, or else the recorded one, or else that
    /// of the default route. Without any of those, it is the machine's only address.
    pub fn find(&self) -> Option<IpAddr> {
        self.assigned().map(|(_, address)| address)
    }

    /// Says why no address is found, and what to do about it.
    pub fn problem(&self) -> (String, String) {
        const LINK: &str = "check the link and DHCP (`ip address`, `ip route`)";
        let family = if self.is_ipv6 { "IPv6" } else { "IPv4" };
        match (&self.interface, self.record().zip(self.folder.as_deref())) {
            (Some(name), _) => (format!("--network-interface {name} has no {family} address"), LINK.to_owned()),
            (None, Some((InterfaceRecord { interface, .. }, folder))) => (
                format!("{interface}, the interface of this machine's address, has none ({family})"),
                format!(
                    "{LINK}. To move to another interface, set --network-interface (--advertise-address on a witness), or delete {} and restart",
                    InterfaceRecord::path(folder).display()
                ),
            ),
            (None, None) => (
                format!("there is neither a default route nor exactly one address ({family})"),
                format!("{LINK}, or set --advertise-address on a master, --node-ip on a node"),
            ),
        }
    }

    fn record(&self) -> Option<InterfaceRecord> {
        InterfaceRecord::read(self.folder.as_deref()?)
    }

    /// Records that the machine has its address there. One that only stands in until DHCP responds is not kept.
    pub(super) fn note(&self, (interface, address): Assigned) {
        if let Some(folder) = &self.folder {
            InterfaceRecord { interface, address: (!is_link_local(address)).then_some(address) }.write(folder);
        }
    }

    pub(super) fn assigned(&self) -> Option<Assigned> {
        let (source, record) = (self.default_source(), self.record());
        let mut lasting = lasting_addresses();
        let applies = |record: &&InterfaceRecord| self.interface.as_ref().is_none_or(|name| *name == record.interface);
        if let Some(last) = record.as_ref().filter(applies).and_then(|record| record.address) {
            // A VPN that the flag names may have only addresses without a subnet.
            let is_real = |own: &Assigned| self.interface.is_some() || !is_virtual(own, source.as_ref());
            lasting.retain(|own| own.1 == last || (!is_link_local(own.1) && is_real(own)));
        }
        self.choose(&lasting, source, record)
    }

    /// Detects the address that takes the place of one that `interface`, or else the recorded one, has lost.
    pub(super) fn successor(&self, interface: Option<&str>) -> Option<Assigned> {
        let (mut lasting, source) = (lasting_addresses(), self.default_source());
        lasting.retain(|own| !is_virtual(own, source.as_ref()));
        let seen = interface.map(|name| InterfaceRecord { interface: name.to_owned(), address: None });
        self.choose(&lasting, source, seen.or_else(|| self.record()))
    }

    /// Returns the source address that the kernel would use for the main table's default route, and the interface that has that address.
    fn default_source(&self) -> Option<Assigned> {
        let (any, anywhere): (IpAddr, IpAddr) = if self.is_ipv6 {
            (Ipv6Addr::UNSPECIFIED.into(), [0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1].into())
        } else {
            (Ipv4Addr::UNSPECIFIED.into(), [203, 0, 113, 1].into())
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        // Without such a route, or without root before Linux 5.7, the routing rules decide.
        if let Some(interface) = default_route::interface(self.is_ipv6) {
            let _ = setsockopt(&socket, sockopt::BindToDevice, &interface.into());
        }
        socket.connect((anywhere, 9)).ok()?;
        let source = socket.local_addr().ok()?.ip();
        addresses().find(|(_, own)| *own == source)
    }

    fn choose(
        &self,
        lasting: &[Assigned],
        source: Option<Assigned>,
        record: Option<InterfaceRecord>,
    ) -> Option<Assigned> {
        let is_named = |name: &String| self.interface.as_ref() == Some(name);
        // The kernel picks one of those when the real interface has none.
        let all = lasting.iter().filter(|(name, address)| is_named(name) || !(is_added(name) || address.is_loopback()));
        let all = all.filter(|(_, address)| address.is_ipv6() == self.is_ipv6);
        let last = record.as_ref().and_then(|record| record.address);
        // The address may have moved, as into a bridge, or its interface may have a new name.
        let recorded = record.as_ref().map(|record| {
            let holders = all.clone().filter(|(_, address)| Some(*address) == last).map(|(name, _)| name);
            holders.min_by_key(|name| **name != record.interface).unwrap_or(&record.interface)
        });
        let Some(interface) = self.interface.as_ref().or(recorded).or(source.as_ref().map(|(name, _)| name)) else {
            // Sites without a network beyond their own often have no default route.
            let mut real = all.filter(|(name, _)| name != "lo" && !name.starts_with("br-"));
            return real.next().filter(|_| real.next().is_none()).cloned();
        };
        let own = all.filter(|(name, _)| name == interface);
        own.min_by_key(|own| (Some(own.1) != last, Some(*own) != source.as_ref(), is_link_local(own.1))).cloned()
    }
}

/// Returns whether keepalived or kube-vip has put this address on its interface: it has the prefix /32, and is not the `source` of the
/// default route.
fn is_virtual(own: &Assigned, source: Option<&Assigned>) -> bool {
    source != Some(own) && has_no_subnet(own.1)
}

pub(super) fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if address.is_link_local())
}

fn is_added(interface: &str) -> bool {
    // Docker names the bridge of a network by its id. Other names, such as `br-lan`, may lead to the LAN.
    let is_of_docker = interface.strip_prefix("br-").is_some_and(|id| id.len() == 12 && hex::decode(id).is_ok());
    is_of_docker || ADDED.iter().any(|start| interface.starts_with(start))
}

/// Returns the machine's address of the IP family that `primary` does not have: one on the interface of `primary`, or else the default
/// address of that family.
pub(super) fn second(primary: IpAddr) -> Option<Assigned> {
    let is_ipv6 = !primary.is_ipv6();
    let (interface, _) = addresses().find(|(_, own)| *own == primary).unzip();
    let interfaces = [interface.filter(|name| name != "lo"), None].into_iter();
    let mut searches = interfaces.map(|interface| Search { is_ipv6, interface, folder: None });
    searches.find_map(|search| search.assigned())
}

/// Returns whether `address` is on the interface of `primary`, and is not deprecated there, as that of a former prefix is.
pub(super) fn is_beside(primary: IpAddr, address: IpAddr) -> bool {
    addresses().any(|(interface, own)| own == primary && lasting_addresses().contains(&(interface, address)))
}

/// Whether the server at `https://HOST:PORT` has IPv6 addresses only.
pub fn has_only_ipv6(url: &str) -> bool {
    let uri = url.parse::<http::Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let found = (host, 0).to_socket_addrs().into_iter().flatten();
    found.map(|address| address.is_ipv6()).min() == Some(true)
}

pub(super) fn addresses() -> impl Iterator<Item = Assigned> {
    let devices = nix::ifaddrs::getifaddrs().into_iter().flatten();
    devices.filter_map(|device| {
        let address = device.address?;
        let ipv4 = address.as_sockaddr_in().map(|a| a.ip().into());
        let address = ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))?;
        Some((device.interface_name, address))
    })
}

fn has_no_subnet(address: IpAddr) -> bool {
    let ipv4 = |field: Option<SockaddrStorage>| Some(IpAddr::from(field?.as_sockaddr_in()?.ip()));
    let mut devices = nix::ifaddrs::getifaddrs().into_iter().flatten();
    devices
        .any(|device| ipv4(device.address) == Some(address) && ipv4(device.netmask) == Some(Ipv4Addr::BROADCAST.into()))
}

fn lasting_addresses() -> Vec<Assigned> {
    let ipv6 = std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
    let ipv4 = addresses().filter(|(_, address)| address.is_ipv4());
    ipv4.chain(ipv6.lines().filter_map(lasting_ipv6)).collect()
}

/// Parses a line of `/proc/net/if_inet6`, and returns its address if that has global scope, is already usable, and is not a privacy
/// address.
fn lasting_ipv6(line: &str) -> Option<Assigned> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [address, _, _, "00", flags, interface] = fields[..] else {
        return None;
    };
    let address = Ipv6Addr::from(u128::from_str_radix(address, 16).ok()?);
    let is_lasting = u32::from_str_radix(flags, 16).ok()? & UNSTABLE == 0;
    is_lasting.then(|| (interface.to_owned(), address.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_detection_chooses_a_stable_ipv6_address_of_the_named_or_default_interface() {
        let table = "fd010000000000000000000000000077 02 40 00 01 eth0
                     fe800000000000000000000000000001 02 40 20 80 eth0
                     fd010000000000000000000000000001 02 40 00 80 eth0
                     fd020000000000000000000000000001 03 40 00 80 eth1
                     fd030000000000000000000000000001 04 40 00 c0 eth2
                     fd420000000000000000000000000001 05 40 00 80 xebec0
                     fd43000000000000000000000000000a 01 80 00 a2 lo
                     fd440000000000000000000000000001 06 80 00 80 cilium_host
                     fd450000000000000000000000000001 07 40 00 80 br-0123456789ab
                     fd460000000000000000000000000001 08 40 00 80 br-lan";
        let lasting: Vec<_> = table.lines().filter_map(lasting_ipv6).collect();
        for (interface, source, expected) in [
            (None, Some(("eth0", "fd01::77")), Some("fd01::1")),
            (Some("eth1"), Some(("eth0", "fd01::1")), Some("fd02::1")),
            (Some("eth2"), None, None),
            (None, Some(("xebec0", "fd42::1")), None),
            (None, Some(("lo", "fd43::a")), None),
            (None, Some(("cilium_host", "fd44::1")), None),
            (None, Some(("br-0123456789ab", "fd45::1")), None),
            (None, Some(("br-lan", "fd46::1")), Some("fd46::1")),
            (None, None, None),
        ] {
            let search = Search { is_ipv6: true, interface: interface.map(str::to_owned), folder: None };
            let source = source.map(|(name, ip)| (name.to_owned(), ip.parse().unwrap()));
            let found = search.choose(&lasting, source, None).map(|(_, ip)| ip.to_string());
            assert_eq!(found.as_deref(), expected, "{interface:?}");
        }
    }

    #[test]
    fn machine_leaves_its_recorded_interface_only_for_a_flag_or_with_its_address() {
        let assigned =
            |text: &str| text.split_once(' ').map(|(name, ip)| (name.to_owned(), ip.parse().unwrap())).unwrap();
        for (flag, present, expected) in [
            (None, "wwan0 100.64.0.2", None),
            (None, "wwan0 100.64.0.2,eth0 192.0.2.9", Some("eth0 192.0.2.9")),
            (None, "wwan0 100.64.0.2,eth0 192.0.2.9,eth0 192.0.2.1", Some("eth0 192.0.2.1")),
            (None, "eth0 192.0.2.9,eth0 192.0.2.1", Some("eth0 192.0.2.1")),
            (None, "wwan0 100.64.0.2,br0 192.0.2.1", Some("br0 192.0.2.1")),
            (None, "tun0 192.0.2.1,eth0 192.0.2.1", Some("eth0 192.0.2.1")),
            (None, "kube-ipvs0 192.0.2.1", None),
            (Some("wwan0"), "eth0 192.0.2.1,wwan0 100.64.0.2", Some("wwan0 100.64.0.2")),
        ] {
            let lasting = Vec::from_iter(present.split(',').map(assigned));
            let search = Search { is_ipv6: false, interface: flag.map(str::to_owned), folder: None };
            let record = InterfaceRecord { interface: "eth0".to_owned(), address: Some([192, 0, 2, 1].into()) };
            let found = search.choose(&lasting, lasting.first().cloned(), Some(record));
            assert_eq!(found, expected.map(assigned), "{present}");
        }
    }
}
