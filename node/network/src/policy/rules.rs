//! Who may connect to whom, as a ruleset. Pure.
//!
//! Only a connection's first packet is evaluated. A map leads from the address of an isolated pod to a chain that tries the policies of
//! that pod and then drops, so other policies cost a packet nothing. Each direction has a base chain of its own, since both must accept.
//! What the node itself sends passes no rule.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use network_policy::{
    Direction, Key, NamedPort, Peer, Pod, Policy, Port, Ports, Protocol, Rule, State,
};
use sha2::{Digest, Sha256};

use super::cluster::{Cluster, Owners, Selections, select};
use super::sandboxes::Sandbox;
use super::{PolicyConfig, binding, ranges};
use crate::family::IpFamily;
use crate::kernel::ruleset::Ruleset;
use crate::pod_network::BRIDGE;

const DIRECTIONS: [Direction; 2] = [Direction::Ingress, Direction::Egress];
const PROTOCOLS: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
/// How much of a policy's name goes into the names of its chain and counter, which the kernel limits to 255 bytes.
const NAME_LENGTH: usize = 100;
/// In the forward hook too, where `br_netfilter` shows it. What was routed has a lower hop limit.
const NEIGHBOR_DISCOVERY: &str =
    "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept";

/// The policy and direction that each counter stands for.
pub(super) type Counters = BTreeMap<String, (Key, Direction)>;

/// All that the kernel is given.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) filter: Ruleset,
    pub(super) bridge: Ruleset,
    pub(super) counters: Counters,
    /// The uid for each address of a pod.
    pub(super) owners: HashMap<IpAddr, String>,
}

impl Plan {
    /// None for a cluster without policies. `own` are the pods that the agent runs, the newest last.
    pub(super) fn new(
        cluster: &mut Cluster,
        own: &[std::sync::Arc<Pod>],
        sandboxes: &[Sandbox],
        config: &PolicyConfig,
    ) -> Option<Plan> {
        let known = std::mem::take(&mut cluster.selections);
        let state = Some(&*cluster.state).filter(|state| !state.policies.is_empty())?;
        let owners = Owners::new(state, own, sandboxes, &config.node_name);
        let mut builder = Builder {
            state,
            owners: &owners,
            config,
            known,
            used: Selections::new(),
            chains: HashMap::new(),
            plan: Plan::default(),
        };
        let isolated = builder.isolate_pods(sandboxes);
        let mut plan = builder.plan;
        cluster.selections = builder.used;
        plan.bridge = binding::rules(sandboxes, &isolated);
        plan.owners = owners.by_address();
        cluster.relabelled = Some(Vec::new());
        Some(plan)
    }

    /// Follows changes of other nodes' pods' labels without computing all rules. Gives the elements concerned, before and after.
    pub(super) fn relabel(
        &mut self,
        cluster: &Cluster,
        relabelled: &[(Key, Peer)],
    ) -> [Ruleset; 2] {
        let mut elements = BTreeMap::new();
        for (key, peer) in relabelled {
            let Some(pod) = cluster.state.pods.get(key) else {
                continue;
            };
            for ip in pod
                .ips
                .iter()
                .filter(|ip| self.owners.get(ip) == Some(&pod.uid))
            {
                let element = (peer_set_name(peer, IpFamily::of(*ip)), ip.to_string());
                elements.insert(element, cluster.state.peer_selects(peer, pod));
            }
        }
        let [mut before, mut after] = [Ruleset::default(), Ruleset::default()];
        for ((name, address), is_member) in elements {
            // There is none for a family that the cluster lacks.
            let Some(set) = self.filter.sets.get_mut(&name) else {
                continue;
            };
            let was_member = match is_member {
                true => set.elements.insert(address.clone(), String::new()),
                false => set.elements.remove(&address),
            };
            for (part, has) in [(&mut before, was_member.is_some()), (&mut after, is_member)] {
                if !part.sets.contains_key(&name) {
                    part.set(set.kind, &name, &set.specification);
                }
                if has {
                    part.element(&name, address.clone(), String::new());
                }
            }
        }
        [before, after]
    }
}

fn peer_set_name(peer: &Peer, family: IpFamily) -> String {
    format!("pods-{}-{}", family.nft(), hash(&format!("{peer:?}")))
}

struct Builder<'a> {
    state: &'a State,
    owners: &'a Owners<'a>,
    config: &'a PolicyConfig,
    /// Those of the last plan; what this one needs moves to `used`.
    known: Selections,
    used: Selections,
    /// The chain and the counter of each policy so far.
    chains: HashMap<(&'a Key, Direction), (String, String)>,
    plan: Plan,
}

