//! Plans the routes to other nodes: the candidate paths to each node, the routes that the chosen paths need, and why a node is unreachable.
//!
//! This module does no I/O, and must not depend on netlink's messages.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use rtnetlink::packet_route::route::RouteProtocol;
use serde::{Deserialize, Serialize};

use super::nodes::NodeNetwork;
use super::{Nodes, RoutesConfig, vxlan, wireguard};
use crate::config::{Backend, Config};
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::netlink::{Link, Observed, Route};

/// The routing protocol number that marks a route in the kernel's table as Xebec's. No routing daemon uses this number.
pub(super) const PROTOCOL: RouteProtocol = RouteProtocol::Other(88);
/// The metric that identifies Xebec's routes of the type `unreachable`. They reject pod traffic that has no other route.
pub(super) const UNREACHABLE_METRIC: u32 = 8888;
/// The minimum MTU of IPv6. A device with a smaller MTU loses its IPv6 routes.
pub(super) const MIN_IPV6_MTU: u32 = 1280;

/// The source of the list of nodes: the API, or the node's checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Api,
    /// The list of nodes comes from the checkpoint on disk. It may be older than the kernel's routes, so only missing routes are added.
    Checkpoint,
}

/// The kernel's route to each address of another node, for the addresses that have a route.
pub(super) type Underlay = BTreeMap<IpAddr, Route>;

/// A network path to the pods of another node, such as a direct route or a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Path {
    /// A direct route via the other node, which shares a link with this node.
    Direct,
    /// A VXLAN tunnel to this address of the other node.
    Vxlan(IpAddr),
    WireGuard,
}

impl Path {
    /// Returns the encapsulation overhead of this path, in bytes per packet.
    pub(super) fn overhead(self) -> u32 {
        match self {
            Path::Direct => 0,
            Path::Vxlan(address) => vxlan::overhead(IpFamily::of(address)),
            Path::WireGuard => wireguard::OVERHEAD,
        }
    }

    pub(super) fn device(self) -> Option<&'static str> {
        match self {
            Path::Direct => None,
            Path::Vxlan(address) => Some(vxlan::device(IpFamily::of(address))),
            Path::WireGuard => Some(wireguard::DEVICE),
        }
    }
}

/// A candidate path to another node, with the largest pod packet that is known or expected to fit through it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) path: Path,
    pub(super) mtu: u32,
}

/// Whether another node answers this node's connectivity probes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Unknown,
    Working,
    /// The other node answers no probes on any network path, but not yet for long enough to count as unreachable. It may only be
    /// restarting.
    Silent,
    Broken,
}

/// Whether another node would take this node's VXLAN packets if `vxlan-filter` were on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Trial {
    #[default]
    Pending,
    Passed,
    Dropped,
}

/// The results of probing another node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Finding {
    /// The last network path to the other node that was found to work.
    pub(super) path: Option<Path>,
    /// The MTU of the network path to the other node, if it is smaller than the MTU of the local link.
    pub(super) mtu: Option<u32>,
    #[serde(skip)]
    pub(super) state: State,
    /// Whether the path passes small probes, but none of any common MTU.
    #[serde(skip)]
    pub(super) drops_large_packets: bool,
    #[serde(skip)]
    pub(super) trial: Trial,
}

pub(super) type Findings = BTreeMap<String, Finding>;

/// Another node of the cluster, with the paths over which its pods may be reached.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) name: String,
    /// The peer's pod CIDRs in the IP families that this node has too.
    pub(super) pod_cidrs: Vec<IpNet>,
    /// The MAC address of the peer's VXLAN devices.
    pub(super) mac: [u8; 6],
    /// The peer's addresses that this node reaches directly on one of its links, each with the index of that link's network device.
    pub(super) next_hops: Vec<(IpAddr, Option<u32>)>,
    /// The network paths over which the other node's pods may be reached, such as a direct route or a tunnel, best first.
    pub(super) candidates: Vec<Candidate>,
    /// The other node's addresses to which this node has a route. The one that is most likely to work comes first.
    pub(super) endpoints: Vec<IpAddr>,
    /// The other node's ExternalIPs that are not its internal addresses too.
    pub(super) external_ips: Vec<IpAddr>,
    pub(super) public_key: Option<String>,
    pub(super) is_probed: bool,
    pub(super) is_ready: bool,
}

