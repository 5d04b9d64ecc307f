//! Announces load balancer addresses and virtual IPs on the local link, by ARP and NDP. One running machine at a time holds each address.
//!
//! | Module | Does |
//! |---|---|
//! | `pool` | follows the Services and the node's state, and tells `announcer` what to announce |
//! | `announcer` | answers ARP and NDP for the addresses of LoadBalancer Services, without assigning them to an interface |
//! | `thread` | runs `announcer` on a thread of its own, with a high priority |
//! | `candidates` | computes which load balancer addresses this node may hold, and how well it would serve each |
//! | `election` | decides when a machine may take an address, and elects the node that holds each load balancer address |
//! | `identity` | learns the cluster's UID |
//! | `parked` | assigns the held addresses to their interfaces while the agent restarts, so that the kernel answers for them |
//! | `standby` | runs a helper process that assigns the held addresses to their interfaces if the agent crashes |
//! | `virtual_ip` | keeps an address that a program listens on assigned to an interface, by renewing its lifetime |
//! | `links`, `expiring` | choose the interface for an address, and add the address to it with a lifetime |
//! | `packets`, `socket` | build and parse the packets, and send and receive them |

mod announcer;
mod candidates;
mod election;
mod identity;
mod links;
mod packets;
mod parked;
mod pool;
mod socket;
mod standby;
#[cfg(test)]
mod tests;
mod thread;
mod virtual_ip;

use std::net::IpAddr;
use std::time::Duration;

pub(crate) use identity::learn_cluster_uid;
pub(crate) use parked::{parked_checkpoint, unpark_all};
pub(crate) use pool::{Pool, run};
pub use standby::{COMMAND as POOL_STANDBY_COMMAND, stand_by as pool_standby};
pub(crate) use standby::{Standby, end as end_standby};
pub use virtual_ip::VirtualIp;

use crate::error::NetworkError;

/// Why an address cannot be announced.
#[derive(Debug, thiserror::Error)]
pub enum AnnounceError {
    /// The address is in no local subnet, and ARP and NDP reach only the local link.
    #[error("no Ethernet interface of this machine is in the subnet of {0}")]
    NoSubnet(IpAddr),
    /// The IP address cannot be announced, because it is already this machine's own address on the named interface.
    #[error("{0} is this machine's own address on {1}")]
    Assigned(IpAddr, String),
    /// The IP address cannot be announced, because the host with this MAC address already responds to ARP or NDP for it.
    #[error("{0} is in use by the host with the MAC address {mac}", mac = packets::mac_text(.1))]
    InUse(IpAddr, [u8; 6]),
    /// The IP address cannot be announced, because it is the network address or broadcast address of this subnet.
    #[error("{0} is reserved in the subnet {1}")]
    Reserved(IpAddr, ipnet::IpNet),
    /// The kernel refused a packet socket or a packet.
    #[error("cannot use a packet socket")]
    Socket(#[from] std::io::Error),
    /// The system refused a thread, or the descriptors of its runtime.
    #[error("cannot start a thread")]
    Thread(#[source] std::io::Error),
    /// The IP address cannot be announced, because the network interface is down or the kernel refused to assign the address.
    #[error(transparent)]
    Network(#[from] NetworkError),
}

/// Returns the time until the next gratuitous ARP or neighbour advertisement for an address that this node has held for `held_for`. The
/// first announcements are frequent, because they may be lost or overridden by a response of the former holder. The later ones repair the
/// caches of hosts that were cut off.
fn announcement_interval(held_for: Duration) -> Duration {
    if held_for < Duration::from_secs(5) { Duration::from_millis(500) } else { Duration::from_secs(10) }
}