impl<'a> Builder<'a> {
    /// Says which addresses are isolated.
    fn isolate_pods(&mut self, sandboxes: &[Sandbox]) -> BTreeSet<(IpAddr, Direction)> {
        self.hooks();
        let mut isolated = BTreeSet::new();
        let uids: BTreeSet<&str> = self.owners.local.values().copied().collect();
        for uid in uids {
            let pod = self.owners.pods.get(uid).copied();
            let policies: Vec<&Policy> = match pod {
                Some(pod) => self.state.policies_of(pod).collect(),
                None => Vec::new(),
            };
            // Its labels are not known: any policy of its namespace may select it.
            let is_closed = pod.is_none() && self.namespace_has_policies(uid, sandboxes);
            for direction in DIRECTIONS {
                let chain = self.pod_chain(&policies, direction);
                let closed = is_closed.then(|| "drop".to_owned());
                let Some(verdict) = chain.map(|chain| format!("goto {chain}")).or(closed) else {
                    continue;
                };
                for ip in self.own_addresses(uid) {
                    let (family, filter) = (IpFamily::of(ip).nft(), &mut self.plan.filter);
                    let map = format!("{direction}-{family}");
                    filter.element(&map, ip.to_string(), verdict.clone());
                    let hairpins = format!("hairpins-{family}");
                    filter.element(&hairpins, format!("{ip} . {ip}"), String::new());
                    isolated.insert((ip, direction));
                }
            }
        }
        isolated
    }

    fn own_addresses(&self, uid: &str) -> Vec<IpAddr> {
        let all = self.owners.addresses_of(uid).iter().copied();
        all.filter(|ip| self.config.families.contains(&IpFamily::of(*ip)))
            .collect()
    }

    fn namespace_has_policies(&self, uid: &str, sandboxes: &[Sandbox]) -> bool {
        let mut policies = self.state.policies.keys();
        let sandbox = sandboxes.iter().find(|sandbox| sandbox.uid == uid);
        sandbox.is_some_and(|one| policies.any(|key| key.namespace == one.namespace))
    }

    fn hooks(&mut self) {
        let from_pod = match self.config.cni_results {
            Some(_) => format!("iifname \"{BRIDGE}\" "),
            None => String::new(),
        };
        let filter = &mut self.plan.filter;
        let hooks = [
            ("forward", Direction::Egress, "saddr"),
            ("forward", Direction::Ingress, "daddr"),
            ("input", Direction::Egress, "saddr"),
        ];
        for (hook, direction, end) in hooks {
            let known = "ct state established,related accept";
            let mut rules = vec![known.to_owned(), NEIGHBOR_DISCOVERY.to_owned()];
            for family in &self.config.families {
                let (ip, kind) = (family.nft(), family.nft_type());
                let (map, hairpins) = (format!("{direction}-{ip}"), format!("hairpins-{ip}"));
                filter.set("map", &map, &format!("type {kind} : verdict;"));
                filter.set("set", &hairpins, &format!("type {kind} . {kind};"));
                // A pod cannot block access to itself.
                rules.push(format!(
                    "{from_pod}{ip} saddr . {ip} daddr @{hairpins} accept"
                ));
                rules.push(format!("{ip} {end} vmap @{map}"));
            }
            // After the proxy has refused connections to Services without endpoints.
            let specification = format!("type filter hook {hook} priority 10; policy accept;");
            filter.hook(&format!("{hook}-{direction}"), &specification, rules);
        }
    }

