//! Decides which addresses each LoadBalancer Service gets. It does no I/O.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use corev1_helpers::{Labels, k3s_load_balancer};

/// The maximum number of nodes whose addresses are listed in a LoadBalancer Service's status.
const MAX_NODES: usize = 100;

/// A port's protocol and number.
pub(super) type Port = (String, i32);

/// The ports and addresses that a LoadBalancer Service requests.
#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    pub namespace: String,
    pub name: String,
    /// For each IP family of the Service, whether it is IPv6.
    pub families: Vec<bool>,
    pub ports: BTreeSet<Port>,
    /// The requested ports on which the load balancer already serves the Service.
    pub granted: BTreeSet<Port>,
    /// The requested ports that the Service has not been granted yet and that are in use on the nodes. Each maps to a description of the
    /// pod or NodePort that uses it.
    pub occupied: BTreeMap<Port, String>,
    /// The addresses that the Service asks for: its `spec.loadBalancerIP`, or one address for each IP family from MetalLB's annotation.
    pub requested: Vec<String>,
    pub selector: BTreeMap<String, String>,
    /// The labels that a node needs to serve the Service at its own addresses.
    pub node_selector: Labels,
    /// The nodes that have ready endpoints of the Service. It is set only if the Service has `externalTrafficPolicy: Local`.
    pub local_nodes: Option<BTreeSet<String>>,
    /// The addresses that the Service currently has.
    pub current: Vec<IpAddr>,
    /// Whether no node has ever announced the current addresses, so that no client has used them.
    pub is_tentative: bool,
}

/// The addresses of a node that is not excluded from load balancers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct NodeAddresses {
    pub is_ready: bool,
    pub external: Vec<IpAddr>,
    pub internal: Vec<IpAddr>,
    /// Whether the node's service proxy accepts load balancer traffic on the node's InternalIP even if the Service's status does not list
    /// that address. If it does, the status needs to list only the ExternalIP, even when NAT rewrites the destination to the InternalIP.
    pub serves_unlisted: bool,
    /// The labels that a request's `node_selector` can name.
    pub labels: Labels,
}

impl NodeAddresses {
    pub fn has(&self, address: &IpAddr) -> bool {
        self.external.contains(address) || self.internal.contains(address)
    }
}

/// The IP addresses that can be assigned to LoadBalancer Services, and the addresses and ports that must not be assigned.
#[derive(Debug, Default)]
pub(super) struct Supply {
    pub pool: Vec<RangeInclusive<IpAddr>>,
    pub nodes: BTreeMap<String, NodeAddresses>,
    /// Whether k3s' labels choose the nodes that serve.
    pub selects_nodes: bool,
    /// The addresses of all nodes, and of the Services that other controllers serve. They are never assigned from the pool.
    pub in_use: BTreeSet<IpAddr>,
    /// The addresses that nodes have lately been unable to announce. They are assigned only on request, or if no other one is free.
    pub unusable: BTreeSet<IpAddr>,
    /// The ports on which the nodes themselves must stay reachable. No Service is given one of these ports on a node's address.
    pub reserved_ports: BTreeSet<Port>,
}

/// The addresses and ports assigned to a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Assignment {
    pub addresses: Vec<IpAddr>,
    pub place: Place,
    /// Each port of the LoadBalancer Service, mapped to `None` if the load balancer serves it, and otherwise to the reason why it does not.
    pub ports: BTreeMap<Port, Option<Unassigned>>,
}

impl Assignment {
    /// Returns the scopes in which this assignment occupies ports: all nodes, one node's address, or pool addresses. Each pool address is a
    /// separate scope, because it may be shared with other Services.
    fn places(&self) -> Vec<Place> {
        match self.place {
            Place::Pool(_) => self.addresses.iter().copied().map(Place::Pool).collect(),
            place => vec![place],
        }
    }
}

/// A scope within which Services compete for ports: all nodes, one node's address, or one pool address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    AllNodes,
    Node(IpAddr),
    Pool(IpAddr),
}

impl Place {
    pub fn is_pool(self) -> bool {
        matches!(self, Self::Pool(_))
    }

