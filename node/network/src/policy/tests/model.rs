//! Generates random NetworkPolicies, pods and namespaces on two nodes, and compares the verdict on every connection with a simple model of
//! the documented API behaviour. The model works on the objects' JSON, and shares no code with the rule generation.

use ipnet::IpNet;
use network_policy::Key;

use super::*;

const CASES: u64 = 24;
pub(super) const NAMESPACES: [&str; 2] = ["a", "b"];
const PODS: usize = 6;
const OUTSIDER: [&str; 2] = ["192.0.2.9", "2001:db8::9"];
/// IP blocks for random policies, each with the CIDRs that may be its exceptions.
const BLOCKS: [(&str, [&str; 2]); 6] = [
    ("0.0.0.0/0", ["10.42.0.0/24", "192.0.2.8/30"]),
    ("10.42.0.0/16", ["10.42.1.0/24", "10.42.1.3/32"]),
    ("10.42.0.0/30", ["10.42.0.1/32", "10.42.0.3/32"]),
    ("::/0", ["fd42::/64", "2001:db8::/32"]),
    ("fd42::/56", ["fd42:0:0:1::/64", "fd42::2/127"]),
    ("2001:db8::/64", ["2001:db8::8/128", "2001:db8::a/127"]),
];

/// A SplitMix64 random number generator.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::from(((z ^ (z >> 31)) >> 48) as u16) % bound
    }

    pub(super) fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    fn list(&mut self, most: usize, one: impl Fn(&mut Random) -> Value) -> Vec<Value> {
        (0..self.below(most + 1)).map(|_| one(self)).collect()
    }

    pub(super) fn labels(&mut self) -> Value {
        self.pick(&[json!({}), json!({"x": "1"}), json!({"x": "2"}), json!({"x": "1", "y": "1"})])
    }

    fn selector(&mut self) -> Value {
        let (key, value) = (self.pick(&["x", "y"]), self.pick(&["1", "2"]));
        let one = |expression: Value| json!({"matchExpressions": [expression]});
        match self.below(5) {
            0 => json!({}),
            1 | 2 => json!({"matchLabels": self.labels()}),
            3 => one(json!({"key": key, "operator": self.pick(&["In", "NotIn"]), "values": [value]})),
            _ => one(json!({"key": key, "operator": self.pick(&["Exists", "DoesNotExist"])})),
        }
    }

    fn peer(&mut self) -> Value {
        let (cidr, except) = self.pick(&BLOCKS);
        match self.below(5) {
            0 => json!({"podSelector": self.selector()}),
            1 => json!({"namespaceSelector": self.selector()}),
            2 => json!({"namespaceSelector": self.selector(), "podSelector": self.selector()}),
            _ => {
                json!({"ipBlock": {"cidr": cidr, "except": self.list(2, |r| r.pick(&except).into())}})
            }
        }
    }

    fn port(&mut self) -> Value {
        let protocol = self.pick(&[None, Some("TCP"), Some("UDP"), Some("UDP"), Some("SCTP")]);
        let port = self.pick(&PORTS);
        match self.below(5) {
            0 => json!({"protocol": protocol}),
            1 => json!({"protocol": protocol, "port": port}),
            2 => json!({"protocol": protocol, "port": port, "endPort": port + 1}),
            _ => json!({"protocol": protocol, "port": self.pick(&["web", "dns"])}),
        }
    }

    pub(super) fn policy(&mut self, name: &str) -> Value {
        let mut rules =
            |peers: &str| self.list(2, |r| json!({peers: r.list(3, Random::peer), "ports": r.list(3, Random::port)}));
        let (ingress, egress) = (rules("from"), rules("to"));
        let types = self.pick(&[json!(["Ingress"]), json!(["Egress"]), json!(["Ingress", "Egress"])]);
        let spec = json!({"podSelector": self.selector(), "policyTypes": types, "ingress": ingress, "egress": egress});
        policy(self.pick(&NAMESPACES), name, &spec)
    }

    pub(super) fn pod(&mut self, index: usize) -> Value {
        let (namespace, name) = (NAMESPACES[index % 3 % 2], format!("pod-{index}"));
        let mut pod = pod(namespace, &name, &self.labels(), index / 3, index % 3 + 2);
        let named =
            |name| json!({"name": name, "containerPort": self.pick(&PORTS), "protocol": self.pick(&["TCP", "UDP"])});
        pod["spec"]["containers"][0]["ports"] = json!(["web", "dns"].map(named));
        pod
    }
}

#[derive(Default)]
struct World {
    namespaces: Vec<Value>,
    pods: Vec<Value>,
    policies: Vec<Value>,
}

