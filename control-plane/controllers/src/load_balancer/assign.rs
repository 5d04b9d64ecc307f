//! Which LoadBalancer Service gets which addresses. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

/// The most nodes whose addresses a Service lists.
const MAX_NODES: usize = 100;

/// Protocol and number.
pub(super) type Port = (String, i32);

/// What a Service asks for.
#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    pub namespace: String,
    pub name: String,
    /// For each of its families, whether that is IPv6.
    pub families: Vec<bool>,
    pub ports: BTreeSet<Port>,
    /// `spec.loadBalancerIP`.
    pub requested: Option<String>,
    /// With `externalTrafficPolicy: Local`, the nodes that have its ready endpoints.
    pub local_nodes: Option<BTreeSet<String>>,
    /// The addresses that it has.
    pub current: Vec<IpAddr>,
}

/// What there is to assign.
#[derive(Debug, Default)]
pub(super) struct Supply {
    pub pool: Vec<RangeInclusive<IpAddr>>,
    /// The addresses of the nodes that can serve.
    pub nodes: BTreeMap<String, Vec<IpAddr>>,
    /// Addresses of any node, and of Services that other controllers serve: never taken from the pool.
    pub in_use: BTreeSet<IpAddr>,
    /// Ports on which the nodes must stay reachable.
    pub reserved_ports: BTreeSet<Port>,
}

/// Where a Service is served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Assignment {
    Nodes(Vec<IpAddr>),
    Pool(Vec<IpAddr>),
}

/// Why a Service has no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unassigned {
    #[error("port {}/{} of the nodes is used by Service {by}: choose another port, or set --load-balancer-pool", port.1, port.0)]
    PortInUse { port: Port, by: String },
    #[error("port {}/{} is needed to reach the nodes themselves: choose another port, or set --load-balancer-pool", .0.1, .0.0)]
    PortReserved(Port),
    #[error(
        "spec.loadBalancerIP {0:?} is neither in --load-balancer-pool nor the address of a ready node, in one of spec.ipFamilies"
    )]
    UnknownAddress(String),
    #[error(
        "spec.loadBalancerIP {0} is in use: to share it, Services of one namespace must all request it, with different ports and externalTrafficPolicy Cluster"
    )]
    AddressInUse(IpAddr),
    #[error("--load-balancer-pool has no free address of the Service's IP families")]
    PoolExhausted,
    #[error("no ready node has an address of the Service's IP families")]
    NoNodes,
}

impl Unassigned {
    /// Of the condition and the Event.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::PortInUse { .. } | Self::PortReserved(_) => "PortUnavailable",
            Self::UnknownAddress(_) | Self::AddressInUse(_) => "AddressUnavailable",
            Self::PoolExhausted => "PoolExhausted",
            Self::NoNodes => "NoNodes",
        }
    }
}

/// One result for each request. Services that have addresses keep them; among the others the first come first.
pub(super) fn assign(requests: &[Request], supply: &Supply) -> Vec<Result<Assignment, Unassigned>> {
    let mut order: Vec<usize> = (0..requests.len()).collect();
    order.sort_by_key(|index| {
        let request = &requests[*index];
        let requested = request.requested.as_ref().map(|text| text.parse().ok());
        match requested {
            None if !request.current.is_empty() => 0,
            Some(Some(address)) if request.current.contains(&address) => 0,
            Some(_) => 1,
            None => 2,
        }
    });
    let mut taken = Taken {
        supply,
        held: requests.iter().flat_map(|r| r.current.clone()).collect(),
        pool: BTreeMap::new(),
        node_ports: BTreeMap::new(),
    };
    let results: BTreeMap<_, _> = order
        .into_iter()
        .map(|index| (index, taken.assign(&requests[index])))
        .collect();
    results.into_values().collect()
}

/// What the requests before have got.
struct Taken<'a> {
    supply: &'a Supply,
    /// Addresses in some Service's status: free only once that has changed.
    held: BTreeSet<IpAddr>,
    pool: BTreeMap<IpAddr, Vec<&'a Request>>,
    /// Who has a port, on one node's address or on all.
    node_ports: BTreeMap<&'a Port, Vec<(&'a Request, Option<IpAddr>)>>,
}

