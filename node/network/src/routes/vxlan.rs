//! The VXLAN device that leads to nodes behind a router.
//!
//! Nothing is learned from packets: a peer's MAC address follows from the network of its pods, and the forwarding entry says
//! at which node's address it is. The device speaks the port that Linux gives VXLAN by itself. It must not know routes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use futures::TryStreamExt;
use ipnet::Ipv4Net;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::{Error, Handle, LinkUnspec, LinkVxlan};

use crate::error::NetworkError;
use crate::kernel::netlink::{Address, Observed, step};

/// The name of the device.
pub(crate) const DEVICE: &str = "xebec-vxlan";
/// Which virtual network the packets belong to.
const VNI: u32 = 88;
/// The UDP port that all nodes listen on.
const PORT: u16 = 8472;
/// What VXLAN puts around a packet, in bytes: IPv4, UDP, VXLAN and Ethernet headers.
const OVERHEAD: u32 = 20 + 8 + 8 + 14;

/// The tunnel's address at the node whose pods have this network: its first, which no pod gets.
pub(super) fn endpoint(pod_cidr: Ipv4Net) -> Ipv4Addr {
    pod_cidr.network()
}

/// The tunnel's MAC address at the node whose pods have this network.
fn mac(pod_cidr: Ipv4Net) -> [u8; 6] {
    let [a, b, c, d] = endpoint(pod_cidr).octets();
    // 0x0e: locally administered, no multicast, and not what the bridges have.
    [0x0e, 0x58, a, b, c, d]
}

/// Makes the device of the node whose pods have the network `own`, or changes what differs; gives its index. `link_mtu` is that of
/// the devices that carry its packets.
pub(super) async fn ensure(
    handle: &Handle,
    observed: &mut Observed,
    own: Ipv4Net,
    link_mtu: u32,
) -> Result<u32, NetworkError> {
    let (mac, mtu) = (mac(own).to_vec(), link_mtu.saturating_sub(OVERHEAD));
    if observed.named(DEVICE).is_none() {
        tracing::info!(device = DEVICE, "creating the VXLAN device");
        let device = LinkVxlan::new(DEVICE, VNI).port(PORT).learning(false);
        let made = handle.link().add(device.build()).execute().await;
        made.map_err(step(format!("create the device {DEVICE}")))?;
        *observed = Observed::read(handle).await?;
    }
    let missing = || step(format!("find {DEVICE}"))(Error::RequestFailed);
    let link = observed.named(DEVICE).ok_or_else(missing)?;
    if !link.up || link.mac != mac || link.mtu != mtu {
        let change = LinkUnspec::new_with_index(link.index).address(mac).mtu(mtu);
        let changed = handle.link().set(change.up().build()).execute().await;
        changed.map_err(step(format!("bring up {DEVICE}")))?;
    }
    let desired = Address {
        device: link.index,
        address: endpoint(own).into(),
    };
    let failed = || step(format!("give {DEVICE} the address {}", endpoint(own)));
    if !observed.addresses.contains(&desired) {
        desired.add(handle).await.map_err(failed())?;
    }
    for found in &observed.addresses {
        if found.device == link.index && *found != desired {
            found.remove(handle).await.map_err(failed())?;
        }
    }
    Ok(link.index)
}

/// A permanent neighbour or FDB entry: a MAC address, and the peer's end of the tunnel or the peer node's own address.
type Entry = (Vec<u8>, Ipv4Addr);

/// Gives each network of pods in `peers` its two entries, of which that of the FDB names the node. Others are removed if `prune`.
pub(super) async fn set_peers(
    handle: &Handle,
    device: u32,
    peers: &BTreeMap<Ipv4Net, Ipv4Addr>,
    prune: bool,
) -> Result<(), Error> {
    let neighbours = handle.neighbours();
    for family in [AddressFamily::Bridge, AddressFamily::Inet] {
        let request = |(mac, ip): &Entry| match family {
            AddressFamily::Bridge => neighbours
                .add_bridge(device, mac)
                .flags(NeighbourFlags::Own)
                .destination(IpAddr::V4(*ip)),
            _ => neighbours
                .add(device, IpAddr::V4(*ip))
                .link_layer_address(mac)
                .state(NeighbourState::Permanent),
        };
        let mut missing = BTreeMap::new();
        for (pods, node) in peers {
            let is_fdb = family == AddressFamily::Bridge;
            missing.insert(
                mac(*pods).to_vec(),
                if is_fdb { *node } else { endpoint(*pods) },
            );
        }
        let all = neighbours.get().set_address_family(family).execute();
        let all: Vec<NeighbourMessage> = all.try_collect().await?;
        let ours = all.iter().filter(|found| found.header.ifindex == device);
        for found in ours.filter_map(entry) {
            if !prune || missing.get(&found.0) == Some(&found.1) {
                missing.remove(&found.0);
            } else {
                let message = request(&found).message_mut().clone();
                neighbours.del(message).execute().await?;
            }
        }
        for entry in missing {
            request(&entry).replace().execute().await?;
        }
    }
    Ok(())
}

fn entry(message: &NeighbourMessage) -> Option<Entry> {
    let (mut mac, mut ip) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(address) => mac = Some(address.clone()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => ip = Some(*address),
            NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                ip = <[u8; 4]>::try_from(bytes.as_slice())
                    .ok()
                    .map(Ipv4Addr::from);
            }
            _ => {}
        }
    }
    let is_permanent = u16::from(message.header.state) & nix::libc::NUD_PERMANENT != 0;
    mac.zip(ip).filter(|_| is_permanent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_follow_from_the_network_of_pods() {
        let network: Ipv4Net = "10.42.3.0/24".parse().expect("a network");
        assert_eq!(endpoint(network).to_string(), "10.42.3.0");
        assert_eq!(mac(network), [0x0e, 0x58, 10, 42, 3, 0]);
    }
}