/// An end of a connection: an address, and the pod that has it.
type End<'a> = (IpAddr, Option<&'a Value>);

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn selects(selector: &Value, object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
    let mut wanted = selector["matchLabels"].as_object().into_iter().flatten();
    wanted.all(|(key, value)| labels[key] == *value)
        && items(&selector["matchExpressions"]).iter().all(|one| {
            let label = &labels[one["key"].as_str().expect("a key")];
            match one["operator"].as_str() {
                Some("In") => items(&one["values"]).contains(label),
                Some("NotIn") => !items(&one["values"]).contains(label),
                Some("Exists") => !label.is_null(),
                _ => label.is_null(),
            }
        })
}

fn port_matches(entry: &Value, (udp, port): (bool, u16), destination: Option<&Value>) -> bool {
    let protocol = if udp { "UDP" } else { "TCP" };
    let own = destination.map_or(&[][..], |pod| items(&pod["spec"]["containers"][0]["ports"]));
    let is_named =
        |own: &Value| own["name"] == entry["port"] && own["protocol"] == protocol && own["containerPort"] == port;
    entry["protocol"].as_str().unwrap_or("TCP") == protocol
        && match entry["port"].as_u64() {
            Some(first) => (first..=entry["endPort"].as_u64().unwrap_or(first)).contains(&port.into()),
            None => entry["port"].is_null() || own.iter().any(is_named),
        }
}

impl World {
    fn peer_matches(&self, peer: &Value, policy: &Value, (ip, pod): End<'_>) -> bool {
        if let Some(block) = peer.get("ipBlock") {
            let has = |cidr: &Value| cidr.as_str().and_then(|c| c.parse::<IpNet>().ok()).expect("a CIDR").contains(&ip);
            return has(&block["cidr"]) && !items(&block["except"]).iter().any(has);
        }
        let Some(pod) = pod else { return false };
        let name = &pod["metadata"]["namespace"];
        let mut namespaces = self.namespaces.iter();
        selects(&peer["podSelector"], pod)
            && match peer.get("namespaceSelector") {
                Some(selector) => namespaces.any(|one| one["metadata"]["name"] == *name && selects(selector, one)),
                None => *name == policy["metadata"]["namespace"],
            }
    }

    fn allows(&self, from: End<'_>, to: End<'_>, port: (bool, u16)) -> bool {
        let sides = [("Egress", "to", from, to), ("Ingress", "from", to, from)];
        from.0 == to.0
            || sides.into_iter().all(|(kind, peers, (_, pod), other)| {
                let Some(pod) = pod else { return true };
                let isolating = self.policies.iter().filter(|policy| {
                    policy["metadata"]["namespace"] == pod["metadata"]["namespace"]
                        && selects(&policy["spec"]["podSelector"], pod)
                        && items(&policy["spec"]["policyTypes"]).contains(&kind.into())
                });
                isolating.clone().count() == 0
                    || isolating.into_iter().any(|policy| {
                        items(&policy["spec"][kind.to_lowercase()]).iter().any(|rule| {
                            let (peers, ports) = (items(&rule[peers]), items(&rule["ports"]));
                            (peers.is_empty() || peers.iter().any(|peer| self.peer_matches(peer, policy, other)))
                                && (ports.is_empty() || ports.iter().any(|one| port_matches(one, port, to.1)))
                        })
                    })
            })
    }

    /// Randomly changes some objects of every kind, or all of them on the first call, and returns the updates.
    fn change(&mut self, random: &mut Random) -> Vec<Update> {
        let mut updates = Vec::new();
        self.policies.retain(|policy| {
            let text = |field: &str| policy["metadata"][field].as_str().expect("a name");
            let stays = random.below(2) == 0;
            updates.extend((!stays).then(|| Update::PolicyDeleted(Key::new(text("namespace"), text("name")))));
            stays
        });
        self.namespaces = NAMESPACES.map(|name| namespace(name, &random.labels())).into();
        self.pods = (0..PODS).map(|index| random.pod(index)).collect();
        for _ in 0..random.below(5) {
            let name = format!("policy-{}", random.0);
            self.policies.push(random.policy(&name));
        }
        let all = [&self.namespaces, &self.pods, &self.policies];
        updates.extend(all.into_iter().flatten().map(update));
        updates
    }

    /// Returns the test connections from the pod `source`, or from a host outside the cluster if it is `None`, each with its expected
    /// verdict. They go to every pod, directly or, with `by_service`, through its Service. Those from a pod also go to the outside host and
    /// to the pod's own node.
    fn probes(&self, source: Option<usize>, by_service: bool) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (family, outsider) in OUTSIDER.iter().enumerate() {
            let outsider: End<'_> = (outsider.parse().expect("an address"), None);
            let end = |i: usize| (addresses(i / 3, i % 3 + 2)[family], Some(&self.pods[i]));
            let called = |i: usize| {
                if by_service { service(i)[family] } else { end(i).0 }
            };
            let mut targets: Vec<_> = (0..PODS).map(|i| (called(i), end(i))).collect();
            if let Some(source) = source {
                let node = addresses(source / 3, 1)[family];
                targets.extend([(outsider.0, outsider), (node, (node, None))]);
            }
            for (called, to) in targets {
                let ports = PORTS.into_iter().flat_map(|port| [(false, port), (true, port)]);
                probes.extend(ports.map(|(udp, port)| Probe {
                    to: SocketAddr::new(called, port),
                    udp,
                    allowed: self.allows(source.map_or(outsider, end), to, (udp, port)),
                }));
            }
        }
        probes
    }
}

