//! Configures the pod bridge and the routes to Services through netlink.
//!
//! [`repairs`] compares the plan with the kernel's current state, and does no I/O. [`reconcile`] makes the changes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;
use rtnetlink::packet_route::route::{RouteMessage, RouteProtocol, RouteScope};
use rtnetlink::{Error, Handle, LinkBridge, LinkBridgePort, LinkUnspec, RouteMessageBuilder};

use super::dns_addresses::LOOPBACK;
use super::plan::Plan;
use super::{BRIDGE, cni, probe_pod, sysctls};
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::netlink::{Address, Link, Observed, step};

/// Ethernet's usual MTU in bytes, for a host without a link to other nodes.
const DEFAULT_MTU: u32 = 1500;
/// The minimum MTU for IPv6. The kernel disables IPv6 on a device with a smaller MTU.
const MIN_IPV6_MTU: u32 = 1280;
/// The metric of the route that the kernel creates for an IPv6 address.
const IPV6_SUBNET_METRIC: u32 = 256;
/// The prefix of the names that the CNI plugin gives the host's end of a pod's link.
const POD_DEVICE: &str = "veth";

/// A function that returns the MTU for pods, or `None` if the link to other nodes is missing.
pub(crate) type PodMtu<'a> = &'a (dyn Fn(&Observed) -> Option<u32> + Sync);

/// A change to the pod bridge, or to its addresses, routes or ports, that removes one difference between the kernel's state and the desired
/// state.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Repair {
    Mac,
    Mtu(u32),
    Up(u32),
    RemoveAddress(Address),
    AddAddress(Address),
    Route { to: IpNet, source: IpAddr },
    RemoveRoute(IpNet),
    Attach(u32),
    Hairpin(u32),
}

impl Repair {
    fn describe(&self, observed: &Observed) -> String {
        let name = |index: &u32| observed.link(*index).map_or("a device", |link| &link.name);
        match self {
            Repair::Mac => format!("set the MAC address of {BRIDGE}"),
            Repair::Mtu(mtu) => format!("set the MTU of {BRIDGE} to {mtu}"),
            Repair::Up(index) => format!("bring up {}", name(index)),
            Repair::RemoveAddress(old) => format!("remove {} from {BRIDGE}", old.address),
            Repair::AddAddress(new) => format!("add {} to {BRIDGE}", new.address),
            Repair::Route { to, .. } => format!("route {to} to {BRIDGE}"),
            Repair::RemoveRoute(to) => format!("remove the route to {to} from {BRIDGE}"),
            Repair::Attach(index) => format!("attach {} to {BRIDGE}", name(index)),
            Repair::Hairpin(index) => format!("turn on hairpin mode for {}", name(index)),
        }
    }
}

/// Brings up the bridge with its addresses, routes and ports. Returns the MTU for pods, which stays `last_mtu` while `pod_mtu` returns
/// `None`.
pub(super) async fn reconcile(
    handle: &Handle,
    plan: &Plan,
    cni_results: &Path,
    pod_mtu: PodMtu<'_>,
    last_mtu: Option<u32>,
) -> Result<u32, NetworkError> {
    let mut observed = Observed::read(handle).await?;
    plan.subnets.iter().try_for_each(|subnet| observed.check_keeps_uplink(subnet.pod_cidr))?;
    let mtu = pod_mtu(&observed).or(last_mtu);
    let mtu = mtu.or(observed.named(BRIDGE).map(|bridge| bridge.mtu));
    let has_ipv6 = plan.subnet(IpFamily::V6).is_some();
    let mtu = mtu.unwrap_or(DEFAULT_MTU).max(if has_ipv6 { MIN_IPV6_MTU } else { 0 });
    if observed.named(BRIDGE).is_none() {
        tracing::info!(bridge = BRIDGE, "creating the pod bridge");
        let bridge = LinkBridge::new(BRIDGE).address(plan.mac.to_vec()).mtu(mtu).down();
        let created = handle.link().add(bridge.build()).execute().await;
        observed = Observed::read(handle).await?;
        // The CNI plugin may have been faster.
        if observed.named(BRIDGE).is_none() {
            created.map_err(step(format!("create the bridge {BRIDGE}")))?;
        }
    }
    let missing = || step(format!("find {BRIDGE}"))(Error::RequestFailed);
    let bridge = observed.named(BRIDGE).ok_or_else(missing)?;
    if has_ipv6 {
        // Before it is up and has addresses.
        sysctls::enable_ipv6_on_bridge()?;
    }
    let is_loose = |link: &Link| link.bridge.is_none() && link.name.starts_with(POD_DEVICE);
    let recorded =
        if observed.links.iter().any(is_loose) { cni::recorded_devices(cni_results) } else { BTreeSet::new() };
    let mut outcome = Ok(mtu);
    for repair in repairs(plan, mtu, bridge, &observed, &recorded) {
        match apply(handle, plan, bridge.index, &repair).await {
            Ok(()) => tracing::info!(change = repair.describe(&observed), "changed the pod network"),
            // It went meanwhile, as a pod's device does; the kernel's notification starts another round.
            Err(Error::NetlinkError(error)) if error.raw_code() == -nix::libc::ENODEV => {}
            Err(error) => {
                outcome = outcome.and(Err(step(repair.describe(&observed))(error)));
            }
        }
    }
    outcome
}

