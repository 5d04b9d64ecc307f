//! Loads the owner's firewall rules, and starts and stops the agent's network tasks, in generated orders. Which connections pass, and with
//! which addresses, must depend only on the rules.

use sha2::{Digest, Sha256};

use super::undone::{Agent, eventually, start};
use super::*;
use crate::kernel::iptables::{Saved, save};
use crate::proxy::iptables::DNS_JUMPS;

/// The owner's specific rules, each with its table.
const RULES: [(&str, &str); 6] = [
    ("filter", "INPUT -s 10.42.0.2 -p tcp --dport 8080 -j REJECT --reject-with tcp-reset"),
    ("filter", "FORWARD -s 10.42.0.2 -o uplink -p tcp --dport 8080 -j REJECT --reject-with tcp-reset"),
    ("filter", "FORWARD -i uplink -m conntrack --ctorigdst 10.43.0.5 -j DROP"),
    ("nat", "POSTROUTING -s 10.42.0.3 -o uplink -j SNAT --to-source 192.0.2.50"),
    ("nat", "PREROUTING -i uplink -p tcp --dport 30080 -j DNAT --to-destination 10.42.0.2:8080"),
    ("nat", "OUTPUT -p tcp --dport 30080 -j DNAT --to-destination 10.42.0.2:8080"),
];
/// A final drop, before which the owner must accept the pods.
const ENDING: [&str; 3] = ["-s 10.42.0.0/16 -j ACCEPT", "-d 10.42.0.0/16 -j ACCEPT", "-j DROP"];
const CATCH_ALL: usize = 6;
const POLICY_DROP: usize = 7;
const PUBLISHED_PORT: usize = 8;
/// Docker's rule for a published port matches every local address, and so that of the cluster DNS too.
const PUBLISH: &str =
    "PREROUTING -m addrtype --dst-type LOCAL -p tcp --dport 53 -j DNAT --to-destination 10.42.0.2:8080";
/// The numbers with which the servers on the node and on its neighbour respond.
const NODE: usize = 8;
const OUTSIDE: usize = 9;
/// How long a connection may take before it counts as dropped. One that should pass is tried again.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// The owner's firewall, with a bit for each of `RULES`, for `CATCH_ALL`, for `POLICY_DROP` and for `PUBLISHED_PORT`.
#[derive(Debug, Clone, Copy)]
struct Firewall(u16);

impl Firewall {
    fn has(self, bit: usize) -> bool {
        self.0 & (1 << bit) != 0
    }

    /// Returns the input for `iptables-restore` that appends, inserts or deletes the rules, as `verb` says.
    fn text(self, verb: &str) -> String {
        let mut lines = Vec::new();
        for table in ["nat", "filter"] {
            lines.push(format!("*{table}"));
            let chosen = RULES.iter().enumerate().filter(|(bit, rule)| self.has(*bit) && rule.0 == table);
            lines.extend(chosen.map(|(_, (_, rule))| format!("{verb} {rule}")));
            if table == "nat" && self.has(PUBLISHED_PORT) {
                lines.push(format!("{verb} {PUBLISH}"));
            }
            for chain in ["INPUT", "FORWARD"].into_iter().filter(|_| table == "filter") {
                lines.push(format!("-P {chain} {}", if self.has(POLICY_DROP) { "DROP" } else { "ACCEPT" }));
                if self.has(CATCH_ALL) {
                    let ending = ENDING.map(|rule| format!("{} {chain} {rule}", verb.replace("-I", "-A")));
                    lines.extend(ending);
                }
            }
            lines.push("COMMIT\n".to_owned());
        }
        lines.join("\n")
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Starts the agent, or restarts it.
    Start,
    Stop,
    /// Replaces only the owner's rules, by `-A` as ufw does, or by `-I` as Docker does.
    Edit(&'static str, Firewall),
    /// Replaces iptables' tables, as netfilter-persistent does.
    Reload(Firewall),
    /// Removes all tables first, as nftables' service does.
    Restart(Firewall),
    /// Loads saved rules, among which are Xebec's.
    SaveAndRestore,
}

fn draw(seed: u8, number: u8) -> Step {
    let random = Sha256::digest([seed, number]);
    let firewall = Firewall(u16::from_le_bytes([random[1], random[2]]));
    match random[0] % 8 {
        0 | 1 => Step::Start,
        2 => Step::Stop,
        3 => Step::Edit("-A", firewall),
        4 => Step::Edit("-I", firewall),
        5 => Step::Reload(firewall),
        6 => Step::Restart(firewall),
        _ => Step::SaveAndRestore,
    }
}

struct Host<'a> {
    testbed: &'a Testbed,
    agent: Option<Agent>,
    firewall: Firewall,
    /// The pod behind the Service. Each start changes it, so that a response shows that the new agent has written its rules.
    endpoint: usize,
}

impl Host<'_> {
    fn perform(&mut self, step: Step) {
        match step {
            Step::Start => {
                self.agent = None;
                self.endpoint = if self.endpoint == 1 { 2 } else { 1 };
                let listed = services(&web(), &[self.endpoint]);
                self.agent.insert(start(self.testbed)).services.change(|state| *state = listed);
            }
            Step::Stop => self.agent = None,
            Step::Edit(verb, firewall) => {
                self.load(self.firewall, "-D", "--noflush");
                self.load(firewall, verb, "--noflush");
            }
            Step::Reload(firewall) => self.load(firewall, "-A", ""),
            Step::Restart(firewall) => {
                self.testbed.node.sh("nft flush ruleset");
                self.load(firewall, "-A", "");
            }
            Step::SaveAndRestore => {
                self.testbed.node.sh("iptables-save | iptables-restore --wait");
            }
        }
    }

