//! Takes the pod network off a machine: rules, routes, devices and the DNS address.

use std::net::IpAddr;

use futures::TryStreamExt;

use super::{BRIDGE, firewall, rules};
use crate::error::NetworkError;
use crate::kernel::netlink::{Observed, connect, step};
use crate::routes;

/// May be repeated.
pub(crate) async fn remove(cluster_dns: IpAddr) -> Result<(), NetworkError> {
    // Before the rule goes that keeps others from the loopback network.
    super::sysctls::close_loopback()?;
    match rules::remove().await {
        Err(NetworkError::NotInstalled { .. }) => {}
        removed => removed?,
    }
    firewall::remove().await?;
    let handle = connect()?;
    let observed = Observed::read(&handle).await?;
    routes::remove_all(&handle, &observed).await;
    for name in [BRIDGE, routes::TUNNEL] {
        if let Some(device) = observed.named(name) {
            let removed = handle.link().del(device.index).execute().await;
            removed.map_err(step(format!("remove {name}")))?;
        }
    }
    let found = handle.address().get().set_address_filter(cluster_dns);
    let found = found
        .set_prefix_length_filter(32)
        .execute()
        .try_collect::<Vec<_>>();
    for address in found.await.map_err(step("read the addresses"))? {
        let removed = handle.address().del(address).execute().await;
        removed.map_err(step(format!("remove the address {cluster_dns}")))?;
    }
    Ok(())
}
