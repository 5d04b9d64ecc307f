//! Tests that the agent restores its network configuration after another program has changed or removed it. Each command in a table makes
//! one such change, and the output of `ip`, `nft` and `iptables` must then return to what it was.

use ::health::Health;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::*;
use crate::checkpoint::Checkpoint;
use crate::proxy::{ProxyInputs, Saved};
use crate::routes::{Nodes, Outputs, RoutesConfig};
use crate::services::ServiceCache;

/// How long the test waits for a repair. The agent promises 10 s, but a busy test machine gets more.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(25);

/// A shell command that prints all network state that the agent sets, in an order that does not depend on when it was set.
const SHOW: &str = "{ ip -4 -br addr; ip route; ip neigh show nud permanent; bridge fdb show dev xebec-vxlan
    ip -o link | grep -o 'xebec[^ ]*: .* mtu [0-9]*'; ip -br link | grep xebec
    ip -d -o link show master xebec0 | grep -o ' veth[0-9]\\|hairpin o[nf]*'
    nft list table ip xebec; nft list table ip xebec-pods; nft list table bridge xebec-pods
    iptables-save | grep '^-A'; cat etc/cni/net.d/*.conflist
    cd /proc/sys/net/ipv4; grep . ip_forward conf/all/route_localnet conf/all/send_redirects conf/xebec0/send_redirects
    } 2>/dev/null | sort";

const DEVICES: [&str; 18] = [
    "ip link set uplink down; ip link set uplink up; ip route add default via 192.0.2.1",
    "ip route flush proto 88",
    "ip route replace 10.42.1.0/24 via 192.0.2.77 proto 88",
    "ip route add 10.42.7.0/24 via 192.0.2.77 proto 88",
    "ip route flush dev xebec0",
    "ip link del xebec0",
    "ip link set xebec0 down",
    "ip link set xebec0 address 02:00:00:00:00:01 mtu 1300",
    "ip link set veth1 nomaster; ip link set veth0 down",
    "ip addr flush dev xebec0; ip addr add 10.9.0.1/24 dev xebec0",
    "ip addr del 10.43.0.10/32 dev lo",
    "ip link del xebec-vxlan",
    "ip link set xebec-vxlan down",
    "ip addr flush dev xebec-vxlan",
    "ip neigh del 10.42.9.0 dev xebec-vxlan",
    "bridge fdb del 0e:58:0a:2a:09:00 dev xebec-vxlan",
    "cd /proc/sys/net/ipv4; echo 0 >ip_forward; echo 0 >conf/all/route_localnet; echo 1 >conf/xebec0/send_redirects",
    "rm -r etc/cni",
];

const NFTABLES: [&str; 7] = [
    "nft flush ruleset; iptables -P FORWARD DROP",
    "nft flush table ip xebec",
    "nft flush chain ip xebec services",
    "nft delete element ip xebec service-ips '{ 10.43.0.5 . tcp . 80 }'",
    "nft delete rule ip xebec-pods postrouting handle $(nft -a list chain ip xebec-pods postrouting | sed -n 's/.*masq.*handle //p')",
    "nft delete table bridge xebec-pods",
    "iptables -D XEBEC-FORWARD 2",
];

const IPTABLES: [&str; 3] =
    ["iptables -F; iptables -t nat -F", "iptables -t nat -D KUBE-SERVICES 2", "iptables -t nat -F OUTPUT"];

/// The agent's tasks, running in the test node's network namespace. Dropping this stops them.
pub(super) struct Agent {
    pub(super) services: Arc<ServiceCache>,
    health: Health,
    _stop: DropGuard,
}

/// Starts the agent's network tasks while no master responds, so that the tasks get the Services and nodes from the state that the agent
/// has saved on disk.
pub(super) fn start(testbed: &Testbed) -> Agent {
    let (config, mode) = (testbed.network.clone(), testbed.mode);
    let devices = json!({"result": {"interfaces": [{"name": "veth0"}, {"name": "veth1"}, {"name": "veth2"}]}});
    let record = config.cni_results.join("xebec-1234-eth0");
    std::fs::write(record, devices.to_string()).expect("a record");
    let checkpoint = Checkpoint::new(&config.agent_dir, "nodes.json");
    checkpoint.save(&nodes()).expect("a checkpoint");
    let (cache, health) = (Arc::new(ServiceCache::empty()), Health::default());
    let mut inputs = ProxyInputs::alone(cache.clone(), Arc::new(crate::testbed::NoAgent));
    inputs.check = health.check("proxy", "");
    inputs.saved = Some(Saved { services: services(&web(), &[1]).snapshot(), host_ports: Vec::new() });
    let checks = ["pod-network", "routes", "peer-routes", "host-firewall"].map(|name| health.check(name, ""));
    let stop = CancellationToken::new();
    let (stopped, mut progress) = (stop.clone(), cache.progress());
    let run = move || {
        let all = async {
            let routes = RoutesConfig {
                node_name: "a".into(),
                agent_dir: config.agent_dir.clone(),
                cluster_cidrs: config.cluster_cidrs.clone(),
                ..RoutesConfig::default()
            };
            let outputs = Outputs {
                check: checks[1].clone(),
                peers: checks[2].clone(),
                published: watch::Sender::new(None),
                probe_pods: Arc::default(),
            };
            let (list, listed) = watch::channel(None);
            let list = async {
                let _ = progress.wait_for(|progress| progress.synced()).await;
                list.send_replace(Some(nodes()));
                Ok(())
            };
            tokio::try_join!(
                pod_network::run(&config, &|observed| Some(observed.uplink()?.mtu), &checks[0], &checks[3]),
                crate::routes::run(&routes, listed, &checkpoint, &outputs),
                crate::proxy::run(vec![super::config(mode)], inputs),
                list,
            )
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let ended = runtime.expect("a runtime").block_on(stopped.run_until_cancelled(all));
        assert!(ended.is_none(), "{ended:?}");
    };
    testbed.node.run(move || drop(std::thread::spawn(run)));
    Agent { services: cache, health, _stop: stop.drop_guard() }
}

fn nodes() -> Nodes {
    let nodes = json!({
        "a": {"pod_cidr": "10.42.0.0/24", "address": "192.0.2.2"},
        "near": {"pod_cidr": "10.42.1.0/24", "address": "192.0.2.3"},
        "far": {"pod_cidr": "10.42.9.0/24", "address": "203.0.113.1"},
    });
    serde_json::from_value(nodes).expect("nodes")
}

/// Runs a script in the agent's directory.
fn sh(testbed: &Testbed, script: &str) -> String {
    let dir = testbed.network.agent_dir.display();
    testbed.node.sh(&format!("cd {dir}; {script}"))
}

/// Waits until `missed` returns `None`, meaning that nothing is missing any more.
pub(super) fn eventually(what: &str, mut missed: impl FnMut() -> Option<String>) {
    let begun = Instant::now();
    while let Some(complaint) = missed() {
        assert!(begun.elapsed() < REPAIR_TIMEOUT, "{what}: {complaint}");
        std::thread::park_timeout(Duration::from_millis(200));
    }
}

fn shows(testbed: &Testbed, parts: &[&str]) {
    eventually("the kernel follows", || {
        let shown = sh(testbed, SHOW);
        let missing = parts.iter().find(|part| !shown.contains(**part))?;
        Some(format!("no {missing:?} in\n{shown}"))
    });
}

fn is_healthy(agent: &Agent) {
    eventually("health", || agent.health.problems().first().map(ToString::to_string));
}

fn testbed(mode: ProxyMode) -> Option<(Testbed, Agent)> {
    if let Some(reason) = missing(&["nft", "ip", "bridge", "iptables"]) {
        testbed_core::skip::because(reason);
        return None;
    }
    let testbed = Testbed::new(mode, false);
    testbed.node.ip("route add default via 192.0.2.1");
    testbed.node.sh("iptables -P FORWARD DROP");
    // Newer than the checkpoint.
    testbed.serve(web(), &[2], Vec::new());
    let agent = start(&testbed);
    shows(&testbed, &["10.42.9.0/24 via", "10.42.1.0/24 via", "-j XEBEC-FORWARD"]);
    eventually("the default route serves for Services", || {
        Some(sh(&testbed, "ip route show 10.43.0.0/16")).filter(|route| !route.is_empty())
    });
    Some((testbed, agent))
}

fn comes_back(mode: ProxyMode, commands: &[&str]) {
    let Some((testbed, agent)) = testbed(mode) else {
        return;
    };
    agent.services.change(|state| *state = services(&web(), &[0]));
    eventually("the Service is listed", || {
        let pod = ask(&testbed.pods[1], "10.43.0.5:80");
        (!matches!(pod, Ok((0, _)))).then(|| format!("{pod:?}"))
    });
    let before = sh(&testbed, SHOW);
    for command in commands {
        sh(&testbed, command);
        eventually(command, || {
            let now = sh(&testbed, SHOW);
            let only = |a: &str, b: &str| -> Vec<String> {
                let lines = a.lines().filter(|line| !b.lines().any(|other| other == *line));
                lines.map(str::to_owned).collect()
            };
            (now != before).then(|| format!("lacks {:?}, has {:?}", only(&before, &now), only(&now, &before)))
        });
        assert_eq!(ask(&testbed.pods[1], "10.43.0.5:80").expect(command).0, 0);
    }
    is_healthy(&agent);
}

#[test]
fn network_devices_routes_sysctls_and_files_are_restored_after_external_changes() {
    comes_back(ProxyMode::Nftables, &DEVICES);
}

#[test]
fn nftables_rules_are_restored_after_external_changes() {
    comes_back(ProxyMode::Nftables, &NFTABLES);
}

#[test]
fn iptables_rules_are_restored_after_external_changes() {
    comes_back(ProxyMode::Iptables, &IPTABLES);
}

#[test]
fn without_a_master_service_rules_keep_working_and_are_restored_from_disk_if_deleted() {
    let Some((testbed, agent)) = testbed(ProxyMode::Nftables) else {
        return;
    };
    assert_eq!(ask(&testbed.pods[0], "10.43.0.5:80").expect("reached").0, 2);
    sh(&testbed, "nft flush ruleset; ip route flush proto 88; ip link set uplink mtu 1400");
    let mtus = ["\"mtu\": 1400", "mtu 1400", "mtu 1350"];
    shows(&testbed, &["10.42.9.0/24 via", "10.42.1.0/24 via", "10.43.0.5 ", "table bridge"]);
    shows(&testbed, &mtus);
    assert_eq!(ask(&testbed.pods[0], "10.43.0.5:80").expect("reached").0, 1);

    sh(&testbed, "ip link set uplink down");
    let expected = "routes: the device uplink is down. Fix: run `ip link set uplink up`";
    eventually("the link shows", || {
        let shown: Vec<_> = agent.health.problems().iter().map(ToString::to_string).collect();
        (shown != [expected]).then(|| format!("{shown:?}"))
    });
    sh(&testbed, "ip link set uplink up; ip route add default via 192.0.2.1");
    is_healthy(&agent);
}

/// Checks that the proxy does not replace its table after its own changes or changes to other tables. A replaced table would get another
/// handle, and clients would lose their session affinity.
#[test]
fn rules_are_not_rebuilt_after_the_proxys_own_changes_or_changes_to_unrelated_tables() {
    let Some((testbed, agent)) = testbed(ProxyMode::Nftables) else {
        return;
    };
    let mut handles = Vec::new();
    for pod in [0, 1, 2, 0] {
        agent.services.change(|state| *state = services(&web(), &[pod]));
        shows(&testbed, &[&format!("{} . 8080", pod_ip(pod))]);
        sh(&testbed, "nft add table ip theirs; nft delete table ip theirs");
        handles.push(sh(&testbed, "nft -a list ruleset | grep 'table.*xebec' | sort"));
    }
    assert!(handles[1..].iter().all(|now| *now == handles[1]), "{handles:?}");
}
