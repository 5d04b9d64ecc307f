//! Deletes, over netlink, the conntrack entries of UDP flows whose endpoint is gone, of unanswered connections, and of former pods.
//!
//! A UDP client that keeps its port would be sent to the removed endpoint for as long as it keeps sending, because its entry never expires.
//! Established TCP connections break by themselves and need no cleanup. This module must not know Services.
//!
//! Upstream: `pkg/proxy/conntrack`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use rtnetlink::sys::{Socket, SocketAddr as NetlinkAddr};

use crate::family::IpFamily;

/// The netlink protocol number of netfilter, `NETLINK_NETFILTER`.
pub(super) const NETLINK_NETFILTER: isize = 12;
/// The netlink message type of a new conntrack entry. Conntrack is subsystem 1, with the messages 0 (new), 1 (get) and 2 (delete).
const CT_NEW: u16 = 0x100;
const CT_GET: u16 = 0x101;
const CT_DELETE: u16 = 0x102;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
pub(super) const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLM_F_DUMP: u16 = 0x300;
/// The attribute of a conntrack entry that holds its original tuple.
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_STATUS_MASK: u16 = 26;
/// The status bit of a conntrack entry that has seen a packet in each direction.
const IPS_SEEN_REPLY: u32 = 2;
/// The attribute of a conntrack tuple that holds its IP addresses.
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const IPPROTO_UDP: u8 = 17;
/// The combined size in bytes of a netlink header and the netfilter header that follows it.
const HEADERS: usize = 20;
/// The offset of the address family byte in a netfilter netlink message.
const FAMILY_OFFSET: usize = 16;
/// The maximum number of conntrack entries that are deleted in one pass. The remaining entries are deleted after the next change.
const MAX_DELETED: usize = 100_000;

/// A UDP flow as connection tracking sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flow {
    /// The address that the client sent to, which is a Service's.
    pub(crate) destination: SocketAddr,
    /// The source address of the flow's replies, which is the Service endpoint that the flow was translated to.
    pub(crate) endpoint: SocketAddr,
}

/// Sets kube-proxy's timeouts for TCP. With the kernel's 60 s in CLOSE_WAIT, a half-closed connection through NAT loses a late response.
/// A timeout that the host's owner has changed stays.
pub(crate) fn set_tcp_timeouts() {
    for (state, default, seconds) in [("established", "432000", "86400"), ("close_wait", "60", "3600")] {
        let path = format!("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_{state}");
        let is_changed = std::fs::read_to_string(&path).is_ok_and(|now| now.trim() != default);
        if !is_changed && let Err(error) = std::fs::write(&path, seconds) {
            tracing::warn!(%error, path, "failed to set a conntrack timeout");
        }
    }
}

/// Deletes the UDP flows for which `stale` is true, and returns their number. Blocks while the kernel lists its entries.
pub(crate) fn delete_udp_flows(family: IpFamily, stale: impl Fn(&Flow) -> bool) -> std::io::Result<usize> {
    delete(family, &[], |payload| {
        let (flow, tuple) = parse_entry(payload)?;
        stale(&flow).then(|| tuple.to_vec())
    })
}

/// Deletes the flows to these destinations that were neither translated nor answered, so that their next packet passes the NAT rules again.
/// Blocks while the kernel lists its entries.
pub(crate) fn delete_unanswered_flows(family: IpFamily, destinations: &BTreeSet<SocketAddr>) -> std::io::Result<usize> {
    // Kernels before 5.15 ignore this filter.
    let filter = [attribute(CTA_STATUS, &[0; 4]), attribute(CTA_STATUS_MASK, &IPS_SEEN_REPLY.to_be_bytes())].concat();
    delete(family, &filter, |payload| {
        let entry = payload.get(4..)?;
        let original = find(entry, CTA_TUPLE_ORIG)?;
        let destination = tuple_end(original, TupleEnd::Destination)?;
        let is_translated = tuple_end(find(entry, CTA_TUPLE_REPLY)?, TupleEnd::Source)? != destination;
        let status = u32::from_be_bytes(*find(entry, CTA_STATUS)?.first_chunk()?);
        let is_answered = status & IPS_SEEN_REPLY != 0;
        (destinations.contains(&destination) && !is_translated && !is_answered).then(|| original.to_vec())
    })
}

