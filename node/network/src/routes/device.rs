//! The logic that the tunnel devices share: each device is created when needed, and is kept in the state `up` with the right MTU and
//! address.
//!
//! This module must not depend on the tunnel's peers.

use ipnet::IpNet;
use rtnetlink::packet_route::link::LinkMessage;
use rtnetlink::{Error, Handle, LinkUnspec};

use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::netlink::{Address, Observed, step};

/// The desired state of a tunnel device.
pub(super) struct Device<'a> {
    pub(super) name: &'static str,
    /// The kernel module that the tunnel device needs.
    pub(super) module: &'static str,
    pub(super) request: LinkMessage,
    pub(super) mac: Option<[u8; 6]>,
    pub(super) mtu: u32,
    /// This node's podCIDRs. The tunnel device gets the first address of the IPv4 range, which is never given to a pod.
    pub(super) own: &'a [IpNet],
}

impl Device<'_> {
    /// Creates the tunnel device, or corrects those of its settings that differ from the desired state. Returns its interface index.
    pub(super) async fn ensure(self, handle: &Handle, observed: &mut Observed) -> Result<u32, NetworkError> {
        let name = self.name;
        if observed.named(name).is_none() {
            match handle.link().add(self.request).execute().await {
                Err(Error::NetlinkError(error)) if error.raw_code() == -nix::libc::EOPNOTSUPP => {
                    return Err(NetworkError::NoModule(self.module));
                }
                made => made.map_err(step(format!("create the device {name}")))?,
            }
            tracing::info!(device = name, "created the tunnel device");
            *observed = Observed::read(handle).await?;
        }
        let missing = || step(format!("find {name}"))(Error::RequestFailed);
        let link = observed.named(name).ok_or_else(missing)?.clone();
        if !link.up || self.mac.is_some_and(|mac| link.mac != mac) || link.mtu != self.mtu {
            let mut change = LinkUnspec::new_with_index(link.index).mtu(self.mtu).up();
            if let Some(mac) = self.mac {
                change = change.address(mac.to_vec());
            }
            let changed = handle.link().set(change.build()).execute().await;
            if matches!(&changed, Err(Error::NetlinkError(error)) if error.raw_code() == -nix::libc::EADDRINUSE) {
                return Err(NetworkError::TunnelPortInUse(name));
            }
            changed.map_err(step(format!("bring up {name}")))?;
            *observed = Observed::read(handle).await?;
        }
        let desired =
            IpFamily::V4.cidr(self.own).map(|own| Address { device: link.index, address: own.network().into() });
        let failed = || step(format!("set the address of {name}"));
        if let Some(desired) = desired.filter(|desired| !observed.addresses.contains(desired)) {
            desired.add(handle).await.map_err(failed())?;
        }
        for found in &observed.addresses {
            if found.device == link.index && Some(*found) != desired {
                found.remove(handle).await.map_err(failed())?;
            }
        }
        loosen_reverse_path_filter(name)?;
        Ok(link.index)
    }
}

/// Sets the reverse path filter (`rp_filter`) of a tunnel device to loose mode. Packets can arrive through a tunnel that this node's route
/// back to their sender does not use. This is the case for probes, and for packets of a node that has switched to the tunnel before this
/// node has.
fn loosen_reverse_path_filter(device: &str) -> Result<(), NetworkError> {
    let path = format!("/proc/sys/net/ipv4/conf/{device}/rp_filter");
    if std::fs::read_to_string(&path).is_ok_and(|value| value.trim() == "2") {
        return Ok(());
    }
    std::fs::write(&path, "2").map_err(|source| NetworkError::File {
        action: "cannot write",
        path: path.into(),
        source,
    })
}
