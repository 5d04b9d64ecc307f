//! Which routes this node needs, how they differ from the kernel's, and why a node cannot be reached.
//!
//! Pure. It must not know netlink's messages.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use rtnetlink::packet_route::route::RouteProtocol;

use super::vxlan::endpoint;
use super::{NodeNetwork, Nodes};
use crate::error::NetworkError;
use crate::kernel::netlink::{Observed, Route};

/// Marks routes as ours in the kernel's table; no routing daemon has this number.
pub(super) const PROTOCOL: RouteProtocol = RouteProtocol::Other(88);

/// Where the list of nodes is from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Api,
    /// It may be older than the kernel's routes: only missing ones are added.
    Checkpoint,
}

/// The kernel's route to the address of each node that it has one to.
pub(super) type Underlay = BTreeMap<Ipv4Addr, Route>;

/// How the pods of other nodes are reached.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Via the node itself, which is on a link of this one.
    direct: Vec<Route>,
    /// The nodes behind a router, which knows nothing of pods, by the networks of their pods.
    pub(super) peers: BTreeMap<Ipv4Net, Ipv4Addr>,
    /// The least MTU of the devices that lead to those.
    pub(super) link_mtu: Option<u32>,
    /// What on this node keeps it from others.
    pub(super) problem: Option<NetworkError>,
    /// A node that no route leads to, though this node's own device has routes.
    pub(super) unreachable: Option<NetworkError>,
}

/// The other nodes.
pub(super) fn others<'a>(
    nodes: &'a Nodes,
    own_name: &'a str,
) -> impl Iterator<Item = (&'a String, &'a NodeNetwork)> {
    let own = nodes.get(own_name).map(|own| own.address);
    // Two agents on one machine share an address: the kernel would refuse the route.
    let all = nodes.iter();
    all.filter(move |(name, node)| *name != own_name && own != Some(node.address))
}

impl Plan {
    pub(super) fn new(
        nodes: &Nodes,
        own_name: &str,
        underlay: &Underlay,
        observed: &Observed,
    ) -> Plan {
        let own = nodes.get(own_name).map(|own| own.address);
        let mut addresses = observed.addresses.iter();
        let own = addresses.find(|found| Some(found.address.addr()) == own);
        let mut plan = Plan::default();
        for (name, node) in others(nodes, own_name) {
            let (to, address) = (node.pod_cidr.trunc(), node.address);
            let route = underlay.get(&address);
            // A device that is down has no routes: that with this node's address is the likely one.
            let device = route.map_or(own.map(|own| own.device), |route| route.device);
            let link = device.and_then(|index| observed.link(index));
            let no_route = || NetworkError::NoRoute {
                node: name.clone(),
                address,
            };
            let has_routes = || {
                observed
                    .routes
                    .iter()
                    .any(|r| device.is_some() && r.device == device)
            };
            match (link, route) {
                (Some(link), _) if !link.up => {
                    plan.problem = Some(NetworkError::LinkDown(link.name.clone()))
                }
                (Some(link), _) if !link.carrier => {
                    plan.problem = Some(NetworkError::NoCarrier(link.name.clone()))
                }
                (_, None) if has_routes() => plan.unreachable = Some(no_route()),
                (_, None) => plan.problem = Some(no_route()),
                _ => {}
            }
            match route {
                Some(Route { via: None, .. }) => plan.direct.push(ours(to, address, device)),
                Some(_) => {
                    plan.peers.insert(to, address);
                    plan.link_mtu = link
                        .map(|link| link.mtu)
                        .into_iter()
                        .chain(plan.link_mtu)
                        .min();
                }
                None => {}
            }
        }
        plan
    }

    /// The routes to remove, and those to add or replace. `tunnel` is the index of that device.
    pub(super) fn changes(
        &self,
        observed: &Observed,
        tunnel: Option<u32>,
        source: Source,
    ) -> (Vec<Route>, Vec<Route>) {
        let found = observed.routes.iter().filter(|r| r.protocol == PROTOCOL);
        let found: BTreeMap<Ipv4Net, Route> = found.map(|route| (route.to, *route)).collect();
        let tunnelled = self.peers.keys().filter(|_| tunnel.is_some());
        let tunnelled = tunnelled.map(|to| ours(*to, endpoint(*to), tunnel));
        let mut desired: Vec<Route> = self.direct.iter().copied().chain(tunnelled).collect();
        let needed: BTreeSet<Ipv4Net> = desired.iter().map(|route| route.to).collect();
        let is_stale = |route: &&Route| source == Source::Api && !needed.contains(&route.to);
        desired.retain(|route| match found.get(&route.to) {
            Some(found) => source == Source::Api && found != route,
            None => true,
        });
        (found.values().filter(is_stale).copied().collect(), desired)
    }
}

fn ours(to: Ipv4Net, via: Ipv4Addr, device: Option<u32>) -> Route {
    Route {
        to,
        via: Some(via),
        device,
        protocol: PROTOCOL,
        metric: 0,
    }
}
