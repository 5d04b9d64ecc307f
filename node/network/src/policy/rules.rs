//! Translates NetworkPolicies into an nftables ruleset. It does no I/O.
//!
//! Only a connection's first packet is evaluated. A map leads from the address of an isolated pod to a chain that tries the policies of
//! that pod and then drops the packet, so the policies of other pods add no cost. Ingress and egress each have their own base chain, since
//! both must accept the packet. Packets that the node itself sends are not checked by any rule.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use network_policy::{Direction, Key, NamedPort, Peer, Pod, Policy, Port, Ports, Protocol, Rule};

use super::cluster::Cluster;
use super::names::{hash, identifier, word};
use super::owners::Owners;
use super::sets::AddressSet;
use super::{PolicyConfig, ranges};
use crate::family::IpFamily;
use crate::kernel::ruleset::{RULE_COST, Ruleset, SET_COST};
use crate::pod_network::BRIDGE;

const DIRECTIONS: [Direction; 2] = [Direction::Ingress, Direction::Egress];
const PROTOCOLS: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
/// The nftables rule that accepts IPv6 neighbor discovery. The forward hook needs it too, since `br_netfilter` passes such bridged packets
/// through that hook. Routed packets have a lower hop limit and do not match.
const NEIGHBOR_DISCOVERY: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept";

/// The limit on the total size of one namespace's NetworkPolicy rules on a node. An element of an nftables set counts as 1, and a rule or a
/// chain as [`RULE_COST`].
pub(super) const MAX_COST: usize = 150_000;

/// The nftables counters, keyed by name. Each value is the NetworkPolicy and the traffic direction that the counter belongs to.
pub(super) type Counters = BTreeMap<String, (Key, Direction)>;

/// Returns the part of the NetworkPolicy ruleset that does not depend on any pod. It has the nftables chains that are attached to the
/// netfilter hooks, and the verdict maps, still empty, through which those chains jump to the chains of individual pods.
pub(super) fn base(config: &PolicyConfig) -> Ruleset {
    let from_pod = match config.cni_results {
        Some(_) => format!("iifname \"{BRIDGE}\" "),
        None => String::new(),
    };
    let mut base = Ruleset::default();
    let hooks = [
        ("forward", Direction::Egress, "saddr"),
        ("forward", Direction::Ingress, "daddr"),
        ("input", Direction::Egress, "saddr"),
    ];
    for (hook, direction, end) in hooks {
        let known = "ct state established,related accept";
        let mut rules = vec![known.to_owned(), NEIGHBOR_DISCOVERY.to_owned()];
        for family in &config.families {
            let (ip, kind) = (family.nft(), family.nft_type());
            let (map, hairpins) = (format!("{direction}-{ip}"), format!("hairpins-{ip}"));
            base.set("map", &map, &format!("type {kind} : verdict;"));
            base.set("set", &hairpins, &format!("type {kind} . {kind};"));
            // A pod cannot block access to itself.
            rules.push(format!("{from_pod}{ip} saddr . {ip} daddr @{hairpins} accept"));
            rules.push(format!("{ip} {end} vmap @{map}"));
        }
        // After the proxy has refused connections to Services without endpoints.
        let specification = format!("type filter hook {hook} priority 10; policy accept;");
        base.hook(&format!("{hook}-{direction}"), &specification, rules);
    }
    base
}

/// The nftables rules for one namespace's pods on this node. The rules of different namespaces share only the base ruleset and the address
/// sets.
#[derive(Debug, Default)]
pub(super) struct NamespaceRules {
    /// The nftables rules for one namespace's NetworkPolicies. They include the base chains that all namespaces share, but not the address
    /// sets.
    pub(super) filter: Ruleset,
    /// The nftables address sets that one namespace's NetworkPolicy rules refer to, keyed by name.
    pub(super) sets: BTreeMap<String, AddressSet>,
    pub(super) counters: Counters,
    pub(super) isolated: BTreeSet<(IpAddr, Direction)>,
    /// An estimate of the memory that one namespace's NetworkPolicy rules use in nftables, not counting the elements of address sets. If it
    /// exceeds [`MAX_COST`], the rules are incomplete.
    pub(super) cost: usize,
    /// Whether all traffic is denied for the namespace's pods that a NetworkPolicy isolates. This happens if the nftables rules for the
    /// namespace's policies would exceed the size limit.
    pub(super) is_closed: bool,
}

impl NamespaceRules {
    /// Builds the rules for a namespace's pods on this node. Returns `None` if no pod is isolated.
    pub(super) fn new(namespace: &str, owners: Owners<'_>, config: &PolicyConfig) -> Option<Self> {
        let state = &*owners.cluster.state;
        let first = state.policies.range(Key::new(namespace, "")..).next();
        first.filter(|(key, _)| key.namespace == namespace)?;
        let mut builder =
            Builder { cluster: owners.cluster, config, chains: HashMap::new(), rules: NamespaceRules::default() };
        builder.rules.filter = base(config);
        for (ip, local) in owners.local {
            if local.namespace == namespace && config.families.contains(&IpFamily::of(*ip)) {
                builder.isolate(*ip, local.pod.as_ref());
            }
        }
        builder.rules.is_closed = state.is_over_budget(namespace);
        Some(builder.rules).filter(|rules| !rules.isolated.is_empty())
    }