impl<'a> Taken<'a> {
    fn assign(&mut self, request: &'a Request) -> Result<Assignment, Unassigned> {
        let Some(text) = &request.requested else {
            return match self.supply.pool.is_empty() {
                true => self.on_nodes(request, None),
                false => self.in_pool(request, None),
            };
        };
        let address = text.parse::<IpAddr>().ok();
        let mut of_nodes = self.supply.nodes.values().flatten();
        match address.filter(|address| request.families.contains(&address.is_ipv6())) {
            Some(address) if of_nodes.any(|a| *a == address) => {
                self.on_nodes(request, Some(address))
            }
            Some(address) if self.is_in_pool(address) => self.in_pool(request, Some(address)),
            _ => Err(Unassigned::UnknownAddress(text.clone())),
        }
    }

    fn on_nodes(
        &mut self,
        request: &'a Request,
        only: Option<IpAddr>,
    ) -> Result<Assignment, Unassigned> {
        for port in &request.ports {
            if self.supply.reserved_ports.contains(port) {
                return Err(Unassigned::PortReserved(port.clone()));
            }
            let mut users = self.node_ports.get(port).into_iter().flatten();
            let clash = users.find(|(other, at)| {
                other.families.iter().any(|f| request.families.contains(f))
                    && (at.is_none() || only.is_none() || *at == only)
            });
            if let Some((other, _)) = clash {
                let (port, by) = (port.clone(), format!("{}/{}", other.namespace, other.name));
                return Err(Unassigned::PortInUse { port, by });
            }
        }
        let addresses = only.map_or_else(|| self.node_addresses(request), |address| vec![address]);
        if addresses.is_empty() {
            return Err(Unassigned::NoNodes);
        }
        for port in &request.ports {
            self.node_ports
                .entry(port)
                .or_default()
                .push((request, only));
        }
        Ok(Assignment::Nodes(addresses))
    }

    /// With a local policy those of nodes with endpoints, unless there is none.
    fn node_addresses(&self, request: &Request) -> Vec<IpAddr> {
        let nodes = &self.supply.nodes;
        let local = request.local_nodes.as_ref();
        let local = local.filter(|local| local.iter().any(|name| nodes.contains_key(name)));
        let chosen = nodes
            .iter()
            .filter(|(name, _)| local.is_none_or(|local| local.contains(*name)));
        let all: Vec<IpAddr> = chosen
            .take(MAX_NODES)
            .flat_map(|(_, addresses)| addresses.clone())
            .collect();
        let of_family = |ipv6: &bool| {
            let of_family = all.iter().filter(|address| address.is_ipv6() == *ipv6);
            of_family.copied().collect::<BTreeSet<_>>()
        };
        request.families.iter().flat_map(of_family).collect()
    }

    fn in_pool(
        &mut self,
        request: &'a Request,
        requested: Option<IpAddr>,
    ) -> Result<Assignment, Unassigned> {
        if let Some(address) = requested.filter(|address| !self.may_have(request, *address)) {
            return Err(Unassigned::AddressInUse(address));
        }
        let of_family = |ipv6: &bool| {
            let kept = request.current.iter().copied();
            let kept = kept.filter(|a| self.is_in_pool(*a) && self.is_free(*a));
            let mut known = requested.into_iter().chain(kept);
            known
                .find(|address| address.is_ipv6() == *ipv6)
                .or_else(|| self.first_free(*ipv6))
        };
        let addresses: Vec<IpAddr> = request.families.iter().filter_map(of_family).collect();
        if addresses.is_empty() {
            return Err(Unassigned::PoolExhausted);
        }
        for address in &addresses {
            self.pool.entry(*address).or_default().push(request);
        }
        Ok(Assignment::Pool(addresses))
    }

    /// One node announces an address, so Services that share it cannot each ask for a node with their endpoints.
    fn may_have(&self, request: &Request, address: IpAddr) -> bool {
        let shares = |other: &&Request| {
            other.namespace == request.namespace
                && other.requested == request.requested
                && other.ports.is_disjoint(&request.ports)
                && other.local_nodes.is_none()
                && request.local_nodes.is_none()
        };
        !self.supply.in_use.contains(&address)
            && self.pool.get(&address).into_iter().flatten().all(shares)
    }

    fn is_in_pool(&self, address: IpAddr) -> bool {
        self.supply
            .pool
            .iter()
            .any(|range| range.contains(&address))
    }

    fn is_free(&self, address: IpAddr) -> bool {
        !self.pool.contains_key(&address) && !self.supply.in_use.contains(&address)
    }