    /// Returns the address if this is an address from the load balancer pool, or `None` if it stands for one node or for all nodes. Two
    /// Services can conflict over a port only if this method returns the same value for the places where they use it.
    fn pool_address(self) -> Option<IpAddr> {
        match self {
            Self::Pool(address) => Some(address),
            Self::AllNodes | Self::Node(_) => None,
        }
    }

    fn overlaps(self, other: Self) -> bool {
        self == other || matches!((self, other), (Self::AllNodes, Self::Node(_)) | (Self::Node(_), Self::AllNodes))
    }
}

/// Why a Service has no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unassigned {
    #[error("port {}/{} of the nodes is used by {by}: choose another port, or set --load-balancer-pool", port.1, port.0)]
    PortInUse { port: Port, by: String },
    #[error("port {}/{} is needed to reach the nodes themselves: choose another port, or set --load-balancer-pool", .0.1, .0.0)]
    PortReserved(Port),
    #[error(
        "spec.loadBalancerIP {0:?} is neither in --load-balancer-pool nor the address of a node, in one of spec.ipFamilies"
    )]
    UnknownAddress(String),
    #[error(
        "spec.loadBalancerIP {0} is in use: to share it, Services of one namespace must all request it, with different ports and either externalTrafficPolicy Cluster or the same selector"
    )]
    AddressInUse(IpAddr),
    #[error("--load-balancer-pool has no free address of the Service's IP families")]
    PoolExhausted,
    #[error("no ready node has an address of the Service's IP families")]
    NoNodes,
    #[error("no ready node with the labels {0} has an address that the Service can use: label a node")]
    NoSelectedNodes(String),
}

impl Unassigned {
    /// Returns the `reason` for the condition and the Event that say why the Service got no load balancer address.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::PortInUse { .. } | Self::PortReserved(_) => "PortUnavailable",
            Self::UnknownAddress(_) | Self::AddressInUse(_) => "AddressUnavailable",
            Self::PoolExhausted => "PoolExhausted",
            Self::NoNodes | Self::NoSelectedNodes(_) => "NoNodes",
        }
    }
}

/// Assigns load balancer addresses and ports to Services, and returns one result per request. Services keep the addresses and ports that
/// they have. A free address or port goes to the earliest request for it.
///
/// If a Service that already has an address adds a port that is in use, it continues without that port. A new Service gets all its ports or
/// none.
pub(super) fn assign(requests: &[Request], supply: &Supply) -> Vec<Result<Assignment, Unassigned>> {
    let mut order: Vec<_> = requests.iter().enumerate().collect();
    order.sort_by_key(|(_, request)| {
        // A Service that asks for a further family, or for all nodes in place of one, is new there.
        let has_family = |ipv6: &bool| request.current.iter().any(|a| a.is_ipv6() == *ipv6);
        (
            !request.is_incumbent(),
            request.requested.is_empty(),
            // A Service that requests a further address keeps the one that it has.
            !request.current.iter().any(|a| request.asks_for(*a)),
            !request.families.iter().all(has_family),
            // Of two that share an address, the one that changes to a local policy must leave.
            request.is_incumbent() && request.local_nodes.is_some(),
        )
    });
    let mut taken = Taken {
        supply,
        held: requests.iter().flat_map(|r| r.current.clone()).collect(),
        pool: BTreeMap::new(),
        ports: BTreeMap::new(),
        unseen: [false, true].map(|ipv6| RefCell::new(pool_of_family(supply, ipv6))),
    };
    let incumbents = order.iter().filter(|(_, request)| request.is_incumbent());
    let mut results: BTreeMap<_, _> = incumbents.map(|(index, request)| (*index, taken.keep(request))).collect();
    for (index, request) in order {
        let result = match results.remove(&index) {
            Some(kept) => kept.and_then(|kept| taken.extend(request, kept)),
            None => taken.admit(request),
        };
        results.insert(index, result);
    }
    results.into_values().collect()
}

impl Request {
    pub fn selects(&self, node: &NodeAddresses) -> bool {
        k3s_load_balancer::serves(&self.node_selector, &node.labels)
    }

