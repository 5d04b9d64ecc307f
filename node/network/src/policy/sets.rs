//! Computes the nftables sets of pod addresses that NetworkPolicy rules refer to. It does no I/O.
//!
//! A rule has one set for all its selectors, and one for all its named ports of each protocol. Rules with the same selectors or ports share
//! a set. When a pod changes, it is matched once against each selector in use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use network_policy::{Direction, Peer, Pod, Protocol};

use super::names::{hash, word};
use super::owners::Owners;
use crate::family::IpFamily;
use crate::kernel::ruleset::{Edit, Ruleset};

/// The definition of an nftables set of pod addresses.
#[derive(Debug, Clone)]
pub(super) enum AddressSet {
    /// An nftables set of the addresses of the pods that any of these NetworkPolicy peers selects.
    Peers(IpFamily, BTreeSet<Peer>),
    /// An nftables set of the pod addresses and port numbers to which a NetworkPolicy rule's named ports resolve. It covers this node's
    /// pods for ingress, and all pods for egress.
    Ports(IpFamily, Direction, Protocol, BTreeSet<String>),
}

/// An element of an address set: a pod's address and, in a set of named ports, the port's number.
type Element = (IpAddr, Option<u16>);

impl AddressSet {
    pub(super) fn name(&self) -> String {
        match self {
            Self::Peers(family, peer) => {
                format!("pods-{}-{}", family.nft(), hash(&format!("{peer:?}")))
            }
            Self::Ports(family, direction, protocol, port) => {
                let (ip, word) = (family.nft(), word(*protocol));
                format!("ports-{direction}-{ip}-{word}-{}", hash(&format!("{port:?}")))
            }
        }
    }

    /// Adds this address set to the nftables `rules` under `name`, with the elements that `some` yields.
    fn write<'a>(&self, rules: &mut Ruleset, name: &str, some: impl Iterator<Item = &'a Element>) {
        let specification = match self {
            Self::Peers(family, _) => format!("type {};", family.nft_type()),
            Self::Ports(family, ..) => format!("type {} . inet_service;", family.nft_type()),
        };
        rules.set("set", name, &specification);
        for (ip, port) in some {
            let key = port.map_or_else(|| ip.to_string(), |port| format!("{ip} . {port}"));
            rules.element(name, key, String::new());
        }
    }

    /// Adds to `to` the nftables elements that `pod`, whose address is `ip`, contributes to this address set. For a set of NetworkPolicy
    /// peers, that is its address if one of them selects it. For a set of named ports, it is its address with each matching port.
    fn collect(&self, ip: IpAddr, pod: &Pod, owners: Owners<'_>, to: &mut BTreeSet<Element>) {
        match self {
            Self::Peers(family, _) | Self::Ports(family, ..) if *family != IpFamily::of(ip) => {}
            Self::Peers(_, peers) => {
                if peers.iter().any(|peer| owners.cluster.state.peer_selects(peer, pod)) {
                    to.insert((ip, None));
                }
            }
            Self::Ports(_, Direction::Ingress, ..) if !owners.local.contains_key(&ip) => {}
            Self::Ports(_, _, protocol, names) => {
                let named = pod.ports.iter().filter(|port| port.protocol == *protocol && names.contains(&port.name));
                to.extend(named.map(|named| (ip, Some(named.port))));
            }
        }
    }

    fn elements(&self, owners: Owners<'_>) -> BTreeSet<Element> {
        let state = &owners.cluster.state;
        let mut candidates: Vec<IpAddr> = owners.local.keys().copied().collect();
        match self {
            Self::Peers(_, peers) => {
                let mut names = BTreeSet::new();
                for peer in peers {
                    match peer {
                        Peer::Pods { namespace, .. } => names.extend([namespace]),
                        Peer::Namespaces { namespaces, .. } => {
                            let matching = state.namespaces.values().filter(|one| namespaces.matches(&one.labels));
                            names.extend(matching.map(|one| &one.name));
                        }
                        Peer::Any | Peer::Block { .. } => {}
                    }
                }
                let pods = names.into_iter().flat_map(|name| state.pods_in(name));
                let pods = pods.filter(|pod| peers.iter().any(|peer| state.peer_selects(peer, pod)));
                candidates.extend(pods.flat_map(|pod| &pod.ips));
            }
            Self::Ports(_, Direction::Ingress, ..) => {}
            Self::Ports(..) => candidates.extend(owners.cluster.remote_addresses()),
        }
        let mut elements = BTreeSet::new();
        for ip in candidates {
            if let Some(pod) = owners.pod(ip) {
                self.collect(ip, pod, owners, &mut elements);
            }
        }
        // The queries that the built-in DNS forwards count as those of a CoreDNS pod.
        if let Self::Peers(..) = self {
            let dns = Pod::cluster_dns(Vec::new());
            for ip in &owners.cluster.aliases.of_dns {
                self.collect(*ip, &dns, owners, &mut elements);
            }
        }
        elements
    }
}

