//! The IP address families, IPv4 and IPv6, with their nftables keywords.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// An address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IpFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpFamily {
    /// The family of an address.
    pub fn of(address: IpAddr) -> IpFamily {
        match address {
            IpAddr::V4(_) => IpFamily::V4,
            IpAddr::V6(_) => IpFamily::V6,
        }
    }

    /// The first of these addresses that is of this family.
    pub fn address(self, addresses: &[IpAddr]) -> Option<IpAddr> {
        addresses.iter().copied().find(|a| IpFamily::of(*a) == self)
    }

    /// The first of these CIDRs that is of this family.
    pub fn cidr(self, cidrs: &[IpNet]) -> Option<IpNet> {
        let mut cidrs = cidrs.iter().copied();
        cidrs.find(|cidr| IpFamily::of(cidr.addr()) == self)
    }

    /// All of these CIDRs that are of this family, without host bits.
    pub(crate) fn cidrs(self, cidrs: &[IpNet]) -> Vec<IpNet> {
        let own = cidrs.iter().filter(|cidr| IpFamily::of(cidr.addr()) == self);
        own.map(IpNet::trunc).collect()
    }

    /// Returns the family's nftables keyword, which names a table's family and prefixes `saddr` and `daddr`.
    pub(crate) fn nft(self) -> &'static str {
        match self {
            IpFamily::V4 => "ip",
            IpFamily::V6 => "ip6",
        }
    }

    /// Returns the nftables type of this family's addresses, for declaring a set.
    pub(crate) fn nft_type(self) -> &'static str {
        match self {
            IpFamily::V4 => "ipv4_addr",
            IpFamily::V6 => "ipv6_addr",
        }
    }
}
