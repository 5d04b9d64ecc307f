//! Computes the LoadBalancer pool addresses that this node may hold, and how well it would serve each. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use health::{FIRST_PROBE, Problem};

use crate::pod_network::FORWARDING;
use crate::services::{Endpoint, ServiceInfo, ServiceState};

// The parts of a penalty. Nodes of all versions compare the sums, so the numbers must stay.
const MOST_ENDPOINTS_UNREACHABLE: u8 = 2;
const ALL_ENDPOINTS_UNREACHABLE: u8 = 4;
/// The penalty that makes a node a worse candidate for announcing an address while it reaches no master. Such a node receives no updates,
/// so the endpoints that it knows may be gone.
pub(super) const WITHOUT_MASTERS: u8 = 16;
/// The penalty for failed probes. Such a node takes no address from another, but still keeps its own through a restart, because a
/// firewall that drops the probes may pass the Service's traffic.
const PROBES_FAIL: u8 = 24;
pub(super) const NOT_FORWARDING: u8 = 32;

/// How suitable this node is for holding an address of the load balancer pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fitness {
    /// A score of the problems that this node would have in serving the load balancer address, such as unreachable endpoints. It is 0 if
    /// there are none, and a node with a lower score is preferred.
    pub(super) penalty: u8,
    /// Whether the node keeps the address if it holds it, but does not take it over from another node. That is so until its first probe
    /// has ended, and while all of the Service's endpoints on it are terminating, for the sake of their open connections.
    pub(super) only_keeps: bool,
}

/// The load balancer pool addresses that this node is eligible to announce. Each maps to one of the Services that use the address, and to a
/// rating of how well this node can serve it.
pub(super) type Candidates = BTreeMap<IpAddr, (Arc<ServiceInfo>, Fitness)>;

/// The state of this node that determines whether it is suitable to hold addresses of the load balancer pool.
pub(super) struct OwnState<'a> {
    pub(super) name: &'a str,
    pub(super) problems: &'a [Problem],
    /// Whether the known Services were received from a master, as opposed to loaded from the node's checkpoint on disk.
    pub(super) is_synced: bool,
    pub(super) silent_nodes: &'a BTreeSet<String>,
}

/// Returns the load balancer IPs that Services have been given from the address pool, regardless of which node may announce them.
pub(super) fn pool_addresses(state: &ServiceState) -> BTreeSet<IpAddr> {
    let services = state.services().filter(|service| service.pool_address);
    services.flat_map(|service| service.load_balancer_ips.iter().copied()).collect()
}

/// Returns the load balancer pool addresses that this node may hold. If several Services share an address, the node must be able to serve
/// all of them.
pub(super) fn candidates(state: &ServiceState, own: &OwnState<'_>) -> Candidates {
    let (mut all, mut barred) = (Candidates::new(), BTreeSet::new());
    for service in state.services().filter(|service| service.pool_address) {
        let key = service.key();
        for address in &service.load_balancer_ips {
            let endpoints = state.slices(&key).flat_map(|slice| &slice.endpoints);
            let endpoints = endpoints.filter(|e| e.address.is_ipv4() == address.is_ipv4());
            match own.fitness(service, endpoints.collect()) {
                Some(fitness) => {
                    let (_, worst) = all.entry(*address).or_insert((service.clone(), fitness));
                    *worst = fitness.max(*worst);
                }
                None => barred.extend([*address]),
            }
        }
    }
    all.retain(|address, _| !barred.contains(address));
    all
}

impl OwnState<'_> {
    /// Rates how suitable this node is to announce a Service's load balancer address, or returns `None` if it cannot serve the Service.
    /// With `externalTrafficPolicy: Local` the node needs an endpoint that is still serving (KEP-1669).
    fn fitness(&self, service: &ServiceInfo, mut endpoints: Vec<&Endpoint>) -> Option<Fitness> {
        let fails = |checks: &[&str]| self.problems.iter().any(|problem| checks.contains(&&*problem.check));
        let mut penalty = WITHOUT_MASTERS * u8::from(!self.is_synced || fails(&["api-server", "node"]))
            + PROBES_FAIL * u8::from(fails(&[FORWARDING]))
            + NOT_FORWARDING * u8::from(fails(&["proxy", "proxy-task", "pod-network", "routes"]));
        if service.external_local {
            endpoints.retain(|e| (e.ready || e.serving && e.terminating) && e.node.as_deref() == Some(self.name));
            let only_keeps = endpoints.iter().all(|e| !e.ready) || fails(&[FIRST_PROBE]);
            return (!endpoints.is_empty()).then_some(Fitness { penalty, only_keeps });
        }
        endpoints.retain(|e| e.ready);
        let nodes = endpoints.iter().filter_map(|e| e.node.as_ref());
        penalty += match nodes.filter(|node| self.silent_nodes.contains(*node)).count() {
            lost if 2 * lost <= endpoints.len() => 0,
            lost if lost < endpoints.len() => MOST_ENDPOINTS_UNREACHABLE,
            _ => ALL_ENDPOINTS_UNREACHABLE,
        };
        Some(Fitness { penalty, only_keeps: fails(&[FIRST_PROBE]) })
    }
}