/// Deletes the conntrack entries of any protocol that have one of these addresses at either end. Blocks while the kernel lists its entries.
pub(crate) fn delete_flows_of(addresses: &BTreeSet<IpAddr>) -> std::io::Result<()> {
    let pick = |payload: &[u8]| {
        let entry = payload.get(4..)?;
        let (original, reply) = (find(entry, CTA_TUPLE_ORIG)?, find(entry, CTA_TUPLE_REPLY)?);
        let ends = [original, reply].map(|tuple| tuple_address(tuple, TupleEnd::Source));
        let is_picked = ends.iter().flatten().any(|end| addresses.contains(end));
        is_picked.then(|| original.to_vec())
    };
    let families: BTreeSet<_> = addresses.iter().copied().map(IpFamily::of).collect();
    let mut families = families.into_iter();
    families.try_for_each(|family| delete(family, &[], pick).map(drop))
}

/// Deletes the conntrack entries of this IP family that `pick` selects. `pick` gets each entry's netlink payload, and returns the entry's
/// original-direction tuple to delete it, or `None` to keep it. `filter` holds the attributes of the request for the entries.
fn delete(family: IpFamily, filter: &[u8], pick: impl Fn(&[u8]) -> Option<Vec<u8>>) -> std::io::Result<usize> {
    let message = |kind, flags, attributes: &[u8]| {
        let mut message = message(kind, flags, attributes);
        if family == IpFamily::V6 {
            message[FAMILY_OFFSET] = nix::libc::AF_INET6 as u8;
        }
        message
    };
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&NetlinkAddr::new(0, 0))?;
    socket.send(&message(CT_GET, NLM_F_REQUEST | NLM_F_DUMP, filter), 0)?;
    let mut tuples: Vec<Vec<u8>> = Vec::new();
    'dump: loop {
        let (bytes, _) = socket.recv_from_full()?;
        for (kind, payload) in messages(&bytes) {
            match kind {
                NLMSG_DONE => break 'dump,
                NLMSG_ERROR => error_of(payload)?,
                CT_NEW if tuples.len() < MAX_DELETED => tuples.extend(pick(payload)),
                _ => {}
            }
        }
    }
    for tuple in &tuples {
        let attribute = attribute(CTA_TUPLE_ORIG | 0x8000, tuple);
        socket.send(&message(CT_DELETE, NLM_F_REQUEST | NLM_F_ACK, &attribute), 0)?;
        let (bytes, _) = socket.recv_from_full()?;
        for (kind, payload) in messages(&bytes) {
            // An entry that has gone meanwhile is as good as deleted.
            match (kind == NLMSG_ERROR).then(|| error_of(payload)) {
                Some(Err(error)) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(error);
                }
                _ => {}
            }
        }
    }
    Ok(tuples.len())
}

pub(super) fn message(kind: u16, flags: u16, attributes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADERS + attributes.len()).expect("a message of ours is small");
    let mut out = Vec::with_capacity(HEADERS + attributes.len());
    out.extend(length.to_ne_bytes());
    out.extend(kind.to_ne_bytes());
    out.extend(flags.to_ne_bytes());
    out.extend([0; 8]); // sequence number and port
    out.extend([nix::libc::AF_INET as u8, 0, 0, 0]); // netfilter: family, version, resource
    out.extend(attributes);
    out
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("a tuple is small");
    let mut out = Vec::with_capacity(4 + value.len());
    out.extend(length.to_ne_bytes());
    out.extend(kind.to_ne_bytes());
    out.extend(value);
    out
}

fn error_of(payload: &[u8]) -> std::io::Result<()> {
    let code = payload.first_chunk::<4>().map_or(0, |bytes| i32::from_ne_bytes(*bytes));
    if code == 0 { Ok(()) } else { Err(std::io::Error::from_raw_os_error(-code)) }
}

/// Splits a netlink datagram into its messages, each as its type and the payload after the header.
pub(super) fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(*bytes.first_chunk()?) as usize;
        let kind = u16::from_ne_bytes(*bytes.get(4..)?.first_chunk()?);
        let payload = bytes.get(16..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, payload))
    })
}

