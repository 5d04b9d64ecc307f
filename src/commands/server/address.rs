//! Determines the address that a master advertises. The master waits for that address at startup, and then watches it for changes unless a
//! flag sets it.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use health::Health;

use super::ResolvedConfig;
use crate::cli::ServerArgs;

/// Waits until the master can listen on the addresses that it needs, and returns its advertise address.
pub(super) async fn wait(args: &ServerArgs, health: &Health) -> IpAddr {
    machine::wait_until_assigned(args.bind_address, "--bind-address", health).await;
    let Some(address) = fixed(args) else {
        return machine::wait_for_address(&args.address_search(), health).await;
    };
    // Only the store listens on it. Without that it may be a NAT gateway's.
    if args.store_peer_port != 0 || args.store_client_port != 0 {
        machine::wait_until_assigned(address, "--advertise-address", health).await;
    }
    address
}

/// Waits until the machine's advertised address has been replaced by another.
pub(super) async fn changed(args: &ServerArgs, resolved: &ResolvedConfig) {
    if fixed(args).is_some() {
        return std::future::pending().await;
    }
    let interface = args.agent.network_interface.clone();
    machine::address_changed(resolved.advertise_address, interface, &resolved.health).await;
}

/// Returns the address on which the API server listens. If the bind address is unspecified and the advertised address is IPv6, it is
/// `[::]`, because `0.0.0.0` would not accept IPv6 connections.
pub(super) fn listen(args: &ServerArgs, advertised: IpAddr) -> SocketAddr {
    if args.bind_address.is_unspecified() && advertised.is_ipv6() {
        (Ipv6Addr::UNSPECIFIED, args.https_port).into()
    } else {
        (args.bind_address, args.https_port).into()
    }
}

/// Returns the address at which this machine reaches its own API server once that listens.
pub(super) fn local(args: &ServerArgs, advertised: IpAddr) -> SocketAddr {
    control_plane::local_address(listen(args, advertised))
}

pub(super) fn fixed(args: &ServerArgs) -> Option<IpAddr> {
    machine::fixed_address(args.advertise_address, args.bind_address)
}
