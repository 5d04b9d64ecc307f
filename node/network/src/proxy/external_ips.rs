//! Keeps a Service's `spec.externalIPs` from taking a port that the built-in load balancer has given to a Service in another namespace. It
//! does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::plan::NodeState;
use crate::services::{Key, Protocol, ServiceState};

/// The `externalIPs` and ports at which a Service is not served, because a LoadBalancer Service in another namespace uses them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Conflict {
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) ports: BTreeSet<(Protocol, u16)>,
}

impl Conflict {
    pub(super) fn message(&self) -> Option<String> {
        let (address, (_, port)) = self.addresses.first().zip(self.ports.first())?;
        Some(format!(
            "spec.externalIPs: port {port} of {address} belongs to a LoadBalancer Service of another namespace: choose another port"
        ))
    }
}

/// Returns the conflicts between a Service's `externalIPs` and the addresses of load balancers, keyed by Service. Services that are too
/// large to get proxy rules are skipped, so the size limit for proxy rules also bounds the work of this function.
pub(super) fn conflicts(state: &ServiceState, own: &NodeState) -> BTreeMap<Key, Conflict> {
    let external = state.services().filter(|s| !s.external_ips.is_empty() && !own.rejected.contains(&s.key()));
    let external: Vec<_> = external.filter(|s| s.proxied && !s.cluster_ips.is_empty()).collect();
    let wanted: BTreeSet<_> = external.iter().flat_map(|s| &s.external_ips).collect();
    let mut conflicts = BTreeMap::<Key, Conflict>::new();
    if wanted.is_empty() {
        return conflicts;
    }
    let mut owners = BTreeMap::<IpAddr, BTreeMap<_, &str>>::new();
    for balancer in state.services().filter(|s| s.granted_ports.is_some() && !own.rejected.contains(&s.key())) {
        let unlisted = own.addresses.iter().filter(|_| own.serves_at_own_addresses(balancer));
        for address in unlisted.chain(&balancer.load_balancer_ips).filter(|ip| wanted.contains(ip)) {
            let ports = balancer.granted_ports.iter().flatten();
            owners.entry(*address).or_default().extend(ports.map(|port| (*port, balancer.namespace.as_str())));
        }
    }
    for service in external {
        for (address, owners) in service.external_ips.iter().filter_map(|ip| owners.get_key_value(ip)) {
            let ports = service.ports.iter().map(|port| (port.protocol, port.port));
            for port in ports.filter(|port| owners.get(port).is_some_and(|owner| *owner != service.namespace)) {
                let conflict = conflicts.entry(service.key()).or_default();
                conflict.addresses.insert(*address);
                conflict.ports.insert(port);
            }
        }
    }
    conflicts
}