impl Peer {
    pub(super) fn next_hop(&self, pods: IpNet) -> Option<(IpAddr, Option<u32>)> {
        let mut all = self.next_hops.iter().copied();
        all.find(|(ip, _)| ip.is_ipv4() == pods.addr().is_ipv4())
    }

    /// Returns the path to this peer that last worked, or else the best candidate.
    pub(super) fn chosen(&self, findings: &Findings) -> Option<Candidate> {
        let found = findings.get(&self.name).and_then(|finding| finding.path);
        let mut all = self.candidates.iter().copied();
        all.find(|c| Some(c.path) == found).or(self.candidates.first().copied())
    }
}

/// The routing plan for reaching the pods of other nodes: the candidate paths to each node, and any problems that were found.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) peers: Vec<Peer>,
    /// The addresses from which this node must send VXLAN packets to pass `vxlan-filter`, where the kernel would choose others.
    pub(super) sources: Vec<IpAddr>,
    /// A problem on this node that keeps it from reaching others, and that another machine cannot have caused. It makes the node NotReady.
    pub(super) problem: Option<NetworkError>,
    /// The reason why one of the other nodes cannot be reached, if there is such a node. For example, when a peer loses power, the link to
    /// it can lose its carrier, and with that its addresses and routes.
    pub(super) unreachable: Option<NetworkError>,
}

/// Returns the MTU for new pods. It is the MTU of the link to the other nodes, minus the tunnel overhead if all traffic between nodes is
/// tunneled. If only some paths have a smaller MTU, the node tells the pod when a packet is too large for them, as any router would.
pub(crate) fn pod_mtu(config: &Config, observed: &Observed) -> Option<u32> {
    let named = config.interface.as_ref().and_then(|name| observed.named(name));
    // An address on the loopback device says nothing about the way out.
    let own = link_with(&config.node_ips, observed).filter(|link| link.name != "lo");
    let link = named.or(own).or(observed.uplink())?;
    let overhead = match config.backend {
        Backend::Vxlan if config.node_ips.iter().any(IpAddr::is_ipv4) => vxlan::overhead(IpFamily::V4),
        Backend::Vxlan => vxlan::overhead(IpFamily::V6),
        Backend::WireGuard => wireguard::OVERHEAD,
        Backend::Auto | Backend::Routes | Backend::None => 0,
    };
    Some(usable_mtu(link.mtu.saturating_sub(overhead), &config.cluster_cidrs))
}

/// Returns the MTU to use for a network path whose own MTU is `mtu`. If pods have IPv6, the result is at least the minimum MTU of IPv6. If
/// the path's MTU is lower than that, the tunnel's packets are fragmented.
pub(super) fn usable_mtu(mtu: u32, pod_cidrs: &[IpNet]) -> u32 {
    match IpFamily::V6.cidr(pod_cidrs) {
        Some(_) => mtu.max(MIN_IPV6_MTU),
        None => mtu,
    }
}

fn link_with<'a>(addresses: &[IpAddr], observed: &'a Observed) -> Option<&'a Link> {
    let mut all = observed.addresses.iter();
    observed.link(all.find(|found| addresses.contains(&found.address.addr()))?.device)
}

