//! Tests of the pod network over IPv6 and beside the host's own rules, with real packets.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use crate::testbed::{self, Namespace};

/// Creates a dual-stack node whose firewall drops by default, and a neighbour outside the cluster.
fn node(agent_dir: &std::path::Path) -> (Namespace, Namespace) {
    let (node, outside) = (Namespace::new(), Namespace::new());
    for namespace in [&node, &outside] {
        namespace.sh("echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad");
    }
    node.plug("uplink", &outside);
    node.ip("addr add 2001:db8::2/64 dev uplink nodad");
    outside.ip("addr add 2001:db8::1/64 dev eth0 nodad");
    node.sh("echo 1 > /proc/sys/net/ipv6/conf/default/accept_dad; ip6tables -P FORWARD DROP; ip6tables -P INPUT DROP");
    node.sh("ip6tables -A INPUT -i uplink -j ACCEPT");
    let network = testbed::network(agent_dir, &["10.42.0.0/24", "fd42::/64"]);
    for network in [network.clone(), network] {
        let configured = node.block_on(|| async move { testbed::configure(&network).await });
        configured.expect("the network");
    }
    (node, outside)
}

fn pod(node: &Namespace, last: u8) -> Namespace {
    let pod = Namespace::new();
    node.plug(&format!("veth{last}"), &pod);
    node.ip(&format!("link set veth{last} master xebec0"));
    pod.ip(&format!("addr add fd42::{last}/64 dev eth0 nodad"));
    pod.ip("route add default via fd42::1");
    pod
}

/// Sends a datagram from one network namespace to another, and returns the source address that the receiver sees.
fn source(from: &Namespace, to: &Namespace, address: &'static str) -> String {
    let server = to.run(move || UdpSocket::bind(address)).expect("bound");
    let client = from.run(|| UdpSocket::bind("[::]:0")).expect("bound");
    server.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
    let mut attempts = (0..20).filter_map(|_| {
        client.send_to(b"x", address).ok()?;
        server.recv_from(&mut [0]).ok()
    });
    let source: IpAddr = attempts.next().expect("it arrives").1.ip();
    source.to_string()
}

#[test]
fn ipv6_pod_traffic_is_routed_between_pods_and_masqueraded_when_it_leaves_the_cluster() {
    if let Some(reason) = testbed::missing(&["ip", "nft", "ip6tables"]) {
        return testbed_core::skip::because(&reason);
    }
    let dir = tempfile::tempdir().expect("a directory");
    let (node, outside) = node(dir.path());
    let (first, second) = (pod(&node, 2), pod(&node, 3));
    let addresses = node.sh("ip -6 address show dev xebec0");
    assert!(!addresses.contains("tentative"), "{addresses}");

    // What was routed has lost one hop.
    second.sh(
        "nft 'table inet t { chain c { type filter hook input priority 0; udp dport 7 ip6 hoplimit != 63 drop; }; }'",
    );
    assert_eq!(source(&first, &second, "[fd42::3]:7"), "fd42::2");
    assert_eq!(source(&first, &outside, "[2001:db8::1]:7"), "2001:db8::2");
    assert_eq!(source(&first, &node, "[fd43::a]:53"), "fd42::2");
    let redirects = first.sh("grep Icmp6InRedirects /proc/thread-self/net/snmp6");
    assert!(redirects.ends_with("\t0\n"), "{redirects}");

    let accept_ra = |device| node.sh(&format!("cat /proc/sys/net/ipv6/conf/{device}/accept_ra"));
    assert_eq!(["uplink", "xebec0", "default"].map(accept_ra), ["2\n", "0\n", "1\n"]);

    let (agent_dir, dns) =
        (dir.path().to_owned(), testbed::network(dir.path(), &["10.42.0.0/24", "fd42::/64"]).cluster_dns);
    let removed = node.block_on(|| async move { super::remove(&agent_dir, &dns).await });
    removed.expect("removed");
    let left = node.sh("ip address; nft list tables; ip6tables-save").to_lowercase();
    assert!(!left.contains("xebec") && !left.contains("fd43::a"), "{left}");
}

#[test]
fn rules_that_the_owner_adds_after_the_start_come_before_the_defaults_for_pods() {
    if let Some(reason) = testbed::missing(&["ip", "nft", "ip6tables"]) {
        return testbed_core::skip::because(&reason);
    }
    let dir = tempfile::tempdir().expect("a directory");
    let (node, outside) = node(dir.path());
    let client = pod(&node, 2);
    let reconcile = || {
        let network = testbed::network(dir.path(), &["10.42.0.0/24", "fd42::/64"]);
        node.block_on(|| async move { testbed::configure(&network).await }).expect("the network");
    };
    let forward = || node.sh("ip6tables -S FORWARD | awk '/^-A/ {print $NF}' | xargs");
    node.ip("addr add 2001:db8::50/64 dev uplink nodad preferred_lft 0");
    node.sh("ip6tables -t nat -A POSTROUTING -s fd42::/64 -j SNAT --to-source 2001:db8::50");
    node.sh("ip6tables -A FORWARD -p udp --dport 8 -j DROP");
    reconcile();
    assert_eq!(forward(), "DROP XEBEC-FORWARD\n");
    assert_eq!(source(&client, &outside, "[2001:db8::1]:7"), "2001:db8::50");
}

#[test]
fn cleanup_removes_the_bandwidth_devices_of_its_own_pods_only() {
    if let Some(reason) = testbed::missing(&["ip"]) {
        return testbed_core::skip::because(&reason);
    }
    let results = tempfile::tempdir().unwrap();
    let record = r#"{"result": {"interfaces": [{"name": "eth0"}, {"name": "bwp1"}]}}"#;
    std::fs::write(results.path().join("xebec-1234-eth0"), record).unwrap();
    let node = Namespace::new();
    node.sh("for name in eth0 bwp1 bwp2; do ip link add $name type bridge; done");
    let removed = node.block_on(|| async move {
        super::cleanup::remove_bandwidth_devices(&crate::kernel::netlink::connect()?, results.path()).await
    });
    removed.unwrap();
    assert_eq!(node.sh("ip -br link show type bridge | cut -d ' ' -f 1"), "eth0\nbwp2\n");
}
