//! Adds an address to one of the host's interfaces, so that neither the kernel nor Xebec's detection takes it for the machine's own.

use std::net::IpAddr;

use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, CacheInfo};
use rtnetlink::{AddressAddRequest, Handle};

/// The lifetime of an address that does not expire.
pub(crate) const FOREVER: u32 = u32::MAX;

/// Builds a netlink request that adds an address which expires after `lifetime_seconds`.
///
/// The address does not become the source of new connections: an IPv4 address has no subnet and is listed after the interface's own
/// address, and an IPv6 address is marked as deprecated. The scope `host` is not used, because the address would then be listed first, and
/// programs would take it for the machine's own.
///
/// Programs that list addresses see an IPv4 address under `label` in place of the interface's name. It must begin with `xebec`.
pub(crate) fn extra_address(
    netlink: &Handle,
    link: u32,
    address: IpAddr,
    label: &str,
    lifetime_seconds: u32,
) -> AddressAddRequest {
    let length = ipnet::IpNet::from(address).prefix_len();
    let mut request = netlink.address().add(link, address, length);
    let mut lifetimes = CacheInfo::default();
    lifetimes.ifa_valid = lifetime_seconds;
    let attributes = &mut request.message_mut().attributes;
    attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
    attributes.push(AddressAttribute::CacheInfo(lifetimes));
    attributes.push(match address {
        IpAddr::V4(_) => AddressAttribute::Label(label.to_owned()),
        IpAddr::V6(_) => AddressAttribute::Flags(AddressFlags::Nodad | AddressFlags::Noprefixroute),
    });
    request
}