/// Returns the other nodes, each with its addresses. An address that this node has too is left out: two nodes behind NAT may have the same
/// InternalIP, so they cannot reach each other at that address.
pub(super) fn others<'a>(
    nodes: &'a Nodes,
    config: &'a RoutesConfig,
) -> impl Iterator<Item = (&'a String, &'a NodeNetwork, Vec<IpAddr>)> {
    let all_of = |node: &NodeNetwork| [node.addresses(), node.external_ips.clone()].concat();
    let own = nodes.get(&config.node_name).map(all_of).unwrap_or_default();
    nodes.iter().filter_map(move |(name, node)| {
        let mut addresses = Vec::new();
        for address in if config.vxlan_interface().is_some() { node.addresses() } else { all_of(node) } {
            if !own.contains(&address) && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        // That leaves none of a second agent on this machine. WireGuard needs none: the other node speaks first.
        let counts = match config.backend {
            Backend::None => false,
            Backend::WireGuard => true,
            _ => !addresses.is_empty(),
        };
        (counts && *name != config.node_name).then_some((name, node, addresses))
    })
}

/// Returns those of this node's addresses that must replace a source which no Node names, as a secondary `--node-ip` must. Otherwise the
/// kernel chooses, since a node may reach some peers from its InternalIP and others from its ExternalIP.
fn sources(own: &NodeNetwork, underlay: &Underlay, observed: &Observed) -> Vec<IpAddr> {
    let published = own.published();
    let is_needed = |address: &IpAddr| {
        let Some(link) = link_with(&[*address], observed) else {
            return false;
        };
        underlay.values().any(|route| {
            // NAT may turn the address of another interface into the ExternalIP.
            let counts = route.device == Some(link.index) || own.external_ips.is_empty();
            counts && route.source.is_some_and(|ip| ip.is_ipv4() == address.is_ipv4() && !published.contains(&ip))
        })
    };
    own.addresses().into_iter().filter(is_needed).collect()
}

impl Plan {
    pub(super) fn new(config: &RoutesConfig, nodes: &Nodes, underlay: &Underlay, observed: &Observed) -> Plan {
        let own = nodes.get(&config.node_name);
        let own_cidrs = own.map_or(config.cluster_cidrs.clone(), NodeNetwork::pod_cidrs);
        let own_link = own.and_then(|own| link_with(&own.addresses(), observed));
        let sources = own.map(|own| sources(own, underlay, observed)).unwrap_or_default();
        let mut plan = Plan { sources, ..Plan::default() };
        for (name, node, addresses) in others(nodes, config) {
            let routed = addresses.iter().filter_map(|ip| Some((*ip, *underlay.get(ip)?)));
            let routed: Vec<_> = routed.collect();
            if let Some(address) = addresses.first() {
                plan.diagnose((name, *address), routed.first().map(|(_, route)| route), own_link, observed);
            }
            let mut peer = peer(config, node, &own_cidrs, &routed, observed);
            peer.name.clone_from(name);
            let node = name.clone();
            if config.backend == Backend::WireGuard && peer.public_key.is_none() {
                plan.unreachable = Some(NetworkError::NoPublicKey(node));
            } else if peer.candidates.is_empty() && !routed.is_empty() {
                plan.unreachable = Some(NetworkError::NotOnLink(node));
            }
            plan.peers.push(peer);
        }
        plan
    }

    fn diagnose(
        &mut self,
        (name, address): (&str, IpAddr),
        route: Option<&Route>,
        own: Option<&Link>,
        observed: &Observed,
    ) {
        // A device that is down has no routes: that with this node's address is the likely one.
        let link = route.map_or(own, |route| observed.link(route.device?));
        match (link, route) {
            (Some(link), _) if !link.up => self.problem = Some(NetworkError::LinkDown(link.name.clone())),
            (Some(link), _) if !link.carrier => self.unreachable = Some(NetworkError::NoCarrier(link.name.clone())),
            (_, None) => {
                let node = name.to_owned();
                self.unreachable = Some(NetworkError::NoRoute { node, address });
            }
            _ => {}
        }
    }

    /// Returns the names and MTUs of the tunnel devices that this node needs. A device is needed if it carries traffic to another node, or
    /// if it might reach a node that currently answers no probes.
    pub(super) fn devices(&self, findings: &Findings) -> BTreeMap<&'static str, u32> {
        let mut devices = BTreeMap::new();
        for peer in &self.peers {
            let (chosen, state) = (peer.chosen(findings), findings.get(&peer.name).map(|f| f.state));
            let is_silent = matches!(state, Some(State::Silent | State::Broken));
            for candidate in peer.candidates.iter().filter(|c| is_silent || Some(**c) == chosen) {
                if let Some(device) = candidate.path.device() {
                    let mtu = devices.entry(device).or_insert(candidate.mtu);
                    *mtu = candidate.mtu.min(*mtu);
                }
            }
        }
        devices
    }

    /// Returns the routes to remove, and the routes to add or replace, so that the `observed` kernel routes match this plan.
    pub(super) fn changes(&self, findings: &Findings, observed: &Observed, source: Source) -> (Vec<Route>, Vec<Route>) {
        let found = observed.routes.iter().filter(|r| r.protocol == PROTOCOL && r.metric != UNREACHABLE_METRIC);
        let found: BTreeMap<IpNet, Route> = found.map(|route| (route.to, *route)).collect();
        let routes = |peer| routes(peer, findings, observed).unwrap_or_default();
        let mut desired: Vec<Route> = self.peers.iter().flat_map(routes).collect();
        let needed: BTreeSet<IpNet> = desired.iter().map(|route| route.to).collect();
        let is_stale = |route: &&Route| source == Source::Api && !needed.contains(&route.to);
        // What probes have shown is newer than the kernel's routes, whichever the source.
        let works = |peer: &&Peer| findings.get(&peer.name).is_some_and(|f| f.state == State::Working);
        let proven: BTreeSet<_> = self.peers.iter().filter(works).flat_map(|peer| &peer.pod_cidrs).collect();
        desired.retain(|route| match found.get(&route.to) {
            Some(found) => found != route && (source == Source::Api || proven.contains(&route.to)),
            None => true,
        });
        (found.values().filter(is_stale).copied().collect(), desired)
    }
}