/// Returns the changes that bring the pod bridge from its `observed` state to the desired state in `plan`, in the order in which they can
/// be applied. `recorded` holds the names of the pods' network devices.
fn repairs(plan: &Plan, mtu: u32, bridge: &Link, observed: &Observed, recorded: &BTreeSet<String>) -> Vec<Repair> {
    let is_port = |link: &&Link| match link.bridge {
        Some(index) => index == bridge.index && !probe_pod::DEVICES.contains(&link.name.as_str()),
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

    let gateways = plan.subnets.iter().map(|subnet| Address {
        device: bridge.index,
        address: IpNet::new_assert(subnet.gateway, subnet.pod_cidr.prefix_len()),
    });
    let gateways: Vec<Address> = gateways.collect();
    // An address left from another podCIDR would stop the CNI plugin.
    let is_stale = |found: &Address| found.device == bridge.index && !gateways.contains(found);
    let stale = observed.addresses.iter().copied().filter(is_stale);
    repairs.extend(stale.map(Repair::RemoveAddress));
    let missing = gateways.iter().filter(|gateway| !observed.addresses.contains(gateway));
    repairs.extend(missing.copied().map(Repair::AddAddress));

    let is_routed = |range: &&IpNet| !is_routed_by_host(range, bridge, observed);
    for subnet in &plan.subnets {
        // The others make Services reachable from a host without a default route.
        for to in [subnet.pod_cidr].into_iter().chain(subnet.service_cidrs.iter().filter(is_routed).copied()) {
            let mut routes = observed.routes.iter();
            if !routes.any(|route| route.to == to && route.device == Some(bridge.index)) {
                let source = subnet.gateway;
                repairs.push(Repair::Route { to, source });
            }
        }
    }
    let is_wanted = |to: &IpNet| {
        let mut subnets = plan.subnets.iter();
        subnets.any(|subnet| subnet.pod_cidr == *to || subnet.service_cidrs.contains(to) && is_routed(&to))
    };
    // `ip route add` and the kernel mark theirs with other protocols.
    let own = observed.routes.iter().filter(|route| {
        route.device == Some(bridge.index) && route.protocol == RouteProtocol::Static && route.via.is_none()
    });
    let stale = own.map(|route| route.to).filter(|to| !is_wanted(to));
    repairs.extend(stale.map(Repair::RemoveRoute));
    for port in ports {
        repairs.extend(port.bridge.is_none().then_some(Repair::Attach(port.index)));
        repairs.extend((!port.hairpin).then_some(Repair::Hairpin(port.index)));
    }
    repairs
}

/// Returns whether the host itself routes a whole Service range, as with a default route. Its connections then reach the proxy's rules
/// anyway, and a route to the bridge would cut it off from hosts in that range. A narrower route wins by itself.
fn is_routed_by_host(range: &IpNet, bridge: &Link, observed: &Observed) -> bool {
    let covering =
        observed.routes.iter().filter(|route| route.to.contains(range) && route.device != Some(bridge.index));
    let best = covering.max_by_key(|route| (route.to.prefix_len(), Reverse(route.metric)));
    // A route such as `unreachable` has no device, or the loopback device. One for exactly this range must not be replaced.
    best.is_some_and(|route| route.to == *range || route.device.is_some_and(|device| device != LOOPBACK))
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
        Repair::RemoveRoute(to) => {
            let route = RouteMessageBuilder::<IpAddr>::new().destination_prefix(to.network(), to.prefix_len());
            let route = route.map_err(|_| Error::RequestFailed)?.output_interface(bridge);
            return handle.route().del(route.scope(RouteScope::NoWhere).build()).execute().await;
        }
        Repair::Route { to, source } => {
            let route = route(to, source, bridge).ok_or(Error::RequestFailed)?;
            return handle.route().add(route).replace().execute().await;
        }
    };
    handle.link().set(change.build()).execute().await
}