    /// Replaces a namespace's NetworkPolicy rules with rules that deny all traffic of the pods that they isolate, in the directions in
    /// which those pods are isolated.
    pub(super) fn closed(self, config: &PolicyConfig) -> Self {
        let mut closed = NamespaceRules { filter: base(config), is_closed: true, ..Self::default() };
        for (ip, direction) in self.isolated {
            closed.dispatch(ip, direction, "drop".to_owned());
        }
        closed
    }

    fn dispatch(&mut self, ip: IpAddr, direction: Direction, verdict: String) {
        let (family, filter) = (IpFamily::of(ip).nft(), &mut self.filter);
        filter.element(&format!("{direction}-{family}"), ip.to_string(), verdict);
        let hairpins = format!("hairpins-{family}");
        filter.element(&hairpins, format!("{ip} . {ip}"), String::new());
        self.isolated.insert((ip, direction));
    }
}

struct Builder<'a> {
    cluster: &'a Cluster,
    config: &'a PolicyConfig,
    /// The names of the nftables chain and counter of each NetworkPolicy and direction whose rules have already been built.
    chains: HashMap<(&'a Key, Direction), (String, String)>,
    rules: NamespaceRules,
}

impl<'a> Builder<'a> {
    fn isolate(&mut self, ip: IpAddr, pod: Option<&'a Pod>) {
        let state = &*self.cluster.state;
        let policies: Option<Vec<_>> = pod.map(|pod| state.policies_of(pod).collect());
        for direction in DIRECTIONS {
            let verdict = match &policies {
                Some(policies) => match self.pod_chain(policies, direction) {
                    Some(chain) => format!("goto {chain}"),
                    None => continue,
                },
                // Its labels are not known: any policy of its namespace may select it.
                None => "drop".to_owned(),
            };
            self.rules.dispatch(ip, direction, verdict);
        }
    }

