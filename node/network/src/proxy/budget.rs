//! Limits the number of proxy rules that one namespace's Services may cause. It does no I/O.
//!
//! A Service needs an entry for each of its ports at each address, source range and endpoint, so a small object can require millions of
//! entries. The large Services of a namespace therefore share a budget. The cost of small Services is bounded by their number, which a
//! ResourceQuota can limit.

use std::collections::{BTreeMap, BTreeSet};

use super::ProxyMode;
use crate::kernel::ruleset::{RULE_COST, SET_COST};
use crate::services::{Key, ServiceInfo, ServiceState};

/// The limit on the size of the proxy rules that the large Services of one namespace may need together. It is measured in the same unit as
/// [`RULE_COST`].
pub(super) const MAX_COST: usize = 150_000;
/// The cost, in proxy rule entries, above which a Service counts as large. The large Services of a namespace share a budget.
const SMALL_COST: usize = 500;
/// How many comparisons of port names count as one rule entry in the cost of a Service's proxy rules. The comparisons match the Service's
/// ports with those of its EndpointSlices.
const COMPARISONS: usize = 1000;

/// The rule cost of each Service that is large enough to count against its namespace's budget for proxy rules.
#[derive(Default)]
pub(super) struct Budget(BTreeMap<Key, usize>);

impl Budget {
    /// Updates the costs of the `changed` Services, or of all if `None`. Returns the Services that get no rules: in each namespace the
    /// largest ones, until the rest fit the budget.
    pub(super) fn rejected(
        &mut self,
        state: &ServiceState,
        changed: Option<&BTreeSet<Key>>,
        mode: ProxyMode,
    ) -> BTreeSet<Key> {
        self.0.retain(|key, _| changed.is_some_and(|changed| !changed.contains(key)));
        let services = state.some_services(changed).into_iter().filter(|s| s.proxied && !s.cluster_ips.is_empty());
        let costs = services.map(|service| (service.key(), cost(service, state, mode)));
        self.0.extend(costs.filter(|(_, cost)| *cost > SMALL_COST));
        let mut large: Vec<_> = self.0.iter().collect();
        large.sort_by_key(|(_, cost)| **cost);
        let mut sums = BTreeMap::<&str, usize>::new();
        large.retain(|((namespace, _), cost)| {
            let sum = sums.entry(namespace).or_default();
            *sum += **cost;
            *sum > MAX_COST
        });
        large.into_iter().map(|(key, _)| key.clone()).collect()
    }
}

fn cost(service: &ServiceInfo, state: &ServiceState, mode: ProxyMode) -> usize {
    let (of_address, of_endpoint) = match (mode, service.affinity) {
        (ProxyMode::Nftables, None) => (1, 1),
        (ProxyMode::Nftables, Some(_)) => (1, SET_COST),
        (ProxyMode::Iptables, _) => (2, RULE_COST),
    };
    let addresses = service.cluster_ips.len() + service.external_ips.len() + service.load_balancer_ips.len();
    // With source ranges, the load balancer's own addresses may become further ones.
    let ranges = match service.source_ranges.len() {
        0 => 0,
        count => count + service.load_balancer_ips.len(),
    };
    let (ports, mut targets, mut slice_ports) = (service.ports.len(), 0, 0);
    for slice in state.slices(&service.key()) {
        targets += slice.ports.len().min(ports) * slice.endpoints.len();
        slice_ports += 1 + slice.ports.len();
    }
    ports * (addresses * of_address + (2 + ranges) * RULE_COST + slice_ports / COMPARISONS) + targets * of_endpoint
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::services::SliceInfo;

    /// Adds a Service with the given numbers of ports, external addresses, source ranges and endpoints.
    fn put(state: &mut ServiceState, namespace: &str, name: &str, [ports, external, ranges, endpoints]: [u32; 4]) {
        let many = |count, one: fn(u32, std::net::Ipv4Addr) -> Value| -> Value {
            (1..=count).map(|n| one(n, (0x0a00_0000 + n).into())).collect()
        };
        let ports = many(ports, |n, _| json!({"name": format!("p{n}"), "port": n}));
        let metadata = json!({"namespace": namespace, "name": name, "labels": {"kubernetes.io/service-name": name}});
        let spec = json!({"clusterIP": "10.43.0.5", "ports": ports, "externalIPs": many(external, |_, ip| json!(ip)),
            "loadBalancerSourceRanges": many(ranges, |_, ip| json!(format!("{ip}/32")))});
        let slice = json!({"metadata": metadata, "ports": ports, "endpoints": many(endpoints, |_, ip| json!({"addresses": [ip]}))});
        state.apply_service(
            ServiceInfo::from_api(&from_value(json!({"metadata": metadata, "spec": spec})).unwrap()).unwrap(),
        );
        state.apply_slice(SliceInfo::from_api(&from_value(slice).unwrap()).unwrap());
    }

    #[test]
    fn large_services_use_up_only_their_own_namespaces_limit_on_service_proxy_rules() {
        for shape in [[300, 300, 0, 1], [100, 0, 100, 1], [100, 0, 0, 1000]] {
            let (mut state, mut budget) = (ServiceState::default(), Budget::default());
            let key = |name: &str| BTreeSet::from([("a".to_owned(), name.to_owned())]);
            put(&mut state, "a", "usual", [5, 0, 0, 5000]);
            for (namespace, name) in [("a", "first"), ("a", "second"), ("b", "other")] {
                put(&mut state, namespace, name, shape);
            }
            assert_eq!(budget.rejected(&state, None, ProxyMode::Nftables), key("second"), "{shape:?}");
            put(&mut state, "a", "first", [1; 4]);
            assert!(budget.rejected(&state, Some(&key("first")), ProxyMode::Nftables).is_empty());
        }
    }
}