#[derive(Debug)]
struct Filled {
    set: AddressSet,
    users: usize,
    elements: BTreeSet<Element>,
}

/// The address sets that are in use, keyed by name.
#[derive(Debug, Default)]
pub(super) struct Sets(BTreeMap<String, Filled>);

impl Sets {
    pub(super) fn write(&self, rules: &mut Ruleset) {
        for (name, filled) in &self.0 {
            filled.set.write(rules, name, filled.elements.iter());
        }
    }

    /// Updates the elements of the nftables address sets for the pod IPs in `addresses`, which have changed, or for all pod IPs if
    /// `addresses` is `None`. The removals and additions are written to `edit`.
    pub(super) fn follow(&mut self, owners: Owners<'_>, addresses: Option<&BTreeSet<IpAddr>>, edit: &mut Edit) {
        let pods = addresses.into_iter().flatten();
        let pods: Vec<_> = pods.filter_map(|ip| Some((*ip, owners.pod(*ip)?))).collect();
        for (name, Filled { set, elements, .. }) in &mut self.0 {
            let (mut old, mut new) = (BTreeSet::new(), BTreeSet::new());
            match addresses {
                None => (old, new) = (elements.clone(), set.elements(owners)),
                Some(addresses) => {
                    for ip in addresses {
                        old.extend(elements.range((*ip, None)..=(*ip, Some(u16::MAX))));
                    }
                    for (ip, pod) in &pods {
                        set.collect(*ip, pod, owners, &mut new);
                    }
                }
            }
            if old != new {
                set.write(&mut edit.before, name, old.difference(&new));
                set.write(&mut edit.after, name, new.difference(&old));
                elements.retain(|element| !old.contains(element));
                elements.extend(new);
            }
        }
    }

    /// Returns whether the address sets in `sets` have at most `limit` elements in total. Sets that are not cached yet are computed only to
    /// count them, and are not added to the cache.
    pub(super) fn fit(&self, sets: &BTreeMap<String, AddressSet>, limit: usize, owners: Owners<'_>) -> bool {
        let mut sizes = sets.iter().map(|(name, set)| match self.0.get(name) {
            Some(filled) => filled.elements.len(),
            None => set.elements(owners).len(),
        });
        sizes.try_fold(limit, usize::checked_sub).is_some()
    }

    /// Increments the reference count of the nftables address set `name`. The first reference creates the set.
    pub(super) fn hold(&mut self, name: &str, set: &AddressSet, of: Owners<'_>, edit: &mut Edit) {
        let filled = self.0.entry(name.to_owned()).or_insert_with(|| {
            let (set, elements) = (set.clone(), set.elements(of));
            set.write(&mut edit.after, name, elements.iter());
            Filled { set, users: 0, elements }
        });
        filled.users += 1;
    }

    /// Decrements the reference count of the nftables address set `name`. Releasing the last reference deletes the set.
    pub(super) fn release(&mut self, name: &str, edit: &mut Edit) {
        let Some(filled) = self.0.get_mut(name) else {
            return;
        };
        filled.users -= 1;
        if filled.users == 0 {
            filled.set.write(&mut edit.before, name, [].iter());
            edit.after.sets.remove(name);
            self.0.remove(name);
        }
    }
}