    fn load(&mut self, firewall: Firewall, verb: &str, flag: &str) {
        self.testbed.node.sh(&format!("echo '{}' | iptables-restore --wait {flag}", firewall.text(verb)));
        self.firewall = firewall;
    }

    /// Describes the first connection whose server or source address is not the one that the rules call for.
    fn wrong_connection(&self) -> Option<String> {
        let Testbed { node, pods, outside, .. } = self.testbed;
        let has = |bit| self.firewall.has(bit);
        let masqueraded = (self.endpoint, "10.42.0.1");
        let unless_dropped = (!has(CATCH_ALL) && !has(POLICY_DROP)).then_some((NODE, "192.0.2.1"));
        let connections = [
            (&pods[0], "10.43.0.5:80", Some((self.endpoint, "10.42.0.2"))),
            (&pods[1], "192.0.2.2:8080", Some((NODE, "10.42.0.3"))),
            (&pods[0], "192.0.2.2:8080", (!has(0)).then_some((NODE, "10.42.0.2"))),
            (&pods[0], "192.0.2.1:8080", (!has(1)).then_some((OUTSIDE, "192.0.2.2"))),
            (outside, "10.43.0.5:80", (!has(2)).then_some(masqueraded)),
            (&pods[1], "192.0.2.1:8080", Some((OUTSIDE, if has(3) { "192.0.2.50" } else { "192.0.2.2" }))),
            (outside, "192.0.2.2:30080", Some(if has(4) { (0, "192.0.2.1") } else { masqueraded })),
            (&**node, "192.0.2.2:30080", Some(if has(5) { (0, "192.0.2.2") } else { masqueraded })),
            (outside, "192.0.2.2:8080", unless_dropped),
            (outside, "192.0.2.2:53", if has(PUBLISHED_PORT) { Some((0, "192.0.2.1")) } else { unless_dropped }),
            (&pods[1], "10.43.0.10:53", Some((NODE, "10.42.0.3"))),
        ];
        connections.into_iter().enumerate().find_map(|(row, (from, to, expected))| {
            let expected = expected.map(|(server, source)| (server, source.parse::<IpAddr>().unwrap()));
            let seen = from.run(move || {
                let mut stream = TcpStream::connect_timeout(&to.parse().unwrap(), CONNECT_TIMEOUT).ok()?;
                stream.set_read_timeout(Some(IO_TIMEOUT)).unwrap();
                ask_over(&mut stream).ok()
            });
            (seen != expected).then(|| format!("connection {row}, to {to}: expected {expected:?}, seen {seen:?}"))
        })
    }
}

fn check(seed: u8, drawn_steps: u8) {
    if let Some(reason) = missing(&["iptables"]) {
        return testbed_core::skip::because(reason);
    }
    each_mode(false, |testbed| {
        testbed.node.sh("ip addr add 192.0.2.50/24 dev uplink; ip route add default via 192.0.2.1");
        respond_as(&testbed.node, NODE);
        respond_at(&testbed.node, 53, NODE);
        respond_as(&testbed.outside, OUTSIDE);
        let mut host = Host { testbed, agent: None, firewall: Firewall(0), endpoint: 1 };
        // All rules are loaded once before a start, and once after it.
        let all = Step::Edit("-A", Firewall(u16::MAX));
        let drawn = (0..drawn_steps).map(|number| draw(seed, number));
        let steps: Vec<Step> = [all, Step::Start, all].into_iter().chain(drawn).chain([Step::Start]).collect();
        for (number, step) in steps.iter().enumerate() {
            host.perform(*step);
            if host.agent.is_some() {
                eventually(&format!("{:?}, seed {seed}, after {:?}", testbed.mode, &steps[..=number]), || {
                    host.wrong_connection()
                });
            }
        }
    });
}

#[test]
fn connections_depend_only_on_the_owners_rules() {
    check(148, 3);
}

