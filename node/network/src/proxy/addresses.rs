//! Lists the IP addresses of this machine's network interfaces.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tokio::time::Interval;

use crate::services::ServiceCache;

pub(super) fn all() -> impl Iterator<Item = IpAddr> {
    nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::from(a.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::from(a.ip())))
    })
}

/// Returns the addresses at which other machines can reach this one, including the masters' virtual IP.
pub(super) fn reachable() -> BTreeSet<IpAddr> {
    let is_local = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
    };
    all().filter(|ip| !is_local(ip)).collect()
}

/// Waits until the addresses at which other machines can reach this one, as [`reachable`] returns them, differ from `known`, and returns
/// the new addresses. They are polled at each tick of `timer`, but only while some Service is served at the nodes' own addresses. It is
/// cancel safe.
pub(super) async fn changed(
    known: &BTreeSet<IpAddr>,
    services: &ServiceCache,
    timer: &mut Interval,
) -> BTreeSet<IpAddr> {
    loop {
        timer.tick().await;
        let are_needed = services.state().services().any(|service| service.at_node_addresses);
        if let Some(now) = are_needed.then(reachable).filter(|now| now != known) {
            return now;
        }
    }
}