/// Returns the routes to remove and the routes to add so that pod traffic never leaves WireGuard or `--network-interface` for another
/// device. Whatever else fails, it must not follow the default route, nor with WireGuard a route of a former backend.
pub(super) fn clear_text_changes(config: &RoutesConfig, observed: &Observed) -> (Vec<Route>, Vec<Route>) {
    let encrypts = config.backend == Backend::WireGuard;
    let is_confined = encrypts || config.interface.is_some() && config.backend != Backend::None;
    let tunnel = observed.named(wireguard::DEVICE).map(|link| link.index);
    let ours = || observed.routes.iter().copied().filter(|route| route.protocol == PROTOCOL);
    let stale = ours().filter(|route| match route.metric {
        UNREACHABLE_METRIC => !is_confined,
        _ => encrypts && route.device != tunnel,
    });
    let cidrs = config.cluster_cidrs.iter().map(IpNet::trunc);
    let cidrs = cidrs.filter(|to| encrypts || is_confined && observed.check_keeps_uplink(*to).is_ok());
    let missing = cidrs.filter(|to| !ours().any(|route| (route.to, route.metric) == (*to, UNREACHABLE_METRIC)));
    let metric = UNREACHABLE_METRIC;
    let route = |to| Route { to, via: None, device: None, protocol: PROTOCOL, metric, mtu: None, source: None };
    (stale.collect(), missing.map(route).collect())
}