#[test]
fn port_53_published_by_docker_does_not_capture_queries_to_the_cluster_dns() {
    if let Some(reason) = missing(&["nft", "ip", "iptables"]) {
        return testbed_core::skip::because(reason);
    }
    let address = IpAddr::from([10, 43, 0, 10]);
    let redirect = HostPort { host_ip: Some(address), pod_ip: address, ..udp_host_port(53, 0) };
    // The DNS has another port if Docker has bound port 53 first.
    let cases = |mode| [(mode, 53, Vec::new()), (mode, 8080, vec![redirect.clone()])];
    for (mode, port, redirects) in [ProxyMode::Nftables, ProxyMode::Iptables].into_iter().flat_map(cases) {
        let testbed = Testbed::new(mode, false);
        let dns = testbed.node.run(move || UdpSocket::bind(SocketAddr::new(address, port)).expect("a free port"));
        dns.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        let rule = "-m addrtype --dst-type LOCAL -p udp --dport 53 -j DNAT --to-destination 10.42.0.3:8080";
        let publish = format!("iptables -w -t nat -A PREROUTING {rule} && iptables -w -t nat -A OUTPUT {rule}");
        // Docker may start before or after the proxy.
        testbed.node.sh(&publish);
        testbed.serve(web(), &[0], redirects);
        testbed.node.sh(&publish);
        for client in [&testbed.pods[0], &*testbed.node] {
            talker(client, "10.43.0.10:53").send(b"?").expect("send");
            dns.recv_from(&mut [0; 16]).expect("the query arrives");
        }
        assert!(talk(&talker(&testbed.outside, "192.0.2.2:53")).starts_with("1 "));
    }
}

#[test]
fn without_the_service_proxy_other_dnat_rules_get_dns_queries_only_while_kube_dns_selects_pods() {
    if let Some(reason) = missing(&["nft", "ip", "iptables"]) {
        return testbed_core::skip::because(reason);
    }
    let testbed = Testbed::new(ProxyMode::Nftables, false);
    let dns = testbed.node.run(|| UdpSocket::bind("10.43.0.10:53").expect("a free port"));
    dns.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    let rule = "-m addrtype --dst-type LOCAL -p udp --dport 53 -j DNAT --to-destination 10.42.0.3:8080";
    testbed.node.sh(&format!("iptables -w -t nat -A PREROUTING {rule}"));
    let config = ProxyConfig { services: false, service_cidrs: Vec::new(), ..config(testbed.mode) };
    let mut kernel = Kernel::new(config.clone());
    let clients = [false, true, false].map(|selects_pods| (selects_pods, talker(&testbed.pods[0], "10.43.0.10:53")));
    for (selects_pods, client) in clients {
        let selector = if selects_pods { json!({"k8s-app": "kube-dns"}) } else { json!({}) };
        let state = services(&json!({"clusterIP": "10.43.0.10", "selector": selector, "ports": [{"port": 53}]}), &[]);
        let plan = Plan::new(&state, None, &config, &Default::default(), &[]);
        kernel = testbed.node.block_on(move || async move {
            kernel.sync_rules(plan).await.expect("rules are accepted");
            kernel
        });
        if selects_pods {
            assert!(talk(&client).starts_with("1 "));
        } else {
            client.send(b"?").expect("send");
            dns.recv_from(&mut [0; 16]).expect("the query arrives");
        }
    }
}

#[test]
fn jump_to_the_dns_chain_moves_above_an_inserted_dnat_rule() {
    if let Some(reason) = missing(&["nft", "ip", "iptables"]) {
        return testbed_core::skip::because(reason);
    }
    let testbed = Testbed::new(ProxyMode::Iptables, false);
    let dns = testbed.node.run(|| UdpSocket::bind("10.43.0.10:53").expect("a free port"));
    dns.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    let is_in_place = || {
        let text = testbed.node.block_on(|| save(IpFamily::V4)).expect("the rules");
        Saved::parse(&text).is_before_dnat(DNS_JUMPS[0])
    };
    testbed.serve(web(), &[0], Vec::new());
    testbed.node.sh("iptables -w -t nat -N OTHER && iptables -w -t nat -I PREROUTING -j OTHER");
    assert!(is_in_place(), "a chain that translates nothing may come first");
    testbed.node.sh("iptables -w -t nat -A OTHER -p udp --dport 53 -j DNAT --to-destination 10.42.0.3:8080");
    assert!(!is_in_place());
    *testbed.kernel.lock() = None;
    testbed.serve(web(), &[0], Vec::new());
    assert!(is_in_place());
    talker(&testbed.pods[0], "10.43.0.10:53").send(b"?").expect("send");
    dns.recv_from(&mut [0; 16]).expect("the query arrives");
}

/// `FIREWALL_SEED`, from 0 to 255, selects another run.
#[test]
fn long_form_of_connections_depend_only_on_the_owners_rules() {
    check(std::env::var("FIREWALL_SEED").map_or(0, |seed| seed.parse().expect("a seed from 0 to 255")), 50);
}
