//! Builds and parses the packets of ARP (RFC 826, 5227) and NDP (RFC 4861), and the advertisements with which nodes elect the holder of an
//! address. The packets have no Ethernet header. This module does no I/O.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub(super) type Mac = [u8; 6];

pub(super) const ARP: u16 = 0x0806;
pub(super) const IPV6: u16 = 0x86dd;
/// The EtherType of election advertisements: IEEE 802's first EtherType for local use. It is not IP, so it needs no port in a firewall and
/// crosses no router.
pub(super) const ELECTION: u16 = 0x88b5;

pub(super) const ICMPV6: u8 = 58;
pub(super) const NEIGHBOUR_SOLICITATION: u8 = 135;
pub(super) const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const BROADCAST: Mac = [0xff; 6];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The first seven bytes of every ARP packet for IPv4 over Ethernet: the hardware type, the protocol type, the lengths of the two kinds of
/// addresses, and the high byte of the operation code.
const ARP_HEADER: [u8; 7] = [0, 1, 8, 0, 6, 4, 0];
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
/// The first bytes of an advertisement, the packet with which nodes elect the holder of a load balancer address. They include the format
/// version.
const MAGIC: &[u8] = b"xebec\x01";
/// The first bytes of the packet in which a node without a running agent lists its parked addresses. Xebec 0.5 ignores that packet.
const PARKED_MAGIC: &[u8] = b"xebec\x02";
/// The number of address claims per advertisement packet, which fits into the minimum MTU of IPv6.
const CLAIMS_PER_PACKET: usize = 70;
const CLAIM_BYTES: usize = 17;
/// The bytes before the cluster's id. They tell it from the padding of a short frame, which not every driver fills with zeros.
const CLUSTER_MAGIC: &[u8] = b"clus";

/// An ARP, NDP or election packet to send, with its EtherType and destination MAC address.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Packet {
    pub(super) ether_type: u16,
    pub(super) to: Mac,
    pub(super) payload: Vec<u8>,
}

/// An ARP request or a neighbour solicitation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) target: IpAddr,
    sender: IpAddr,
}

impl Request {
    pub(super) fn from_arp(bytes: &[u8]) -> Option<Request> {
        let rest = bytes.strip_prefix(&ARP_HEADER)?;
        let rest = rest.strip_prefix(&[ARP_REQUEST])?;
        let at = |at: usize| Some(IpAddr::from(*rest.get(at..)?.first_chunk::<4>()?));
        let (sender, target) = (at(6)?, at(16)?);
        // A gratuitous one asks nothing.
        (sender != target).then_some(Request { target, sender })
    }

    pub(super) fn from_ipv6(bytes: &[u8]) -> Option<Request> {
        let at = |at: usize| Some(IpAddr::from(*bytes.get(at..)?.first_chunk::<16>()?));
        let (sender, target) = (at(8)?, at(48)?);
        // Only a packet from this link still has the hop limit 255.
        let is_valid = bytes[6..8] == [ICMPV6, 255] && bytes[40..42] == [NEIGHBOUR_SOLICITATION, 0];
        is_valid.then_some(Request { target, sender })
    }

    /// Returns whether the sender only tests whether the address is in use.
    pub(super) fn is_probe(&self) -> bool {
        self.sender.is_unspecified()
    }

    /// Builds the ARP or NDP response that tells the host at `to` that the target address is at the MAC address `own`.
    pub(super) fn response(&self, own: Mac, to: Mac) -> Packet {
        match (self.target, self.sender) {
            (IpAddr::V4(target), IpAddr::V4(sender)) => arp(ARP_REPLY, (own, target), (to, sender)),
            (IpAddr::V6(target), IpAddr::V6(sender)) if !sender.is_unspecified() => {
                neighbour_advertisement((own, target), (to, sender))
            }
            // Duplicate address detection.
            _ => announcement(self.target, own),
        }
    }
}

pub(super) fn mac_text(mac: &Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Returns the IP address that the sender of an ARP or NDP packet uses as its own. Any packet counts as a claim to that address, not only
/// an announcement (RFC 5227, 2.4). The reason is that Linux does not announce IPv4 addresses, so they appear only as the sender address of
/// its requests.
pub(super) fn asserted_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Some([_, rest @ ..]) = bytes.strip_prefix(&ARP_HEADER) {
        return Some((*rest.get(6..)?.first_chunk::<4>()?).into());
    }
    let at = |at: usize| Some(IpAddr::from(*bytes.get(at..)?.first_chunk::<16>()?));
    let (sender, target) = (at(8)?, at(48)?);
    match (&bytes[6..8], bytes[40]) {
        ([ICMPV6, 255], NEIGHBOUR_ADVERTISEMENT) => Some(target),
        ([ICMPV6, 255], NEIGHBOUR_SOLICITATION) => Some(sender),
        _ => None,
    }
}