    /// Builds the chain for a pod with these policies, which all pods with the same policies share. Returns `None` if the policies do not
    /// isolate the pod in this direction.
    fn pod_chain(&mut self, policies: &[&'a Policy], direction: Direction) -> Option<String> {
        let (mut jumps, mut counters) = (Vec::new(), Vec::new());
        for policy in policies.iter().filter(|p| p.rules(direction).is_some()) {
            if self.rules.cost > MAX_COST {
                return Some(String::new());
            }
            let (chain, counter) = self.policy_chain(policy, direction);
            jumps.push(format!("jump {chain}"));
            counters.push(format!("counter name \"{counter}\""));
        }
        if jumps.is_empty() {
            return None;
        }
        let rules = [jumps, counters, vec!["drop".to_owned()]].concat();
        let (cost, known) = (RULE_COST * rules.len(), self.rules.filter.chains.len());
        let chain = self.rules.filter.chain(&format!("pod-{direction}"), rules);
        self.rules.cost += cost * (self.rules.filter.chains.len() - known);
        Some(chain)
    }

    fn policy_chain(&mut self, policy: &'a Policy, direction: Direction) -> (String, String) {
        if let Some(names) = self.chains.get(&(&policy.key, direction)) {
            return names.clone();
        }
        let mut rules = Vec::new();
        self.rules.cost += 2 * RULE_COST;
        for rule in policy.rules(direction).unwrap_or_default() {
            if self.rules.cost > MAX_COST {
                break;
            }
            let known = rules.len();
            for family in &self.config.families {
                let peers = self.peers(rule, direction, *family);
                let ports = self.ports(rule, direction, *family);
                for peer in peers {
                    rules.extend(ports.iter().map(|port| format!("{peer} {port} accept")));
                }
            }
            if direction == Direction::Egress {
                rules.extend(self.cluster_dns(rule));
            }
            let costs = rules[known..]
                .iter()
                .map(|text| RULE_COST * (1 + text.matches('{').count()) + text.matches(',').count());
            self.rules.cost += costs.sum::<usize>();
        }
        let key = policy.key.to_string();
        let name = format!("{direction}-{}", identifier(&key));
        let counter = format!("denied-{name}-{}", hash(&key));
        let all = &mut self.rules;
        all.filter.set("counter", &counter, "packets 0 bytes 0");
        let counted = (policy.key.clone(), direction);
        all.counters.insert(counter.clone(), counted);
        let names = (all.filter.chain(&name, rules), counter);
        self.chains.insert((&policy.key, direction), names.clone());
        names
    }

    /// Returns the nftables match expressions for the peers of a NetworkPolicy rule. There are at most two, and a packet belongs to one of
    /// the peers if it satisfies either.
    fn peers(&mut self, rule: &Rule, direction: Direction, family: IpFamily) -> Vec<String> {
        let end = match direction {
            Direction::Ingress => format!("{} saddr", family.nft()),
            Direction::Egress => format!("{} daddr", family.nft()),
        };
        let (mut matches, mut blocks, mut selectors) = (Vec::new(), Vec::new(), BTreeSet::new());
        for peer in &rule.peers {
            match (peer, family) {
                (Peer::Any, IpFamily::V4) => return vec!["meta nfproto ipv4".to_owned()],
                (Peer::Any, IpFamily::V6) => return vec!["meta nfproto ipv6".to_owned()],
                (Peer::Block { cidr, except }, _) if IpFamily::of(cidr.0.addr()) == family => {
                    blocks.extend(ranges::of_block(*cidr, except));
                }
                (Peer::Block { .. }, _) => {}
                _ => selectors.extend([peer.clone()]),
            }
        }
        if !selectors.is_empty() {
            let set = self.set(AddressSet::Peers(family, selectors));
            matches.push(format!("{end} @{set}"));
        }
        if direction == Direction::Ingress && !blocks.is_empty() {
            // A block that has a node's address admits the node, whichever source its routes pick.
            let named = ranges::merged(blocks.clone());
            for (node, alias) in &self.cluster.aliases.of_nodes {
                if IpFamily::of(*node) == family && ranges::contain(&named, ranges::number(*node)) {
                    blocks.push((ranges::number(*alias), ranges::number(*alias)));
                }
            }
        }
        let blocks = ranges::text(blocks, |number| ranges::address(family, number));
        matches.extend(blocks.map(|blocks| format!("{end} {blocks}")));
        matches
    }

    /// Records that the NetworkPolicy rules being built use this nftables address set, and returns the set's name.
    fn set(&mut self, set: AddressSet) -> String {
        let name = set.name();
        if self.rules.sets.insert(name.clone(), set).is_none() {
            self.rules.cost += SET_COST;
        }
        name
    }

    /// Returns the nftables matches for a rule's ports: at most two for each protocol, of which one must hold.
    fn ports(&mut self, rule: &Rule, direction: Direction, family: IpFamily) -> Vec<String> {
        if rule.ports.is_empty() {
            return vec![String::new()];
        }
        let mut matches = Vec::new();
        for protocol in PROTOCOLS {
            let (word, mut numbers) = (word(protocol), Vec::new());
            let (mut names, mut has_all) = (BTreeSet::new(), false);
            for port in rule.ports.iter().filter(|port| port.protocol == protocol) {
                match &port.ports {
                    Ports::All => has_all = true,
                    Ports::Range(first, last) => numbers.push(((*first).into(), (*last).into())),
                    Ports::Named(name) => names.extend([name.clone()]),
                }
            }
            if has_all {
                matches.push(format!("meta l4proto {word}"));
                continue;
            }
            if !names.is_empty() {
                let set = self.set(AddressSet::Ports(family, direction, protocol, names));
                matches.push(format!("{} daddr . {word} dport @{set}", family.nft()));
            }
            let numbers = ranges::text(numbers, |number| number.to_string());
            matches.extend(numbers.map(|numbers| format!("{word} dport {numbers}")));
        }
        matches
    }

    /// Returns the nftables rules with which the NetworkPolicy `rule` allows queries to the built-in DNS. The built-in DNS runs on the
    /// node, but is treated as a CoreDNS pod, because policies are written for CoreDNS. The rules match the original destination port,
    /// because queries are redirected if another program uses port 53.
    fn cluster_dns(&self, rule: &Rule) -> Vec<String> {
        let mut rules = Vec::new();
        for ip in &self.config.cluster_dns {
            let pod = Pod::cluster_dns_at(*ip, &self.config.cluster_cidrs);
            let mut peers = rule.peers.iter();
            if rule.ports.is_empty() && rule.peers.contains(&Peer::Any)
                || !peers.any(|peer| self.cluster.state.peer_selects(peer, &pod))
            {
                continue;
            }
            let is_allowed =
                |own: &&NamedPort| rule.ports.is_empty() || rule.ports.iter().any(|port| covers(port, own));
            rules.extend(pod.ports.iter().filter(is_allowed).map(|own| {
                let (family, word) = (IpFamily::of(*ip).nft(), word(own.protocol));
                format!("{family} daddr {ip} meta l4proto {word} ct original proto-dst 53 accept")
            }));
        }
        rules
    }
}

fn covers(port: &Port, own: &NamedPort) -> bool {
    port.protocol == own.protocol
        && match &port.ports {
            Ports::All => true,
            Ports::Range(first, last) => (*first..=*last).contains(&own.port),
            Ports::Named(name) => *name == own.name,
        }
}