fn route(to: IpNet, source: IpAddr, bridge: u32) -> Option<RouteMessage> {
    let route = RouteMessageBuilder::<IpAddr>::new().destination_prefix(to.network(), to.prefix_len());
    let mut route = route.ok()?.pref_source(source).ok()?.output_interface(bridge);
    route = match source {
        IpAddr::V4(_) => route.scope(RouteScope::Link),
        IpAddr::V6(_) => route.priority(IPV6_SUBNET_METRIC),
    };
    if to.contains(&source) {
        // As the kernel makes it for the address, so that it goes with the address.
        route = route.protocol(RouteProtocol::Kernel);
    }
    Some(route.build())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridge_repair_changes_only_what_differs_and_ignores_devices_of_other_programs() {
        let plan = crate::testbed::network("/agent".as_ref(), &["10.42.3.0/24"]);
        let plan = Plan::new(&plan).expect("valid");
        let link = |index, name: &str, bridge: Option<u32>| Link {
            binding: Default::default(),
            index,
            name: name.to_owned(),
            up: true,
            carrier: true,
            mtu: 1500,
            mac: plan.mac.to_vec(),
            bridge,
            hairpin: bridge.is_some(),
        };
        let address = |device, text: &str| Address { device, address: text.parse().expect("an address") };
        let route = |to: &str| crate::kernel::netlink::Route {
            source: None,
            to: to.parse().expect("a network"),
            via: None,
            device: Some(2),
            protocol: RouteProtocol::Static,
            metric: 0,
            mtu: None,
        };
        let bridge = link(2, BRIDGE, None);
        let mut observed = Observed {
            links: vec![link(3, "veth1", Some(2)), link(4, "veth-other", None)],
            addresses: vec![address(2, "10.42.3.1/24"), address(1, "10.43.0.10/32")],
            routes: vec![route("10.42.3.0/24"), route("10.43.0.0/16")],
        };
        let recorded = BTreeSet::from(["veth1".to_owned()]);
        let found = |mtu, observed: &Observed| repairs(&plan, mtu, &bridge, observed, &recorded);
        assert_eq!(found(1500, &observed), []);
        assert_eq!(found(1400, &observed), [Repair::Mtu(1400)]);
        assert_eq!(found(9000, &observed), [], "a running pod has less");
        observed.routes.push(route("10.44.0.0/24"));
        let gone = Repair::RemoveRoute(route("10.44.0.0/24").to);
        assert_eq!(found(1500, &observed), [gone], "a ServiceCIDR was deleted");
        observed.routes.pop();
        for (to, device, yields) in [
            ("10.43.200.0/24", Some(9), false),
            ("::/0", Some(9), false),
            ("0.0.0.0/0", Some(9), true),
            ("10.0.0.0/8", None, false),
            ("10.43.0.0/16", Some(9), true),
        ] {
            observed.routes.push(crate::kernel::netlink::Route { device, ..route(to) });
            let expected = Vec::from_iter(yields.then_some(Repair::RemoveRoute(route("10.43.0.0/16").to)));
            assert_eq!(found(1500, &observed), expected, "the host also has a route to {to}");
        }
        observed.routes.truncate(2);
        observed.links[0] = link(3, "veth1", None);
        assert_eq!(found(1500, &observed), [Repair::Attach(3), Repair::Hairpin(3)]);
    }
}