    /// Pods with the same policies share it. None if these do not isolate.
    fn pod_chain(&mut self, policies: &[&'a Policy], direction: Direction) -> Option<String> {
        let (mut jumps, mut counters) = (Vec::new(), Vec::new());
        for policy in policies.iter().filter(|p| p.rules(direction).is_some()) {
            let (chain, counter) = self.policy_chain(policy, direction);
            jumps.push(format!("jump {chain}"));
            counters.push(format!("counter name \"{counter}\""));
        }
        if jumps.is_empty() {
            return None;
        }
        let rules = [jumps, counters, vec!["drop".to_owned()]].concat();
        Some(self.plan.filter.chain(&format!("pod-{direction}"), rules))
    }

    fn policy_chain(&mut self, policy: &'a Policy, direction: Direction) -> (String, String) {
        if let Some(names) = self.chains.get(&(&policy.key, direction)) {
            return names.clone();
        }
        let mut rules = Vec::new();
        for rule in policy.rules(direction).unwrap_or_default() {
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
        }
        let key = policy.key.to_string();
        let name = format!("{direction}-{}", identifier(&key));
        let counter = format!("denied-{name}-{}", hash(&key));
        let plan = &mut self.plan;
        plan.filter.set("counter", &counter, "packets 0 bytes 0");
        let counted = (policy.key.clone(), direction);
        plan.counters.insert(counter.clone(), counted);
        let names = (plan.filter.chain(&name, rules), counter);
        self.chains.insert((&policy.key, direction), names.clone());
        names
    }

    /// Matches, of which one must hold.
    fn peers(&mut self, rule: &Rule, direction: Direction, family: IpFamily) -> Vec<String> {
        let end = match direction {
            Direction::Ingress => format!("{} saddr", family.nft()),
            Direction::Egress => format!("{} daddr", family.nft()),
        };
        let (mut matches, mut blocks) = (Vec::new(), Vec::new());
        for peer in &rule.peers {
            match (peer, family) {
                (Peer::Any, IpFamily::V4) => matches.push("meta nfproto ipv4".to_owned()),
                (Peer::Any, IpFamily::V6) => matches.push("meta nfproto ipv6".to_owned()),
                (Peer::Block { cidr, except }, _) if IpFamily::of(cidr.0.addr()) == family => {
                    blocks.extend(ranges::of_block(*cidr, except));
                }
                (Peer::Block { .. }, _) => {}
                _ => matches.push(format!("{end} @{}", self.peer_set(peer, family))),
            }
        }
        let blocks = ranges::text(blocks, |number| ranges::address(family, number));
        matches.extend(blocks.map(|blocks| format!("{end} {blocks}")));
        matches
    }

    /// The set of the addresses that a selector matches, which all policies with that selector share.
    fn peer_set(&mut self, peer: &Peer, family: IpFamily) -> String {
        let name = peer_set_name(peer, family);
        let (filter, state) = (&mut self.plan.filter, self.state);
        if filter.sets.contains_key(&name) {
            return name;
        }
        filter.set("set", &name, &format!("type {};", family.nft_type()));
        let (used, known) = (self.used.entry(peer.clone()), self.known.remove(peer));
        let uids = used.or_insert_with(|| known.unwrap_or_else(|| select(state, peer)));
        let unsent = self.owners.unsent.iter();
        let unsent = unsent.filter(|pod| state.peer_selects(peer, pod));
        let uids = uids.iter().chain(unsent.map(|pod| &pod.uid));
        let ips = uids.flat_map(|uid| self.owners.addresses_of(uid));
        for ip in ips.filter(|ip| IpFamily::of(**ip) == family) {
            filter.element(&name, ip.to_string(), String::new());
        }
        name
    }

    /// Matches, of which one must hold.
    fn ports(&mut self, rule: &Rule, direction: Direction, family: IpFamily) -> Vec<String> {
        if rule.ports.is_empty() {
            return vec![String::new()];
        }
        let mut matches = Vec::new();
        for protocol in PROTOCOLS {
            let (word, mut numbers) = (word(protocol), Vec::new());
            for port in rule.ports.iter().filter(|port| port.protocol == protocol) {
                match &port.ports {
                    Ports::All => matches.push(format!("meta l4proto {word}")),
                    Ports::Range(first, last) => numbers.push(((*first).into(), (*last).into())),
                    Ports::Named(name) => {
                        let set = self.port_set(name, protocol, direction, family);
                        matches.push(format!("{} daddr . {word} dport @{set}", family.nft()));
                    }
                }
            }
            let numbers = ranges::text(numbers, |number| number.to_string());
            matches.extend(numbers.map(|numbers| format!("{word} dport {numbers}")));
        }
        matches
    }

    /// The set of the addresses and numbers of a named port: of this node's pods for ingress, of all for egress.
    fn port_set(
        &mut self,
        port: &str,
        protocol: Protocol,
        direction: Direction,
        family: IpFamily,
    ) -> String {
        let (ip, word, filter) = (family.nft(), word(protocol), &mut self.plan.filter);
        let name = format!("ports-{direction}-{ip}-{word}-{}", identifier(port));
        if filter.sets.contains_key(&name) {
            return name;
        }
        let specification = format!("type {} . inet_service;", family.nft_type());
        filter.set("set", &name, &specification);
        let uids: Vec<&str> = match direction {
            Direction::Ingress => self.owners.local.values().copied().collect(),
            Direction::Egress => self.owners.pods.keys().copied().collect(),
        };
        for pod in uids.iter().filter_map(|uid| self.owners.pods.get(uid)) {
            for number in pod.ports_named(port, protocol) {
                let ips = self.owners.addresses_of(&pod.uid).iter();
                for ip in ips.filter(|ip| IpFamily::of(**ip) == family) {
                    filter.element(&name, format!("{ip} . {number}"), String::new());
                }
            }
        }
        name
    }

    /// The built-in DNS runs on the node, but policies are written for CoreDNS: it counts as such a pod. The port is the one that the
    /// client called, since queries are redirected where another program has port 53.
    fn cluster_dns(&self, rule: &Rule) -> Vec<String> {
        let mut rules = Vec::new();
        for ip in &self.config.cluster_dns {
            let pod = Pod::cluster_dns(vec![*ip]);
            let mut peers = rule.peers.iter();
            if rule.ports.is_empty() && rule.peers.contains(&Peer::Any)
                || !peers.any(|peer| self.state.peer_selects(peer, &pod))
            {
                continue;
            }
            let is_allowed = |own: &&NamedPort| {
                rule.ports.is_empty() || rule.ports.iter().any(|port| covers(port, own))
            };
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

fn word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

/// A user's text as a part of a name in nftables.
fn identifier(text: &str) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || "-./".contains(*c);
    text.chars().filter(is_plain).take(NAME_LENGTH).collect()
}

/// Long enough that nobody finds a selector with the name of another.
fn hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..12])
}