/// Builds a packet that asks whether any host has the address without changing neighbour caches: an ARP probe, or the solicitation of
/// duplicate address detection.
pub(super) fn probe(address: IpAddr, own: Mac) -> Packet {
    match address {
        IpAddr::V4(address) => {
            Packet { to: BROADCAST, ..arp(ARP_REQUEST, (own, Ipv4Addr::UNSPECIFIED), ([0; 6], address)) }
        }
        IpAddr::V6(address) => {
            let group = solicited_node_group(address);
            let [.., a, b, c, d] = group.octets();
            let message = [&[NEIGHBOUR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &address.octets()].concat();
            icmpv6(Ipv6Addr::UNSPECIFIED, ([0x33, 0x33, a, b, c, d], group), &message)
        }
    }
}

/// A gratuitous ARP request, or an unsolicited neighbour advertisement.
pub(super) fn announcement(address: IpAddr, own: Mac) -> Packet {
    match address {
        IpAddr::V4(address) => Packet { to: BROADCAST, ..arp(ARP_REQUEST, (own, address), ([0; 6], address)) },
        IpAddr::V6(address) => neighbour_advertisement((own, address), ([0x33, 0x33, 0, 0, 0, 1], ALL_NODES)),
    }
}

fn arp(operation: u8, from: (Mac, Ipv4Addr), to: (Mac, Ipv4Addr)) -> Packet {
    let (sender, target) = (from.1.octets(), to.1.octets());
    let parts: [&[u8]; 6] = [&ARP_HEADER, &[operation], &from.0, &sender, &to.0, &target];
    Packet { ether_type: ARP, to: to.0, payload: parts.concat() }
}

fn neighbour_advertisement(from: (Mac, Ipv6Addr), to: (Mac, Ipv6Addr)) -> Packet {
    const SOLICITED: u8 = 0x40;
    const OVERRIDE: u8 = 0x20;

    let flags = OVERRIDE | if to.1 == ALL_NODES { 0 } else { SOLICITED };
    let parts: [&[u8]; 4] = [
        &[NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0],
        &from.1.octets(),
        // The option "target link-layer address".
        &[2, 1],
        &from.0,
    ];
    icmpv6(from.1, to, &parts.concat())
}

fn icmpv6(from: Ipv6Addr, to: (Mac, Ipv6Addr), message: &[u8]) -> Packet {
    let length = message.len() as u8;
    let mut payload = [&[0x60, 0, 0, 0, 0, length, ICMPV6, 255][..], &from.octets(), &to.1.octets(), message].concat();
    let words = payload[8..].as_chunks::<2>().0.iter();
    let sum: u32 = words.map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    let sum = sum + u32::from(length) + u32::from(ICMPV6);
    let sum = (sum & 0xffff) + (sum >> 16);
    let checksum = !((sum + (sum >> 16)) as u16);
    payload[42..44].copy_from_slice(&checksum.to_be_bytes());
    Packet { ether_type: IPV6, to: to.0, payload }
}

/// The multicast group to which solicitations for an address are sent.
pub(super) fn solicited_node_group(address: Ipv6Addr) -> Ipv6Addr {
    let prefix = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
    Ipv6Addr::from_bits(prefix.to_bits() | address.to_bits() & 0xff_ffff)
}

/// One entry of a node's advertisement packet: a load balancer address that the node holds or has just released, and how suitable the node
/// is to hold it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) address: IpAddr,
    /// How unsuitable the advertising node is to hold the load balancer address (higher is worse), or `None` if it has just released the
    /// address.
    pub(super) penalty: Option<u8>,
}

/// The node that sends an advertisement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sender {
    pub(super) node: u64,
    /// The id of the node's cluster. It is 0 if the node does not know it, or runs Xebec 0.5 or older.
    pub(super) cluster: u64,
}

impl Sender {
    pub(super) fn is_foreign_to(self, other: Sender) -> bool {
        self.cluster != other.cluster && self.cluster != 0 && other.cluster != 0
    }
}

/// Encodes a node's claims to load balancer pool addresses as advertisement packets. A packet has the magic bytes, the node's id, the
/// number of claims, for each claim one penalty byte and a 16-byte address, and the cluster's id. Xebec 0.5 takes that id for padding.
///
/// A node's penalty says how unsuitable it is to hold the address; higher is worse. The penalty byte is 0 if the node releases the address,
/// and otherwise the node's penalty plus 1. Xebec 0.3 sends only 0 and 1, and reads any other value as 1.
pub(super) fn advertisements(sender: Sender, claims: &[Claim]) -> impl Iterator<Item = Packet> {
    claims.chunks(CLAIMS_PER_PACKET).map(move |claims| advertisement(sender, claims))
}

/// Encodes one advertisement, with at most `CLAIMS_PER_PACKET` claims.
pub(super) fn advertisement(sender: Sender, claims: &[Claim]) -> Packet {
    let mut payload = [MAGIC, &sender.node.to_be_bytes(), &[claims.len() as u8]].concat();
    for claim in claims {
        payload.push(claim.penalty.map_or(0, |penalty| penalty + 1));
        payload.extend(as_ipv6(claim.address).octets());
    }
    payload.extend(CLUSTER_MAGIC);
    payload.extend(sender.cluster.to_be_bytes());
    Packet { ether_type: ELECTION, to: BROADCAST, payload }
}