    /// Returns `node_selector` as kubectl's `--selector` takes it, unless it is empty.
    pub fn node_selector_text(&self) -> Option<String> {
        self.node_selector.iter().map(|(key, value)| format!("{key}={value}")).reduce(|a, b| format!("{a},{b}"))
    }

    /// Returns whether the Services name different pools, and no node is in both.
    fn is_on_other_nodes(&self, other: &Self, supply: &Supply) -> bool {
        let pools = [self, other].map(|request| request.node_selector.get(k3s_load_balancer::POOL));
        matches!(pools, [Some(own), Some(theirs)] if own != theirs)
            && !supply.nodes.values().any(|node| self.selects(node) && other.selects(node))
    }

    fn lacks_nodes(&self) -> Unassigned {
        self.node_selector_text().map_or(Unassigned::NoNodes, Unassigned::NoSelectedNodes)
    }

    fn asks_for(&self, address: IpAddr) -> bool {
        self.requested.iter().any(|text| text.parse() == Ok(address))
    }

    fn is_incumbent(&self) -> bool {
        let has = |text: &String| text.parse().is_ok_and(|address| self.current.contains(&address));
        !self.current.is_empty() && self.requested.iter().all(has)
    }
}

/// A summary of the Services that share the same address of the load balancer pool.
struct Sharers<'a> {
    first: &'a Request,
    has_local_policy: bool,
    /// Whether all Services that share this load balancer address have the same pod selector.
    has_one_selector: bool,
}

