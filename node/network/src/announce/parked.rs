//! Keeps load balancer pool addresses on this node while the agent restarts, by temporarily adding ("parking") them on their interfaces.
//! The kernel then responds for these addresses, so they do not move to another node and their connections survive.
//!
//! Other nodes probe an address before they take it, and do not take it if its holder responds. Meanwhile the proxy's rules keep forwarding
//! Service traffic, and reject all other ports. If the agent does not come back, the address expires.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use rtnetlink::{AddressAddRequest, Handle};
use tokio::task::spawn_blocking;

use crate::checkpoint::Checkpoint;
use crate::kernel::extra_address::extra_address;
use crate::kernel::netlink::{addresses, connect};

/// How long an address of the load balancer pool stays assigned to its network interface ("parked") while the agent restarts, in seconds.
/// This is longer than the restart of a master on a slow machine. It is not longer still, because the service proxy's rules get no endpoint
/// updates during that time.
pub(super) const LIFETIME_SECONDS: u32 = 60;
const LABEL: &str = "xebec-pool";

/// The load balancer addresses that are temporarily added to this node's interfaces while the agent restarts, so that the kernel answers
/// for them. Each is paired with the index of its interface.
pub(super) type Parked = BTreeSet<(u32, IpAddr)>;

pub(crate) fn parked_checkpoint(agent_dir: &Path) -> Checkpoint {
    Checkpoint::new(agent_dir, "parked-addresses.json")
}

fn request(netlink: &Handle, (link, address): (u32, IpAddr)) -> AddressAddRequest {
    extra_address(netlink, link, address, LABEL, LIFETIME_SECONDS)
}

/// Assigns the load balancer addresses to their network interfaces, so that the kernel answers for them while the agent is down. If an
/// address cannot be assigned, another node takes it over.
pub(super) async fn park(addresses: &Parked, checkpoint: &Checkpoint) {
    if addresses.is_empty() {
        return;
    }
    match assign(addresses).await {
        Ok(()) => tracing::info!(?addresses, "left the load balancer addresses to the kernel for {LIFETIME_SECONDS} s"),
        Err(error) => tracing::warn!(%error, "failed to keep the load balancer addresses through a restart"),
    }
    // The disk may be slow or full, so it comes last.
    record(addresses, checkpoint).await;
}

/// Assigns the addresses to their interfaces, and stops at the first that fails.
pub(super) async fn assign(addresses: &Parked) -> io::Result<()> {
    let netlink = connect().map_err(io::Error::other)?;
    for address in addresses {
        request(&netlink, *address).replace().execute().await.map_err(io::Error::other)?;
    }
    Ok(())
}

/// Lists the addresses in `checkpoint`, for the next agent. Without that file, they stay on their interfaces until they expire.
pub(super) async fn record(addresses: &Parked, checkpoint: &Checkpoint) {
    let (file, saved) = (checkpoint.clone(), addresses.clone());
    if let Err(error) = spawn_blocking(move || file.save(&saved)).await.unwrap_or_else(|error| Err(error.into())) {
        tracing::warn!(%error, "failed to record the parked addresses");
    }
}

/// Returns the pool addresses that the previous agent left on their interfaces ("parked") for its restart, and that have not expired since.
pub(super) async fn still_parked(checkpoint: &Checkpoint) -> Parked {
    match checkpoint.load::<Parked>() {
        Some(saved) => assigned(&saved).await,
        None => Parked::new(),
    }
}

/// Returns those of `wanted` that are on their interfaces now.
pub(super) async fn assigned(wanted: &Parked) -> Parked {
    let Ok(netlink) = connect() else {
        return Parked::new();
    };
    let present = addresses(&netlink).await.unwrap_or_default().into_iter();
    let present = present.map(|found| (found.device, found.address.addr()));
    present.filter(|found| wanted.contains(found)).collect()
}

/// Removes the load balancer pool addresses that were temporarily assigned to network interfaces so that the kernel would answer for them
/// while the agent was down. `checkpoint` lists these addresses, and is removed too.
pub(crate) async fn unpark_all(checkpoint: &Checkpoint) {
    if let Some(saved) = checkpoint.load::<Parked>() {
        // The disk may be slow, so this comes while the kernel still responds for the addresses.
        checkpoint.remove();
        for address in saved {
            unpark(address).await;
        }
    }
}

/// Removes a load balancer address from the network interface with the given index, if it is assigned there.
pub(super) async fn unpark(address: (u32, IpAddr)) {
    if let Ok(netlink) = connect() {
        let message = request(&netlink, address).message_mut().clone();
        let _ = netlink.address().del(message).execute().await;
    }
}
