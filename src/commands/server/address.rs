//! Determines the address of this machine that a master uses. The master waits for that address at startup, and then watches it for changes
//! unless a flag sets it.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use health::Health;
use machine::MasterAddresses;

use super::ResolvedConfig;
use crate::cli::ServerArgs;

/// Waits until the master can listen on the addresses that it needs, and returns its own address.
pub(super) async fn wait(args: &ServerArgs, addresses: &MasterAddresses, health: &Health) -> IpAddr {
    machine::wait_until_assigned(args.bind_address, "--bind-address", health).await;
    let Some((flag, address)) = addresses.own else {
        return machine::wait_for_address(&args.address_search(), health).await;
    };
    // Only the store listens on it. Without that it may be a NAT gateway's.
    if args.store_peer_port != 0 || args.store_client_port != 0 {
        machine::wait_until_assigned(address, flag, health).await;
    }
    address
}

/// Returns a warning if a master at the address `own` does not advertise the address that its node's flags name.
pub(super) fn warning(addresses: &MasterAddresses, own: IpAddr) -> Option<String> {
    let ignored = addresses.ignored.filter(|ignored| *ignored != own)?;
    Some(format!("this master keeps advertising {own}: its node's address {ignored} counts only for a new master"))
}

/// Waits until the machine's own address has been replaced by another.
pub(super) async fn changed(args: &ServerArgs, resolved: &ResolvedConfig) {
    if resolved.is_address_fixed {
        return std::future::pending().await;
    }
    machine::address_changed(resolved.own_address, args.address_search(), &resolved.health).await;
}

/// Returns the address on which the API server listens. If the bind address is unspecified and the own address is IPv6, it is
/// `[::]`, because `0.0.0.0` would not accept IPv6 connections.
pub(super) fn listen(args: &ServerArgs, own: IpAddr) -> SocketAddr {
    if args.bind_address.is_unspecified() && own.is_ipv6() {
        (Ipv6Addr::UNSPECIFIED, args.https_port).into()
    } else {
        (args.bind_address, args.https_port).into()
    }
}

/// Returns the address at which this machine reaches its own API server once that listens.
pub(super) fn local(args: &ServerArgs, own: IpAddr) -> SocketAddr {
    control_plane::local_address(listen(args, own))
}
