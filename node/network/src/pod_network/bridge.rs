//! The pod bridge, the cluster DNS address and the route to Services, set over netlink.
//!
//! [`Plan`] decides names and addresses, and [`repairs`] compares it with what is there; both are pure. [`reconcile`] acts.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use ipnet::{IpNet, Ipv4Net};
use rtnetlink::packet_route::route::{RouteProtocol, RouteScope};
use rtnetlink::{Error, Handle, LinkBridge, LinkBridgePort, LinkUnspec, RouteMessageBuilder};

use super::{BRIDGE, NetworkConfig, cni};
use crate::error::NetworkError;
use crate::kernel::netlink::{Address, Link, Observed, addresses, step};

/// Ethernet's usual MTU in bytes, for a host without a default route.
const DEFAULT_MTU: u32 = 1500;
/// The index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;
/// How the CNI plugin's names for the host's end of a pod's link begin.
const POD_DEVICE: &str = "veth";

/// What this node's network looks like.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) pod_cidr: Ipv4Net,
    pub(super) cluster_cidr: IpNet,
    pub(super) service_cidr: Ipv4Net,
    pub(super) cluster_dns: Ipv4Addr,
    /// The bridge's address: the pods' gateway.
    pub(super) gateway: Ipv4Addr,
    /// The bridge's own MAC address: fixed, so that it does not change with the pods that come and go.
    pub(super) mac: [u8; 6],
}

impl Plan {
    pub(super) fn new(config: &NetworkConfig) -> Result<Plan, NetworkError> {
        let ipv4 = |net: IpNet| match net {
            IpNet::V4(net) => Ok(net.trunc()),
            IpNet::V6(_) => Err(NetworkError::NotIpv4(net)),
        };
        let pod_cidr = ipv4(config.pod_cidr)?;
        if pod_cidr.prefix_len() > 30 {
            return Err(NetworkError::TooSmall(config.pod_cidr));
        }
        let IpAddr::V4(cluster_dns) = config.cluster_dns else {
            return Err(NetworkError::NotIpv4(IpNet::from(config.cluster_dns)));
        };
        let gateway = Ipv4Addr::from(u32::from(pod_cidr.network()) + 1);
        let [a, b, c, d] = gateway.octets();
        Ok(Plan {
            pod_cidr,
            cluster_cidr: config.cluster_cidr.trunc(),
            service_cidr: ipv4(config.service_cidr)?,
            cluster_dns,
            gateway,
            // 0x0a: locally administered, no multicast.
            mac: [0x0a, 0x58, a, b, c, d],
        })
    }

    /// The MAC address as text.
    pub(super) fn mac_text(&self) -> String {
        self.mac.map(|byte| format!("{byte:02x}")).join(":")
    }
}

/// One difference between the kernel and the plan, as the change that ends it.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Repair {
    Mac,
    Mtu(u32),
    Up(u32),
    RemoveAddress(Address),
    AddAddress(Address),
    Route(Ipv4Net),
    Attach(u32),
    Hairpin(u32),
}