/// Builds the `Peer` that describes how to reach the pods of another node. `routed` lists that node's addresses, each with the kernel's
/// route to it, and begins with the InternalIPs.
fn peer(
    config: &RoutesConfig,
    node: &NodeNetwork,
    own_cidrs: &[IpNet],
    routed: &[(IpAddr, Route)],
    observed: &Observed,
) -> Peer {
    let backend = config.backend;
    let mut pod_cidrs = node.pod_cidrs();
    let internal = node.addresses();
    let mac = vxlan::mac(&pod_cidrs);
    pod_cidrs.retain(|cidr| IpFamily::of(cidr.addr()).cidr(own_cidrs).is_some());
    let is_near = |(ip, route): &&(IpAddr, Route)| route.via.is_none() && internal.contains(ip);
    let mut endpoints: Vec<_> = routed.iter().collect();
    endpoints.sort_by_key(|found| (!is_near(found), internal.contains(&found.0)));
    let mut peer = Peer {
        name: String::new(),
        pod_cidrs,
        mac,
        next_hops: routed.iter().filter(is_near).map(|(ip, route)| (*ip, route.device)).collect(),
        candidates: Vec::new(),
        endpoints: endpoints.iter().map(|(ip, _)| *ip).collect(),
        external_ips: node.external_ips.iter().copied().filter(|ip| !internal.contains(ip)).collect(),
        public_key: node.annotations.public_key.clone(),
        is_probed: node.annotations.answers_probes,
        is_ready: node.is_ready,
    };
    let candidate = |path: Path, route: Option<&Route>| {
        let link = match (path, config.vxlan_interface()) {
            (Path::Vxlan(_), Some(name)) => observed.named(name),
            _ => route.and_then(|route| observed.link(route.device?)),
        };
        let mtu = link.map_or(1500, |link| link.mtu).saturating_sub(path.overhead());
        Candidate { path, mtu: usable_mtu(mtu, own_cidrs) }
    };
    let near = peer.pod_cidrs.iter().filter(|cidr| peer.next_hop(**cidr).is_some()).count();
    // A node that has not published its backend may have no tunnel.
    let is_backend_unknown = node.annotations.backend.is_none();
    let is_direct = near > 0
        && (is_backend_unknown
            || backend == Backend::Routes
            || (backend == Backend::Auto && near == peer.pod_cidrs.len()));
    let direct = routed.iter().find(is_near).filter(|_| is_direct);
    let direct = direct.map(|(_, route)| candidate(Path::Direct, Some(route)));
    let tunnels = routed.iter().map(|(ip, route)| candidate(Path::Vxlan(*ip), Some(route)));
    peer.candidates = match backend {
        // Also without a key or a route: nothing leaves in clear text.
        Backend::WireGuard => vec![candidate(Path::WireGuard, endpoints.first().map(|(_, route)| route))],
        Backend::Routes | Backend::None => direct.into_iter().collect(),
        Backend::Auto | Backend::Vxlan => direct.into_iter().chain(tunnels).collect(),
    };
    peer.is_probed &= !peer.candidates.is_empty() && !peer.pod_cidrs.is_empty();
    peer
}

fn routes(peer: &Peer, findings: &Findings, observed: &Observed) -> Option<Vec<Route>> {
    let chosen = peer.chosen(findings)?;
    let tunnel = match chosen.path.device() {
        Some(name) => Some(observed.named(name).filter(|link| link.up)?),
        None => None,
    };
    let found = findings.get(&peer.name).filter(|f| f.path == Some(chosen.path));
    let limit = tunnel.map_or(chosen.mtu, |link| link.mtu);
    let routes = peer.pod_cidrs.iter().filter_map(|to| {
        let device = tunnel.map(|link| link.index);
        let (via, device) = match chosen.path {
            Path::Direct => peer.next_hop(*to).map(|(ip, device)| (Some(ip), device))?,
            Path::Vxlan(_) => (Some(vxlan::gateway(*to, peer.mac)), device),
            Path::WireGuard => (None, device),
        };
        let mtu = found.and_then(|f| f.mtu).map(|mtu| usable_mtu(mtu, &[*to]));
        Some(Route {
            to: *to,
            via,
            device,
            protocol: PROTOCOL,
            // The kernel's defaults.
            metric: if to.addr().is_ipv4() { 0 } else { 1024 },
            mtu: mtu.filter(|mtu| *mtu < limit),
            source: None,
        })
    });
    Some(routes.collect())
}
