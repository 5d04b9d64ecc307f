//! net-util: listening, accepting connections, connecting to a name with several addresses, coalescing of a connection's small writes,
//! and relaying between two connections.

pub mod accept;
pub mod connect;
pub mod cork;
pub mod listen;
pub mod relay;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Returns the loopback address of the family of `ip`.
pub fn loopback_of(ip: IpAddr) -> IpAddr {
    if ip.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() }
}
