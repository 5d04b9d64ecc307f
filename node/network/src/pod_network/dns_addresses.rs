//! Assigns the IP addresses of the cluster DNS to the node while the node serves DNS.
//!
//! They are put on the loopback device, because the CNI bridge plugin accepts no second address on the bridge, and not every kernel has
//! dummy devices.

use std::net::IpAddr;

use rtnetlink::Handle;

use crate::error::NetworkError;
use crate::kernel::extra_address::{FOREVER, extra_address};
use crate::kernel::netlink::{Address, addresses, step};

/// The index of `lo` in every network namespace.
pub(super) const LOOPBACK: u32 = 1;
const LABEL: &str = "xebec-dns";

/// Adds the cluster DNS addresses to the loopback device if `is_served`. Otherwise removes them, since they would keep queries from
/// reaching another server.
pub(super) async fn reconcile(handle: &Handle, ips: &[IpAddr], is_served: bool) -> Result<(), NetworkError> {
    let found = addresses(handle).await?;
    for &ip in ips {
        let address = Address { device: LOOPBACK, address: ip.into() };
        let (changed, action) = match (is_served, found.contains(&address)) {
            (true, false) => (extra_address(handle, LOOPBACK, ip, LABEL, FOREVER).replace().execute().await, "add"),
            (false, true) => (address.remove(handle).await, "remove"),
            _ => continue,
        };
        changed.map_err(step(format!("{action} the cluster DNS address {ip} on lo")))?;
        tracing::info!(%ip, action, "changed the cluster DNS address on lo");
    }
    Ok(())
}
