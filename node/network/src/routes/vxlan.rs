//! Manages the VXLAN devices, one for each IP family of the nodes' addresses.
//!
//! The devices learn no addresses from packets: a peer's MAC address is derived from its pod CIDR, and a static forwarding entry maps it to
//! the peer's node address. The devices use Linux's default UDP port for VXLAN. This module must not depend on routes.

use std::collections::BTreeSet;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::{Error, Handle, LinkVxlan};

use super::device::Device;
use super::plan::Peer;
use crate::family::IpFamily;
use crate::kernel::netlink::Binding;

/// The VXLAN network identifier of the tunnel's packets.
pub(super) const VNI: u8 = 88;
/// The UDP port on which every node's VXLAN device listens.
pub(super) const PORT: u16 = cluster_settings::ports::VXLAN;

/// The sender's MAC address in a probe to which the receiver applies `vxlan-filter` although that is off. No device has it.
pub(super) const TRIAL_MAC: [u8; 6] = [0x0e, 0x59, 0, 0, 0, 0];

/// Returns the name of the VXLAN device for node addresses of the `underlay` family. Either device carries pod packets of both families.
pub(super) fn device(underlay: IpFamily) -> &'static str {
    match underlay {
        IpFamily::V4 => "xebec-vxlan",
        IpFamily::V6 => "xebec-vxlan6",
    }
}

/// Returns the bytes that VXLAN adds to a packet: the IP, UDP, VXLAN and Ethernet headers.
pub(super) fn overhead(underlay: IpFamily) -> u32 {
    let ip = if underlay == IpFamily::V4 { 20 } else { 40 };
    ip + 8 + 8 + 14
}

/// Returns the next hop towards a node's pods. For IPv4 it is the network address of `pod_cidr`. IPv6 requires a next hop outside the pods'
/// network, so there it is the link-local address that is derived from `mac`.
pub(super) fn gateway(pod_cidr: IpNet, mac: [u8; 6]) -> IpAddr {
    let [a, b, c, d, e, f] = mac;
    match pod_cidr {
        IpNet::V4(cidr) => cidr.network().into(),
        IpNet::V6(_) => [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f].into(),
    }
}

/// Returns the tunnel's MAC address at the node with these pod CIDRs (IPv4 first). It is locally administered, unicast, and differs from
/// that of the bridges.
pub(super) fn mac(pod_cidrs: &[IpNet]) -> [u8; 6] {
    match pod_cidrs.first() {
        Some(IpNet::V4(cidr)) => {
            let [a, b, c, d] = cidr.network().octets();
            [0x0e, 0x58, a, b, c, d]
        }
        Some(IpNet::V6(cidr)) => {
            // The end of the prefix is what tells nodes apart.
            let prefix = cidr.network().to_bits().checked_shr(128 - u32::from(cidr.prefix_len()));
            let [.., a, b, c, d, e] = prefix.unwrap_or_default().to_be_bytes();
            [0x1e, a, b, c, d, e]
        }
        None => [0; 6],
    }
}

/// Wraps an IP packet as a VXLAN device would, and returns the payload of the UDP packet.
pub(super) fn encapsulate(from: [u8; 6], to: [u8; 6], packet: &[u8]) -> Vec<u8> {
    let is_ipv4 = packet.first().is_some_and(|byte| byte >> 4 == 4);
    let ether_type = if is_ipv4 { [0x08, 0x00] } else { [0x86, 0xdd] };
    [&[8, 0, 0, 0, 0, 0, VNI, 0][..], &to, &from, &ether_type, packet].concat()
}

/// Returns the desired VXLAN device of the node whose pod CIDRs are `own`.
pub(super) fn desired(underlay: IpFamily, own: &[IpNet], mtu: u32, binding: Binding) -> Device<'_> {
    let name = device(underlay);
    let mut request = LinkVxlan::new(name, VNI.into()).port(PORT).learning(false);
    if let Some(index) = binding.device {
        request = request.dev(index);
    }
    request = match binding.source.unwrap_or(any_address(underlay)) {
        IpAddr::V4(source) => request.local(source),
        IpAddr::V6(source) => request.local6(source),
    };
    Device { name, module: "vxlan", request: request.build(), mac: Some(mac(own)), mtu, own }
}

pub(super) fn any_address(family: IpFamily) -> IpAddr {
    if family == IpFamily::V4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// A permanent neighbour entry or forwarding database (FDB) entry of a VXLAN device, as a MAC address and an IP address. In a neighbour
/// entry, the IP address is the other node's end of the tunnel. In an FDB entry, it is the other node's own address.
type Entry = (Vec<u8>, IpAddr);

/// Adds the entries for each peer to the VXLAN device: an FDB entry with the peer's node address, and a neighbour entry for each of its
/// podCIDRs. If `prune` is set, all other entries are removed.
pub(super) async fn set_peers(
    handle: &Handle,
    device: u32,
    peers: &[(&Peer, IpAddr)],
    prune: bool,
) -> Result<(), Error> {
    let neighbours = handle.neighbours();
    for family in [AddressFamily::Bridge, AddressFamily::Inet, AddressFamily::Inet6] {
        let request = |(mac, ip): &Entry| match family {
            AddressFamily::Bridge => neighbours.add_bridge(device, mac).flags(NeighbourFlags::Own).destination(*ip),
            _ => neighbours.add(device, *ip).link_layer_address(mac).state(NeighbourState::Permanent),
        };
        let desired = peers.iter().filter_map(|(peer, node)| {
            let ip = match family {
                AddressFamily::Bridge => *node,
                AddressFamily::Inet => gateway(IpFamily::V4.cidr(&peer.pod_cidrs)?, peer.mac),
                _ => gateway(IpFamily::V6.cidr(&peer.pod_cidrs)?, peer.mac),
            };
            Some((peer.mac.to_vec(), ip))
        });
        let desired: BTreeSet<Entry> = desired.collect();
        let all = neighbours.get().set_address_family(family).execute();
        let all: Vec<NeighbourMessage> = all.try_collect().await?;
        let ours = all.iter().filter(|found| found.header.ifindex == device && found.header.family == family);
        let found: BTreeSet<Entry> = ours.filter_map(entry).collect();
        for stale in found.difference(&desired).filter(|_| prune) {
            neighbours.del(request(stale).message_mut().clone()).execute().await?;
        }
        let kept: BTreeSet<_> = found.iter().filter(|_| !prune).map(|(mac, _)| mac).collect();
        for missing in desired.difference(&found).filter(|(mac, _)| !kept.contains(mac)) {
            request(missing).replace().execute().await?;
        }
    }
    Ok(())
}

fn entry(message: &NeighbourMessage) -> Option<Entry> {
    let (mut mac, mut ip) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(address) => mac = Some(address.clone()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => ip = Some((*address).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => ip = Some((*address).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
                ip = v4.or(<[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok();
            }
            _ => {}
        }
    }
    let is_permanent = u16::from(message.header.state) & nix::libc::NUD_PERMANENT != 0;
    mac.zip(ip).filter(|_| is_permanent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunnel_mac_and_gateway_are_derived_from_the_pod_cidr() {
        let [v4, v6] = ["10.42.3.0/24", "fd42:0:0:3::/64"].map(|cidr| cidr.parse().expect("a network"));
        assert_eq!(mac(&[v4, v6]), [0x0e, 0x58, 10, 42, 3, 0]);
        assert_eq!(gateway(v4, mac(&[v4])).to_string(), "10.42.3.0");
        assert_eq!(gateway(v6, mac(&[v6])).to_string(), "fe80::1c00:ff:fe00:3");
    }
}