pub(super) fn parse_advertisement(bytes: &[u8]) -> Option<(Sender, Vec<Claim>)> {
    let (node, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let (count, rest) = rest.split_first()?;
    let (claims, rest) = rest.split_at_checked(usize::from(*count) * CLAIM_BYTES)?;
    let claims = claims.as_chunks::<CLAIM_BYTES>().0.iter().map(|[holds, address @ ..]| Claim {
        address: Ipv6Addr::from(*address).to_canonical(),
        penalty: holds.checked_sub(1),
    });
    let cluster = rest.strip_prefix(CLUSTER_MAGIC).and_then(<[u8]>::first_chunk);
    let sender = Sender { node: u64::from_be_bytes(*node), cluster: cluster.copied().map_or(0, u64::from_be_bytes) };
    Some((sender, claims.collect()))
}

/// Encodes the list of a node's parked addresses. A packet has the magic bytes, the ids of the node and of its cluster, the number of
/// addresses, and 16 bytes for each.
pub(super) fn parked(sender: Sender, addresses: &[IpAddr]) -> impl Iterator<Item = Packet> {
    addresses.chunks(CLAIMS_PER_PACKET).map(move |addresses| {
        let (node, cluster) = (sender.node.to_be_bytes(), sender.cluster.to_be_bytes());
        let mut payload = [PARKED_MAGIC, &node, &cluster, &[addresses.len() as u8]].concat();
        payload.extend(addresses.iter().flat_map(|address| as_ipv6(*address).octets()));
        Packet { ether_type: ELECTION, to: BROADCAST, payload }
    })
}

/// Returns the sending node, and the addresses that it has parked.
pub(super) fn parse_parked(bytes: &[u8]) -> Option<(Sender, Vec<IpAddr>)> {
    let (node, rest) = bytes.strip_prefix(PARKED_MAGIC)?.split_first_chunk()?;
    let (cluster, rest) = rest.split_first_chunk()?;
    let (count, rest) = rest.split_first()?;
    let addresses = rest.as_chunks::<16>().0.get(..usize::from(*count))?;
    let sender = Sender { node: u64::from_be_bytes(*node), cluster: u64::from_be_bytes(*cluster) };
    Some((sender, addresses.iter().map(|address| Ipv6Addr::from(*address).to_canonical()).collect()))
}

pub(super) fn as_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn load_balancer_election_packets_parse_with_padding_but_not_when_truncated(
            node: u64,
            cluster: u64,
            claims in prop::collection::vec(any::<(IpAddr, u8)>(), 1..200),
        ) {
            let claim = |(ip, byte): (IpAddr, u8)| Claim { address: ip.to_canonical(), penalty: byte.checked_sub(1) };
            let claims: Vec<Claim> = claims.into_iter().map(claim).collect();
            let mut read = Vec::new();
            for Packet { mut payload, .. } in advertisements(Sender { node, cluster }, &claims) {
                prop_assert!(payload.len() <= 1280);
                let of_0_5 = &payload[..payload.len() - CLUSTER_MAGIC.len() - 8];
                prop_assert_eq!(parse_advertisement(&of_0_5[..of_0_5.len() - 1]), None);
                let padded = [of_0_5, &[7; 20]].concat();
                prop_assert_eq!(parse_advertisement(&padded).unwrap().0, Sender { node, cluster: 0 });
                payload.extend([0; 20]);
                let (sender, some) = parse_advertisement(&payload).unwrap();
                prop_assert_eq!(sender, Sender { node, cluster });
                read.extend(some);
            }
            prop_assert_eq!(read, claims);
        }

        #[test]
        fn lists_of_parked_addresses_parse_with_padding_and_are_no_advertisements(
            node: u64,
            cluster: u64,
            addresses in prop::collection::vec(any::<IpAddr>().prop_map(|ip| ip.to_canonical()), 1..200),
        ) {
            let mut read = Vec::new();
            for Packet { mut payload, .. } in parked(Sender { node, cluster }, &addresses) {
                prop_assert_eq!(parse_parked(&payload[..payload.len() - 1]), None);
                payload.extend([7; 20]);
                prop_assert_eq!(parse_advertisement(&payload), None);
                let (sender, some) = parse_parked(&payload).unwrap();
                prop_assert_eq!(sender, Sender { node, cluster });
                read.extend(some);
            }
            prop_assert_eq!(read, addresses);
        }
    }

    #[test]
    fn arp_and_ndp_announcements_are_never_parsed_as_requests_even_if_truncated() {
        for address in ["192.0.2.9", "2001:db8::9"] {
            let payload = announcement(address.parse().unwrap(), [2; 6]).payload;
            for part in (0..=payload.len()).map(|length| &payload[..length]) {
                assert_eq!(Request::from_arp(part).or(Request::from_ipv6(part)), None);
                assert!(asserted_address(part).is_none_or(|found| found.to_string() == address));
            }
        }
    }
}