/// The Services that use each port, each with the scope in which it uses the port: all nodes, one node's address, or one pool address.
type PortUsers<'a> = BTreeMap<&'a Port, Vec<(&'a Request, Place)>>;
type Addresses<'a> = Peekable<Box<dyn Iterator<Item = IpAddr> + 'a>>;

/// The addresses and ports that were assigned to earlier load balancer requests. No method iterates over all earlier requests, because a
/// tenant can create thousands.
struct Taken<'a> {
    supply: &'a Supply,
    /// The load balancer addresses that some Service still lists in its status. They cannot be reassigned until that status has changed.
    held: BTreeSet<IpAddr>,
    pool: BTreeMap<IpAddr, Sharers<'a>>,
    /// The Services that use each load balancer port, grouped by address. The key is an address from the pool ([`Place::pool_address`]), or
    /// `None` for the nodes' own addresses.
    ports: BTreeMap<Option<IpAddr>, PortUsers<'a>>,
    /// The addresses in the load balancer pool that may still be free, as one iterator for IPv4 and one for IPv6. Each search for a free
    /// address resumes where the last one stopped, because no address can become free during one round of assignment.
    unseen: [RefCell<Addresses<'a>>; 2],
}

impl<'a> Taken<'a> {
    fn keep(&mut self, request: &'a Request) -> Result<Assignment, Unassigned> {
        let assignment = self.addresses(request)?;
        Ok(self.take(request, request.granted.iter(), assignment))
    }

    fn extend(&mut self, request: &'a Request, kept: Assignment) -> Result<Assignment, Unassigned> {
        let assignment = self.take(request, request.ports.difference(&request.granted), kept);
        let errors: Option<Vec<_>> = assignment.ports.values().cloned().collect();
        errors.and_then(|mut all| all.pop()).map_or(Ok(assignment), Err)
    }

    fn admit(&mut self, request: &'a Request) -> Result<Assignment, Unassigned> {
        let assignment = self.addresses(request)?;
        match request.ports.iter().find_map(|port| self.conflict(request, port, &assignment)) {
            Some(error) => Err(error),
            None => Ok(self.take(request, request.ports.iter(), assignment)),
        }
    }

    /// Reserves the load balancer addresses in `to` for the Service in `request`. On those addresses, it also reserves each of `ports` that
    /// no other Service uses. Returns `to` with the outcome for each port filled in.
    fn take(&mut self, request: &'a Request, ports: impl Iterator<Item = &'a Port>, mut to: Assignment) -> Assignment {
        for address in to.addresses.iter().filter(|_| to.place.is_pool()) {
            let sharers = self.pool.entry(*address).or_insert(Sharers {
                first: request,
                has_local_policy: false,
                has_one_selector: true,
            });
            sharers.has_local_policy |= request.local_nodes.is_some();
            sharers.has_one_selector &= request.selector == sharers.first.selector;
        }
        for port in ports {
            let conflict = self.conflict(request, port, &to);
            if conflict.is_none() {
                for place in to.places() {
                    let users = self.ports.entry(place.pool_address()).or_default();
                    users.entry(port).or_default().push((request, place));
                }
            }
            to.ports.insert(port.clone(), conflict);
        }
        to
    }

    fn conflict(&self, request: &Request, port: &Port, to: &Assignment) -> Option<Unassigned> {
        to.places().into_iter().find_map(|place| self.conflict_at(request, port, place))
    }

    fn conflict_at(&self, request: &Request, port: &Port, place: Place) -> Option<Unassigned> {
        let ports = self.ports.get(&place.pool_address());
        let users = ports.and_then(|ports| ports.get(port)).into_iter().flatten();
        let mut users = users.filter(|(other, _)| place.is_pool() || !request.is_on_other_nodes(other, self.supply));
        let user =
            users.find(|(other, at)| at.overlaps(place) && other.families.iter().any(|f| request.families.contains(f)));
        if let Place::Pool(address) = place {
            return user.map(|_| Unassigned::AddressInUse(address));
        }
        if self.supply.reserved_ports.contains(port) {
            return Some(Unassigned::PortReserved(port.clone()));
        }
        let user = user.map(|(other, _)| format!("Service {}/{}", other.namespace, other.name));
        let by = user.or_else(|| request.occupied.get(port).cloned())?;
        Some(Unassigned::PortInUse { port: port.clone(), by })
    }

    /// Chooses the load balancer addresses for the Service that `request` describes. The ports of the returned assignment are not filled in
    /// yet.
    fn addresses(&self, request: &Request) -> Result<Assignment, Unassigned> {
        let is_of_node = |address: &IpAddr| self.supply.nodes.values().any(|node| node.has(address));
        let is_selected =
            |address: &IpAddr| self.supply.nodes.values().any(|node| node.has(address) && request.selects(node));
        let parse = |text: &String| {
            let address = text.parse::<IpAddr>().ok().filter(|a| request.families.contains(&a.is_ipv6()));
            address
                .filter(|a| is_of_node(a) || self.is_in_pool(*a))
                .ok_or_else(|| Unassigned::UnknownAddress(text.clone()))
        };
        let requested = request.requested.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let (addresses, place) = match requested[..] {
            [address] if is_selected(&address) => (requested, Place::Node(address)),
            [address] if is_of_node(&address) => return Err(request.lacks_nodes()),
            [] if self.supply.pool.is_empty() => {
                let mut addresses = self.node_addresses(request);
                if addresses.is_empty() {
                    // While no node is Ready, as when the only one reboots, the Service must not lose its ports.
                    addresses.extend(request.current.iter().copied().filter(is_selected));
                }
                addresses.first().ok_or_else(|| request.lacks_nodes())?;
                (addresses, Place::AllNodes)
            }
            _ => {
                let addresses = self.pool_addresses(request, &requested)?;
                let first = *requested.first().or(addresses.first()).ok_or(Unassigned::PoolExhausted)?;
                (addresses, Place::Pool(first))
            }
        };
        Ok(Assignment { addresses, place, ports: BTreeMap::new() })
    }

    /// Returns the node addresses for a Service. With a local traffic policy, these are the addresses of nodes with endpoints, if there are
    /// any. If there are ExternalIPs, private addresses are left out, as in k3s, because external-dns would publish them.
    fn node_addresses(&self, request: &Request) -> Vec<IpAddr> {
        let ready = || self.supply.nodes.iter().filter(|(_, node)| node.is_ready && request.selects(node));
        let local = request.local_nodes.as_ref();
        let local = local.filter(|local| ready().any(|(name, _)| local.contains(name)));
        let chosen = ready().filter(|(name, _)| local.is_none_or(|local| local.contains(*name)));
        let chosen: Vec<_> = chosen.take(MAX_NODES).map(|(_, node)| node).collect();
        let of_family = |ipv6: &bool| {
            let is_wanted = |address: &&IpAddr| address.is_ipv6() == *ipv6;
            let mut all: BTreeSet<IpAddr> =
                chosen.iter().flat_map(|node| &node.external).filter(is_wanted).copied().collect();
            let has_external = !all.is_empty();
            let private = chosen.iter().filter(|node| !(has_external && node.serves_unlisted));
            all.extend(private.flat_map(|node| &node.internal).filter(is_wanted));
            all
        };
        request.families.iter().flat_map(of_family).collect()
    }

    fn pool_addresses(&self, request: &Request, requested: &[IpAddr]) -> Result<Vec<IpAddr>, Unassigned> {
        if let Some(address) = requested.iter().find(|address| !self.may_have(request, **address)) {
            return Err(Unassigned::AddressInUse(*address));
        }
        let of_family = |ipv6: &bool| {
            let is_of_family = |address: &IpAddr| address.is_ipv6() == *ipv6;
            let is_available =
                |address: &IpAddr| is_of_family(address) && self.is_in_pool(*address) && self.is_free(*address);
            let unusable = &self.supply.unusable;
            let current = request.current.iter().copied().find(is_available);
            let kept = current.filter(|address| !(request.is_tentative && unusable.contains(address)));
            let usable = requested.iter().copied().find(is_of_family).or(kept).or_else(|| self.first_free(*ipv6));
            // Nodes probe only assigned addresses, and so notice when this one is released.
            usable.or(current).or_else(|| unusable.difference(&self.held).copied().find(is_available))
        };
        Ok(request.families.iter().filter_map(of_family).collect())
    }

    /// Returns whether the Service in `request` may use `address` from the load balancer pool. Only one node announces an address, so
    /// Services with `externalTrafficPolicy: Local` can share it only if they select the same pods.
    fn may_have(&self, request: &Request, address: IpAddr) -> bool {
        let shares = |sharers: &Sharers<'_>| {
            let first = sharers.first;
            let is_anywhere = !sharers.has_local_policy && request.local_nodes.is_none();
            let has_same_pods =
                sharers.has_one_selector && !request.selector.is_empty() && first.selector == request.selector;
            // The others have joined the first, so they are in its namespace and ask for the address.
            first.namespace == request.namespace && first.asks_for(address) && (is_anywhere || has_same_pods)
        };
        !self.supply.in_use.contains(&address) && self.pool.get(&address).is_none_or(shares)
    }

    fn is_in_pool(&self, address: IpAddr) -> bool {
        self.supply.pool.iter().any(|range| range.contains(&address))
    }

    fn is_free(&self, address: IpAddr) -> bool {
        !self.pool.contains_key(&address) && !self.supply.in_use.contains(&address)
    }

    fn first_free(&self, ipv6: bool) -> Option<IpAddr> {
        let is_taken = |address: &IpAddr| {
            !self.is_free(*address) || self.held.contains(address) || self.supply.unusable.contains(address)
        };
        let mut unseen = self.unseen[usize::from(ipv6)].borrow_mut();
        while unseen.next_if(is_taken).is_some() {}
        unseen.peek().copied()
    }
}

fn pool_of_family(supply: &Supply, ipv6: bool) -> Addresses<'_> {
    let ranges = supply.pool.iter().filter(move |range| range.start().is_ipv6() == ipv6);
    let all: Box<dyn Iterator<Item = IpAddr> + '_> = Box::new(ranges.flat_map(|range| {
        std::iter::successors(Some(*range.start()), |address| next(*address))
            .take_while(move |address| address <= range.end())
    }));
    all.peekable()
}

fn next(address: IpAddr) -> Option<IpAddr> {
    Some(match address {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits().checked_add(1)?).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits().checked_add(1)?).into(),
    })
}

#[cfg(test)]
mod tests;