/// Brings up the bridge with its addresses, routes and ports. Gives the MTU for pods, which is that of the default route's device,
/// and stays `last_mtu` while there is none.
pub(super) async fn reconcile(
    handle: &Handle,
    plan: &Plan,
    cni_results: &Path,
    last_mtu: Option<u32>,
) -> Result<u32, NetworkError> {
    let mut observed = Observed::read(handle).await?;
    let mtu = observed.uplink().map(|link| link.mtu).or(last_mtu);
    let mtu = mtu.or(observed.named(BRIDGE).map(|bridge| bridge.mtu));
    let mtu = mtu.unwrap_or(DEFAULT_MTU);
    if observed.named(BRIDGE).is_none() {
        tracing::info!(bridge = BRIDGE, "creating the pod bridge");
        let bridge = LinkBridge::new(BRIDGE).address(plan.mac.to_vec()).mtu(mtu);
        let created = handle.link().add(bridge.build()).execute().await;
        observed = Observed::read(handle).await?;
        // The CNI plugin may have been faster.
        if observed.named(BRIDGE).is_none() {
            created.map_err(step(format!("create the bridge {BRIDGE}")))?;
        }
    }
    let missing = || step(format!("find {BRIDGE}"))(Error::RequestFailed);
    let bridge = observed.named(BRIDGE).ok_or_else(missing)?;
    let is_loose = |link: &Link| link.bridge.is_none() && link.name.starts_with(POD_DEVICE);
    let recorded = match observed.links.iter().any(is_loose) {
        true => cni::recorded_devices(cni_results),
        false => BTreeSet::new(),
    };
    let mut outcome = Ok(mtu);
    for repair in repairs(plan, mtu, bridge, &observed, &recorded) {
        match apply(handle, plan, bridge.index, &repair).await {
            Ok(()) => tracing::info!(?repair, "changed the pod network"),
            // It went meanwhile, as a pod's device does; the kernel's notification starts another round.
            Err(Error::NetlinkError(error)) if error.raw_code() == -nix::libc::ENODEV => {}
            Err(error) => {
                outcome = outcome.and(Err(step(format!("set up {BRIDGE} ({repair:?})"))(error)));
            }
        }
    }
    outcome
}

/// What differs, in the order in which it can be changed. `recorded` names the devices of pods.
fn repairs(
    plan: &Plan,
    mtu: u32,
    bridge: &Link,
    observed: &Observed,
    recorded: &BTreeSet<String>,
) -> Vec<Repair> {
    let is_port = |link: &&Link| match link.bridge {
        Some(index) => index == bridge.index,
        None => link.name.starts_with(POD_DEVICE) && recorded.contains(&link.name),
    };
    let ports: Vec<&Link> = observed.links.iter().filter(is_port).collect();
    // Running pods keep their MTU, and a bridge drops without a word what is too large for a port.
    let mtu = ports.iter().map(|port| port.mtu).fold(mtu, u32::min);
    let mut repairs = Vec::new();
    repairs.extend((bridge.mac != plan.mac).then_some(Repair::Mac));
    repairs.extend((bridge.mtu != mtu).then_some(Repair::Mtu(mtu)));
    let devices = ports.iter().copied().chain([bridge]);
    let down = devices.chain(observed.link(LOOPBACK)).filter(|l| !l.up);
    repairs.extend(down.map(|link| Repair::Up(link.index)));

    let gateway = Address {
        device: bridge.index,
        address: Ipv4Net::new_assert(plan.gateway, plan.pod_cidr.prefix_len()),
    };
    // An address left from another podCIDR would stop the CNI plugin.
    let stale = observed.addresses.iter().copied();
    let stale = stale.filter(|found| found.device == bridge.index && *found != gateway);
    repairs.extend(stale.map(Repair::RemoveAddress));
    let desired = [gateway].into_iter().chain(dns_address(plan.cluster_dns));
    let missing = desired.filter(|desired| !observed.addresses.contains(desired));
    repairs.extend(missing.map(Repair::AddAddress));

    // The second makes Services reachable from a host without a default route, from an address that pods can answer to.
    for to in [plan.pod_cidr, plan.service_cidr] {
        let mut routes = observed.routes.iter();
        if !routes.any(|route| route.to == to && route.device == Some(bridge.index)) {
            repairs.push(Repair::Route(to));
        }
    }
    for port in ports {
        repairs.extend(port.bridge.is_none().then_some(Repair::Attach(port.index)));
        repairs.extend((!port.hairpin).then_some(Repair::Hairpin(port.index)));
    }
    repairs
}

