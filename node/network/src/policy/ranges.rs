//! Addresses and ports as sorted ranges that do not overlap, which is how nftables wants them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use network_policy::Cidr;

use crate::family::IpFamily;

/// An inclusive range of addresses or ports: the first and the last.
pub(super) type Range = (u128, u128);

/// Returns the address ranges of an IP block without its exceptions.
pub(super) fn of_block(cidr: Cidr, except: &[Cidr]) -> Vec<Range> {
    let family = IpFamily::of(cidr.0.addr());
    let holes = except.iter().filter(|c| IpFamily::of(c.0.addr()) == family);
    let ((first, last), mut left) = (bounds(cidr.0), Vec::new());
    let mut next = Some(first);
    for (from, to) in merged(holes.map(|hole| bounds(hole.0)).collect()) {
        left.extend(next.filter(|next| *next < from).map(|next| (next, last.min(from - 1))));
        next = to.checked_add(1).map(|next| next.max(first));
    }
    left.extend(next.map(|next| (next, last)));
    left.retain(|(first, last)| first <= last);
    left
}

pub(super) fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn bounds(block: IpNet) -> Range {
    (number(block.network()), number(block.broadcast()))
}

/// Returns whether one of the ranges contains `number`. The `ranges` must be [`merged`].
pub(super) fn contain(ranges: &[Range], number: u128) -> bool {
    let next = ranges.get(ranges.partition_point(|(_, last)| *last < number));
    next.is_some_and(|(first, _)| *first <= number)
}

/// Formats a numeric range bound from [`of_block`] as an IP address.
pub(super) fn address(family: IpFamily, number: u128) -> String {
    match (family, u32::try_from(number)) {
        (IpFamily::V4, Ok(bits)) => Ipv4Addr::from_bits(bits).to_string(),
        // All eight groups: nft does not read every short form.
        _ => (Ipv6Addr::from_bits(number).segments()).map(|group| format!("{group:x}")).join(":"),
    }
}

/// Returns the union of the ranges as sorted ranges that do not overlap.
pub(super) fn merged(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let touches = next.0 <= kept.1.saturating_add(1);
        if touches {
            kept.1 = kept.1.max(next.1);
        }
        touches
    });
    ranges
}

/// Formats the union of the ranges as the right side of an nftables match, or returns `None` if it is empty.
pub(super) fn text(ranges: Vec<Range>, show: impl Fn(u128) -> String) -> Option<String> {
    let each = merged(ranges)
        .into_iter()
        .map(|(first, last)| if first == last { show(first) } else { format!("{}-{}", show(first), show(last)) });
    match each.collect::<Vec<_>>().as_slice() {
        [] => None,
        [one] => Some(one.clone()),
        several => Some(format!("{{ {} }}", several.join(", "))),
    }
}
