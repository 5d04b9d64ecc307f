//! Removes the pod network from a machine: its rules, routes and devices, and the cluster DNS addresses.

use std::net::IpAddr;
use std::path::Path;

use rtnetlink::Handle;

use super::{BRIDGE, CNI_RESULTS, cni, dns_addresses, firewall, firewalld, rules, sysctls};
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::netlink::{Observed, connect, step};
use crate::routes;

/// Removes the pod network from the machine. Idempotent.
pub(crate) async fn remove(agent_dir: &Path, cluster_dns: &[IpAddr]) -> Result<(), NetworkError> {
    let handle = connect()?;
    remove_network(&handle, agent_dir).await?;
    dns_addresses::reconcile(&handle, cluster_dns, false).await
}

/// Removes the built-in pod network from a node on which it is turned off but still set up. The removal happens only once, because
/// afterwards another network provider may own the sysctls that it would reset.
pub(super) async fn remove_if_left(agent_dir: &Path) -> Result<(), NetworkError> {
    let path = cni::path(agent_dir);
    if !path.exists() {
        return Ok(());
    }
    remove_network(&connect()?, agent_dir).await?;
    tracing::info!("removed the pod network, which is turned off");
    std::fs::remove_file(&path).map_err(|source| NetworkError::File { action: "cannot remove", path, source })
}

async fn remove_network(handle: &Handle, agent_dir: &Path) -> Result<(), NetworkError> {
    // Before the rule goes that keeps others from the loopback network.
    sysctls::close_loopback()?;
    match rules::remove().await {
        Err(NetworkError::NotInstalled { .. }) => {}
        removed => removed?,
    }
    for family in [IpFamily::V4, IpFamily::V6] {
        firewall::remove(family).await?;
    }
    firewalld::remove(agent_dir).await?;
    routes::remove(handle).await?;
    remove_bandwidth_devices(handle, Path::new(CNI_RESULTS)).await?;
    if let Some(bridge) = Observed::read(handle).await?.named(BRIDGE) {
        let removed = handle.link().del(bridge.index).execute().await;
        removed.map_err(step(format!("remove {BRIDGE}")))?;
    }
    Ok(())
}

/// Removes the devices that the CNI plugin `bandwidth` has created for this network's pods. Unlike a veth, they outlast their pod.
pub(super) async fn remove_bandwidth_devices(handle: &Handle, cni_results: &Path) -> Result<(), NetworkError> {
    let recorded = cni::recorded_devices(cni_results);
    for link in Observed::read(handle).await?.links {
        if link.name.starts_with("bwp") && recorded.contains(&link.name) {
            let removed = handle.link().del(link.index).execute().await;
            removed.map_err(step(format!("remove {}", link.name)))?;
        }
    }
    Ok(())
}
