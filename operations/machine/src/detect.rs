//! Detects the address by which other machines reach this one, in either IP family.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs, UdpSocket};

use nix::sys::socket::SockaddrStorage;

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
}

impl Search {
    /// Detects the machine's IP address, without sending a packet. It is the address of the configured network interface, or else that of
    /// the default route's interface, or else the machine's only address.
    pub fn find(&self) -> Option<IpAddr> {
        self.assigned(None).map(|(_, address)| address)
    }

    /// Without a default route, only an address of the `former` interface counts: the others lead elsewhere while its link is down.
    pub(super) fn assigned(&self, former: Option<&str>) -> Option<Assigned> {
        self.choose(&lasting_addresses(), self.default_source(), former)
    }

    /// Detects the address that takes the place of a lost one. Without a default route, one with the prefix /32 does not: that is a virtual
    /// address, which keepalived or kube-vip has left on the interface.
    pub(super) fn successor(&self, former: Option<&str>) -> Option<Assigned> {
        let (mut lasting, source) = (lasting_addresses(), self.default_source());
        lasting.retain(|(_, address)| source.is_some() || !has_no_subnet(*address));
        self.choose(&lasting, source, former)
    }

    /// Returns the source address that the kernel would use for the default route, and its interface.
    fn default_source(&self) -> Option<Assigned> {
        let (any, anywhere): (IpAddr, IpAddr) = if self.is_ipv6 {
            (Ipv6Addr::UNSPECIFIED.into(), [0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1].into())
        } else {
            (Ipv4Addr::UNSPECIFIED.into(), [203, 0, 113, 1].into())
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect((anywhere, 9)).ok()?;
        let source = socket.local_addr().ok()?.ip();
        addresses().find(|(_, own)| *own == source)
    }

    fn choose(&self, lasting: &[Assigned], source: Option<Assigned>, former: Option<&str>) -> Option<Assigned> {
        // The kernel picks one of those when the real interface has none.
        let all = lasting.iter().filter(|(name, _)| !is_added(name) || self.interface.as_ref() == Some(name));
        let all = all.filter(|(_, address)| address.is_ipv6() == self.is_ipv6);
        let interface = self.interface.as_deref().or(source.as_ref().map(|s| &*s.0)).or(former);
        let Some(interface) = interface else {
            // Sites without a network beyond their own often have no default route.
            let mut real = all.filter(|(name, _)| name != "lo" && !name.starts_with("br-"));
            return real.next().filter(|_| real.next().is_none()).cloned();
        };
        let own = all.filter(|(name, _)| name == interface);
        own.min_by_key(|own| Some(*own) != source.as_ref()).cloned()
    }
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
    let mut searches = interfaces.map(|interface| Search { is_ipv6, interface });
    searches.find_map(|search| search.assigned(None))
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
            let search = Search { is_ipv6: true, interface: interface.map(str::to_owned) };
            let source = source.map(|(name, ip)| (name.to_owned(), ip.parse().unwrap()));
            let found = search.choose(&lasting, source, None).map(|(_, ip)| ip.to_string());
            assert_eq!(found.as_deref(), expected, "{interface:?}");
        }
    }
}