    fn first_free(&self, ipv6: bool) -> Option<IpAddr> {
        let ranges = self
            .supply
            .pool
            .iter()
            .filter(|range| range.start().is_ipv6() == ipv6);
        let mut all = ranges.flat_map(|range| {
            std::iter::successors(Some(*range.start()), |address| next(*address))
                .take_while(|address| address <= range.end())
        });
        all.find(|address| self.is_free(*address) && !self.held.contains(address))
    }
}

fn next(address: IpAddr) -> Option<IpAddr> {
    Some(match address {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits().checked_add(1)?).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits().checked_add(1)?).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    /// `PORT [want=IP] [has=IP] [local=NODE] [ns=NAME] [dual]`.
    fn request(text: &str) -> Request {
        let mut request = Request {
            families: vec![false],
            name: "s".into(),
            ..Request::default()
        };
        for word in text.split(' ') {
            match word.split_once('=') {
                Some(("want", address)) => request.requested = Some(address.into()),
                Some(("has", address)) => request.current.push(ip(address)),
                Some(("local", node)) => request.local_nodes = Some([node.into()].into()),
                Some((_, namespace)) => request.namespace = namespace.into(),
                None if word == "dual" => request.families.push(true),
                None => drop(
                    request
                        .ports
                        .insert(("TCP".into(), word.parse().expect("a port"))),
                ),
            }
        }
        request
    }

    fn check(pool: bool, rows: &[(&str, &str)]) {
        let ranges = [
            ip("10.0.1.1")..=ip("10.0.1.3"),
            ip("fd01::1")..=ip("fd01::ffff:ffff"),
        ];
        let supply = Supply {
            pool: ranges.into_iter().filter(|_| pool).collect(),
            nodes: [
                ("a".into(), vec![ip("10.0.0.1"), ip("fd00::1")]),
                ("b".into(), vec![ip("10.0.0.2")]),
            ]
            .into(),
            in_use: [ip("10.0.1.2")].into(),
            reserved_ports: [("TCP".into(), 22)].into(),
        };
        let requests: Vec<_> = rows.iter().map(|(text, _)| request(text)).collect();
        for ((text, expect), result) in rows.iter().zip(assign(&requests, &supply)) {
            let found = match result {
                Ok(Assignment::Nodes(all) | Assignment::Pool(all)) => all
                    .iter()
                    .map(IpAddr::to_string)
                    .collect::<Vec<_>>()
                    .join(" "),
                Err(error) => error.reason().to_owned(),
            };
            assert_eq!(found, *expect, "{text}");
        }
    }

    #[test]
    fn without_a_pool_each_port_of_the_nodes_has_one_service() {
        check(
            false,
            &[
                ("80", "PortUnavailable"),
                ("80 has=10.0.0.1", "10.0.0.1 10.0.0.2"),
                ("81 dual", "10.0.0.1 10.0.0.2 fd00::1"),
                ("82 local=b", "10.0.0.2"),
                ("83 local=gone", "10.0.0.1 10.0.0.2"),
                ("84 want=10.0.0.1", "10.0.0.1"),
                ("84 want=10.0.0.2", "10.0.0.2"),
                ("84", "PortUnavailable"),
                ("22", "PortUnavailable"),
                ("85 want=10.9.9.9", "AddressUnavailable"),
                ("86 want=nonsense", "AddressUnavailable"),
            ],
        );
    }

    #[test]
    fn a_pool_address_stays_with_its_service() {
        check(
            true,
            &[
                ("80 dual", "10.0.1.3 fd01::1"),
                ("80 has=10.0.1.1", "10.0.1.1"),
                ("81 want=10.0.1.1", "AddressUnavailable"),
                ("81 want=10.0.1.2", "AddressUnavailable"),
                ("80", "PoolExhausted"),
                ("80 want=10.0.0.1", "10.0.0.1"),
            ],
        );
        check(
            true,
            &[
                ("80 has=10.0.0.1", "10.0.1.3"),
                ("22 has=10.0.1.1", "10.0.1.1"),
            ],
        );
    }

    #[test]
    fn an_address_is_shared_only_by_consent() {
        check(
            true,
            &[
                ("80 want=10.0.1.1", "10.0.1.1"),
                ("81 want=10.0.1.1", "10.0.1.1"),
                ("81 want=10.0.1.1", "AddressUnavailable"),
                ("82 want=10.0.1.1 ns=other", "AddressUnavailable"),
                ("83 want=10.0.1.1 local=a", "AddressUnavailable"),
            ],
        );
    }
}