fn service(pod: usize) -> [IpAddr; 2] {
    [format!("10.43.1.{pod}"), format!("fd43::1:{pod}")].map(|ip| ip.parse().expect("an address"))
}

/// Connects the two nodes to each other, and the external host `outsider` to the first node. It also gives each pod a Service address, with
/// NAT rules like those of the proxy.
fn connect(nodes: &[Node; 2], outsider: &Host) {
    nodes[0].host.net.plug("peer", &nodes[1].host.net);
    nodes[0].host.net.plug("outside", &outsider.net);
    nodes[0].host.net.sh("set -e; ip addr add 192.0.2.1/24 dev outside; ip addr add 2001:db8::1/64 dev outside nodad
        ip addr add 198.51.100.1/24 dev peer; ip addr add 2001:db8:1::1/64 dev peer nodad
        ip route add 10.42.1.0/24 via 198.51.100.2; ip route add fd42:0:0:1::/64 via 2001:db8:1::2");
    let uplink = |host: &Host, v4: &str, v6: &str, own: u8| {
        host.net.sh(&format!(
            "set -e; ip addr add {v4}{own}/24 dev eth0; ip addr add {v6}{own}/64 dev eth0 nodad
            ip route add default via {v4}1; ip route add default via {v6}1"
        ))
    };
    uplink(&nodes[1].host, "198.51.100.", "2001:db8:1::", 2);
    uplink(outsider, "192.0.2.", "2001:db8::", 9);
    let mut rules = "add table inet services
        add chain inet services pre { type nat hook prerouting priority -100; }
        add chain inet services post { type nat hook postrouting priority 95; }\n"
        .to_owned();
    for (index, (family, ip)) in (0..PODS).flat_map(|i| [(i, (0, "ip")), (i, (1, "ip6"))]) {
        let (called, pod) = (service(index)[family], addresses(index / 3, index % 3 + 2)[family]);
        rules += &format!(
            "add rule inet services pre {ip} daddr {called} dnat {ip} to {pod}
            add rule inet services post {ip} saddr {pod} {ip} daddr {pod} masquerade\n"
        );
    }
    for node in nodes {
        node.host.net.sh(&format!("echo '{rules}' | nft -f -"));
    }
}

#[test]
fn random_network_policies_allow_and_deny_connections_as_the_api_documentation_specifies() {
    if !can_run() {
        return;
    }
    let (nodes, outsider) = ([Node::new(0, false), Node::new(1, true)], Host::new());
    connect(&nodes, &outsider);
    let sandbox = |i: usize| nodes[i / 3].sandbox(i % 3 + 2, &Random(0).pod(i));
    let hosts: Vec<Host> = (0..PODS).map(sandbox).collect();
    let agents = nodes.each_ref().map(Node::start_agent);
    for agent in &agents {
        agent.snapshot(&[]);
    }
    let (mut world, mut counts) = (World::default(), [0, 0]);
    for seed in 0..CASES {
        let updates = world.change(&mut Random(seed << 32));
        for agent in &agents {
            agent.send(Event::Changes(updates.clone()));
        }
        if seed % 3 == 0 {
            // Only the labels of one node's pods change, which the other follows without computing all rules.
            let mut random = Random(seed << 32 | 1);
            for pod in &mut world.pods[..3] {
                pod["metadata"]["labels"] = random.labels();
            }
            for agent in &agents {
                agent.send_alone(world.pods[..3].iter().map(update).collect());
            }
        }
        for source in (0..PODS).map(Some).chain([None]) {
            let probes = world.probes(source, seed % 2 == 1);
            for probe in &probes {
                counts[usize::from(probe.allowed)] += 1;
            }
            let wrong = source.map_or(&outsider, |i| &hosts[i]).surprises(probes);
            let all = json!([world.namespaces, world.pods, world.policies]);
            assert_eq!(wrong, [], "seed {seed}, from pod {source:?}, in {all}");
        }
        for index in 0..PODS {
            let ips = addresses(index / 3, index % 3 + 2);
            nodes[index / 3].host.reaches(ips, true);
        }
    }
    assert!(counts.iter().all(|count| *count > 2000), "denied and allowed: {counts:?}");
}