/// Iterates over the netlink attributes in `bytes`. Each item is an attribute's type, with its flag bits cleared, and its value.
fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(*bytes.first_chunk()?));
        let kind = u16::from_ne_bytes(*bytes.get(2..)?.first_chunk()?) & 0x3fff;
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

pub(super) fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// Parses a UDP conntrack entry. Returns the entry's flow and its original-direction tuple (`CTA_TUPLE_ORIG`), which identifies the entry
/// in a netlink request.
fn parse_entry(payload: &[u8]) -> Option<(Flow, &[u8])> {
    let entry = payload.get(4..)?;
    let original = find(entry, CTA_TUPLE_ORIG)?;
    let reply = find(entry, CTA_TUPLE_REPLY)?;
    if find(find(original, CTA_TUPLE_PROTO)?, 1)? != [IPPROTO_UDP] {
        return None;
    }
    let flow = Flow {
        destination: tuple_end(original, TupleEnd::Destination)?,
        endpoint: tuple_end(reply, TupleEnd::Source)?,
    };
    Some((flow, original))
}

#[derive(Clone, Copy)]
enum TupleEnd {
    Source,
    Destination,
}

fn tuple_address(tuple: &[u8], end: TupleEnd) -> Option<IpAddr> {
    let (v4, v6) = match end {
        TupleEnd::Source => (1, 3),
        TupleEnd::Destination => (2, 4),
    };
    let ip = find(tuple, CTA_TUPLE_IP)?;
    Some(match find(ip, v4) {
        Some(bytes) => IpAddr::from(*bytes.first_chunk::<4>()?),
        None => IpAddr::from(*find(ip, v6)?.first_chunk::<16>()?),
    })
}

fn tuple_end(tuple: &[u8], end: TupleEnd) -> Option<SocketAddr> {
    let port = match end {
        TupleEnd::Source => 2,
        TupleEnd::Destination => 3,
    };
    let port = u16::from_be_bytes(*find(find(tuple, CTA_TUPLE_PROTO)?, port)?.first_chunk()?);
    Some(SocketAddr::new(tuple_address(tuple, end)?, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn padded(mut attribute: Vec<u8>) -> Vec<u8> {
        attribute.resize(attribute.len().next_multiple_of(4), 0);
        attribute
    }

    fn tuple(source: ([u8; 4], u16), destination: ([u8; 4], u16), protocol: u8) -> Vec<u8> {
        let ip = [padded(attribute(1, &source.0)), padded(attribute(2, &destination.0))].concat();
        let ports = [
            padded(attribute(1, &[protocol])),
            padded(attribute(2, &source.1.to_be_bytes())),
            padded(attribute(3, &destination.1.to_be_bytes())),
        ];
        [attribute(0x8001, &ip), attribute(0x8002, &ports.concat())].concat()
    }

    fn entry(protocol: u8) -> Vec<u8> {
        let client = ([10, 42, 0, 7], 4000);
        let endpoint = ([10, 42, 0, 5], 5353);
        let original = tuple(client, ([10, 43, 0, 9], 53), protocol);
        let reply = tuple(endpoint, client, protocol);
        [vec![2, 0, 0, 0], attribute(0x8001, &original), attribute(0x8002, &reply)].concat()
    }

    #[test]
    fn udp_conntrack_entries_are_parsed_and_others_skipped() {
        let bytes = entry(IPPROTO_UDP);
        let (flow, _) = parse_entry(&bytes).expect("UDP");
        assert_eq!(flow.destination.to_string(), "10.43.0.9:53");
        assert_eq!(flow.endpoint.to_string(), "10.42.0.5:5353");
        assert!(parse_entry(&entry(6)).is_none());
        assert!(parse_entry(&bytes[..20]).is_none(), "a cut message is no entry");
    }

    #[test]
    fn several_netlink_messages_in_one_datagram_are_parsed() {
        let mut bytes = message(CT_NEW, 0, &entry(IPPROTO_UDP)[4..]);
        bytes.extend(message(NLMSG_DONE, 0, &[]));
        let kinds: Vec<u16> = messages(&bytes).map(|(kind, _)| kind).collect();
        assert_eq!(kinds, [CT_NEW, NLMSG_DONE]);
    }
}
