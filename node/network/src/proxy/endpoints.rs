//! Selects the endpoints of a service port from the Service, its EndpointSlices and this node's name and zone. It does no I/O.
//!
//! Ready endpoints are used. If there are none, terminating endpoints that are still serving are used (KEP-1669). If all ready endpoints
//! have topology hints, only those hinted for this node, or for its zone, are used (KEP-3015). This module must not know about nftables or
//! iptables rules.
//!
//! Upstream: `pkg/proxy/topology.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::family::IpFamily;
use crate::services::{Endpoint, ServiceInfo, ServicePort, ServiceState, compact};

/// The endpoints of one service port in one address family.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PortEndpoints {
    /// The endpoints that receive the Service port's traffic when it may go to any node of the cluster.
    pub(super) cluster: Vec<SocketAddr>,
    /// The endpoints that receive the Service port's traffic when it must stay on this node.
    pub(super) local: Vec<SocketAddr>,
    /// The endpoints of a Service port that are ready or still serving. Existing flows to them may continue.
    pub(super) serving: Vec<SocketAddr>,
}

/// The node and zone in which the proxy runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeTopology<'a> {
    pub(super) node: &'a str,
    /// The node's zone, or empty if it has none.
    pub(super) zone: &'a str,
    pub(super) family: IpFamily,
}

type Found<'a> = (SocketAddr, &'a Endpoint);

/// Chooses the endpoints of a port. The same input gives the same order.
pub(super) fn endpoints(
    state: &ServiceState,
    service: &ServiceInfo,
    port: &ServicePort,
    here: NodeTopology<'_>,
) -> PortEndpoints {
    let all = find(state, service, port, here.family);
    let is_ending = |e: &Endpoint| e.serving && e.terminating;
    let near = near(all.iter().map(|(_, e)| *e).filter(|e| e.ready), here);
    let pick = |accept: &dyn Fn(&Endpoint) -> bool| -> Vec<SocketAddr> {
        let accepted = all.iter().filter(|(_, endpoint)| accept(endpoint));
        compact(accepted.map(|(address, _)| *address))
    };
    let usable = |accept: &dyn Fn(&Endpoint) -> bool, ready: &dyn Fn(&Endpoint) -> bool| {
        let ready = pick(&|e| accept(e) && e.ready && ready(e));
        if ready.is_empty() { pick(&|e| accept(e) && is_ending(e)) } else { ready }
    };
    PortEndpoints {
        cluster: usable(&|_| true, &|e| near.includes(e, here)),
        local: usable(&|e| e.node.as_deref() == Some(here.node), &|_| true),
        serving: pick(&|e| e.ready || e.serving),
    }
}

/// Returns the endpoints of one Service port and IP family, from all of the Service's slices. Each address appears once.
fn find<'a>(state: &'a ServiceState, service: &ServiceInfo, port: &ServicePort, family: IpFamily) -> Vec<Found<'a>> {
    let mut found: BTreeMap<SocketAddr, &Endpoint> = BTreeMap::new();
    for slice in state.slices(&service.key()).filter(|slice| !slice.headless) {
        let ports = slice.ports.iter();
        for number in ports.filter(|p| p.name == port.name && p.protocol == port.protocol).map(|p| p.port) {
            for endpoint in &slice.endpoints {
                if IpFamily::of(endpoint.address) == family {
                    let known = found.entry(SocketAddr::new(endpoint.address, number)).or_insert(endpoint);
                    // While a pod moves between slices both list it: the better news is the newer one.
                    if endpoint.ready && !known.ready {
                        *known = endpoint;
                    }
                }
            }
        }
    }
    found.into_iter().collect()
}

/// Which of a Service's endpoints may receive this node's traffic under topology-aware routing: those hinted for this node, those hinted
/// for its zone, or all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Locality {
    Node,
    Zone,
    Anywhere,
}

/// Decides from the topology hints of a Service's `ready` endpoints whether traffic stays on this node, stays in its zone, or may go
/// anywhere. Hints apply only if every ready endpoint has them and at least one is hinted for this node or zone. Otherwise some endpoints
/// would get all the traffic, or this node would have none.
fn near<'a>(ready: impl Iterator<Item = &'a Endpoint> + Clone, here: NodeTopology<'_>) -> Locality {
    let hinted = |advice: fn(&Endpoint) -> &[String], own: &str| {
        ready.clone().all(|e| !advice(e).is_empty()) && ready.clone().any(|e| advice(e).iter().any(|a| a == own))
    };
    if hinted(|e| &e.for_nodes, here.node) {
        Locality::Node
    } else if hinted(|e| &e.for_zones, here.zone) {
        Locality::Zone
    } else {
        Locality::Anywhere
    }
}

impl Locality {
    fn includes(self, endpoint: &Endpoint, here: NodeTopology<'_>) -> bool {
        match self {
            Locality::Node => endpoint.for_nodes.iter().any(|n| n == here.node),
            Locality::Zone => endpoint.for_zones.iter().any(|z| z == here.zone),
            Locality::Anywhere => true,
        }
    }
}

/// How many ready endpoints of a Service are on this node, whatever their ports.
pub(super) fn ready_here(state: &ServiceState, service: &ServiceInfo, here: NodeTopology<'_>) -> usize {
    let key = service.key();
    let all = state.slices(&key).filter(|slice| !slice.headless).flat_map(|slice| &slice.endpoints);
    let all = all.filter(|e| IpFamily::of(e.address) == here.family);
    let ready = all.filter(|e| e.ready && e.node.as_deref() == Some(here.node));
    ready.map(|e| e.address).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests;