async fn apply(handle: &Handle, plan: &Plan, bridge: u32, repair: &Repair) -> Result<(), Error> {
    let device = LinkUnspec::new_with_index;
    let change = match *repair {
        Repair::Mac => device(bridge).address(plan.mac.to_vec()),
        Repair::Mtu(mtu) => device(bridge).mtu(mtu),
        Repair::Up(index) => device(index).up(),
        Repair::Attach(index) => device(index).controller(bridge),
        Repair::Hairpin(index) => {
            let port = LinkBridgePort::new(index).hairpin(true).build();
            return handle.link().set_port(port).execute().await;
        }
        Repair::RemoveAddress(address) => return address.remove(handle).await,
        Repair::AddAddress(address) => return address.add(handle).await,
        Repair::Route(to) => {
            let mut route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(to.network(), to.prefix_len())
                .output_interface(bridge)
                .scope(RouteScope::Link)
                .pref_source(plan.gateway);
            if to == plan.pod_cidr {
                // As the kernel makes it for the address, so that it goes with the address.
                route = route.protocol(RouteProtocol::Kernel);
            }
            return handle.route().add(route.build()).replace().execute().await;
        }
    };
    handle.link().set(change.build()).execute().await
}

/// On the loopback device: the CNI bridge plugin accepts no second address on the bridge, and a dummy device is not in
/// every kernel.
fn dns_address(ip: Ipv4Addr) -> Option<Address> {
    (!ip.is_unspecified()).then(|| Address {
        device: LOOPBACK,
        address: ip.into(),
    })
}

/// Adds the address of the cluster DNS, unless it is there.
pub(super) async fn add_cluster_dns(handle: &Handle, ip: IpAddr) -> Result<(), NetworkError> {
    if let IpAddr::V4(ip) = ip
        && let Some(address) = dns_address(ip)
        && !addresses(handle).await?.contains(&address)
    {
        let added = address.add(handle).await;
        added.map_err(step(format!("add the cluster DNS address {ip} to lo")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(pod_cidr: &str) -> Result<Plan, NetworkError> {
        Plan::new(&NetworkConfig {
            agent_dir: "/agent".into(),
            pod_cidr: pod_cidr.parse().expect("network"),
            cluster_cidr: "10.42.0.0/16".parse().expect("network"),
            service_cidr: "10.43.0.0/16".parse().expect("network"),
            cluster_dns: "10.43.0.10".parse().expect("address"),
            cni_results: "/results".into(),
        })
    }

    #[test]
    fn gateway_is_the_first_address() {
        let plan = plan("10.42.3.0/24").expect("valid");
        assert_eq!(plan.gateway.to_string(), "10.42.3.1");
        assert_eq!(plan.mac_text(), "0a:58:0a:2a:03:01");
    }

    #[test]
    fn only_what_differs_is_repaired_and_devices_of_others_are_left() {
        let plan = plan("10.42.3.0/24").expect("valid");
        let link = |index, name: &str, bridge: Option<u32>| Link {
            index,
            name: name.to_owned(),
            up: true,
            carrier: true,
            mtu: 1500,
            mac: plan.mac.to_vec(),
            bridge,
            hairpin: bridge.is_some(),
        };
        let address = |device, text: &str| Address {
            device,
            address: text.parse().expect("an address"),
        };
        let route = |to| crate::kernel::netlink::Route {
            to,
            via: None,
            device: Some(2),
            protocol: RouteProtocol::Static,
            metric: 0,
        };
        let bridge = link(2, BRIDGE, None);
        let mut observed = Observed {
            links: vec![link(3, "veth1", Some(2)), link(4, "veth-other", None)],
            addresses: vec![address(2, "10.42.3.1/24"), address(1, "10.43.0.10/32")],
            routes: vec![route(plan.pod_cidr), route(plan.service_cidr)],
        };
        let recorded = BTreeSet::from(["veth1".to_owned()]);
        let found = |mtu, observed: &Observed| repairs(&plan, mtu, &bridge, observed, &recorded);
        assert_eq!(found(1500, &observed), []);
        assert_eq!(found(1400, &observed), [Repair::Mtu(1400)]);
        assert_eq!(found(9000, &observed), [], "a running pod has less");
        observed.links[0] = link(3, "veth1", None);
        assert_eq!(
            found(1500, &observed),
            [Repair::Attach(3), Repair::Hairpin(3)]
        );
    }

    #[test]
    fn unusable_networks_are_refused() {
        assert!(matches!(plan("fd00::/64"), Err(NetworkError::NotIpv4(_))));
        assert!(matches!(
            plan("10.42.0.0/31"),
            Err(NetworkError::TooSmall(_))
        ));
    }
}
