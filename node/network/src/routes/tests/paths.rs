//! Tests, with real packets, that pods on different nodes reach each other over every kind of network between the nodes.

use std::net::UdpSocket;
use std::time::Duration;

use super::cluster::{BOTH, Cluster, Node, V4, V6, eventually, router};
use super::*;

/// Creates two nodes that are attached to one switch, and returns the switch's namespace and the nodes. Each node gets `addresses`, with
/// `N` replaced by the node's number.
pub(super) fn on_a_switch(cluster: &Cluster, addresses: &[&str]) -> (Namespace, [Node; 2]) {
    let switch = Namespace::new();
    switch.sh("ip link add switch type bridge; ip link set switch up");
    let nodes = [1, 2].map(|n| {
        let own: Vec<_> = addresses.iter().map(|a| a.replace('N', &n.to_string())).collect();
        let node = cluster.node(n, &switch, &own.iter().map(String::as_str).collect::<Vec<_>>(), None);
        switch.ip(&format!("link set to-{n} master switch"));
        node
    });
    (switch, nodes)
}

pub(super) fn filter(switch: &Namespace, rules: &str) {
    switch.sh(&format!(
        "nft 'flush ruleset; table bridge t {{ chain c {{ type filter hook forward priority 0; {rules}; }}; }}'"
    ));
}

pub(super) fn start(cluster: &Cluster, nodes: &mut [Node; 2]) {
    nodes.iter_mut().for_each(|node| cluster.start(node));
}

/// Creates two nodes with the same InternalIP, each behind a router that translates it to 203.0.113.N. Only the first `known` nodes have
/// that address as their ExternalIP and can be reached at it.
pub(super) fn behind_nat(cluster: &Cluster, known: u8) -> (Vec<Namespace>, [Node; 2]) {
    let mut routers = vec![Namespace::new()];
    routers[0].sh("ip link add switch type bridge; ip link set switch up");
    let nodes = [1, 2].map(|n| {
        let (nat, public) = (router(), format!("203.0.113.{n}"));
        routers[0].plug(&format!("nat-{n}"), &nat);
        routers[0].ip(&format!("link set nat-{n} master switch"));
        let node = cluster.node(n, &nat, &["192.168.0.2/24"], (n <= known).then_some(&public));
        node.host.ip("route add default via 192.168.0.1");
        let inbound = if n <= known { "iifname eth0 dnat to 192.168.0.2;" } else { "" };
        nat.sh(&format!(
            "ip addr add {public}/24 dev eth0; ip addr add 192.168.0.1/24 dev to-{n}
            nft 'table ip t {{ chain i {{ type nat hook prerouting priority -100; {inbound} }}
                chain o {{ type nat hook postrouting priority 100; oifname eth0 masquerade; }}; }}'"
        ));
        routers.push(nat);
        node
    });
    (routers, nodes)
}

#[test]
fn vxlan_replaces_direct_routes_when_the_switch_drops_packets_from_pod_addresses() {
    let Some(cluster) = Cluster::new(Backend::Auto, BOTH) else {
        return;
    };
    let (switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24", "2001:db8::N/64"]);
    start(&cluster, &mut nodes);
    nodes.iter().for_each(Node::settles);
    nodes[0].reaches(&nodes[1]);
    nodes[0].shows("10.42.2.0/24 via 192.0.2.2 dev eth0");
    nodes[0].shows("fd42:0:0:2::/64 via 2001:db8::2 dev eth0");

    // In one direction and one family only.
    filter(&switch, "iifname to-1 ip6 saddr fd42::/56 drop");
    nodes[0].shows("dst 192.0.2.2");
    nodes[1].shows("dst 192.0.2.1");
    nodes[0].reaches(&nodes[1]);

    // With no answer to tell it, a restarted agent keeps the path.
    nodes[1].stop();
    cluster.start(&mut nodes[0]);
    nodes[0].host.sh("ip route flush proto 88");
    nodes[0].shows("10.42.2.0/24 via 10.42.2.0 dev xebec-vxlan");
    nodes[1].reaches(&nodes[0]);
}

#[test]
fn ipv6_only_cluster_is_tunnelled_over_ipv6() {
    let Some(cluster) = Cluster::new(Backend::Auto, V6) else {
        return;
    };
    let (switch, mut nodes) = on_a_switch(&cluster, &["2001:db8::N/64"]);
    filter(&switch, "ip6 saddr fd42::/56 drop");
    start(&cluster, &mut nodes);
    nodes[0].reaches(&nodes[1]);
    nodes[0].shows("dev xebec-vxlan6 dst 2001:db8::2");
}

#[test]
fn route_mtu_is_lowered_when_the_path_silently_drops_large_packets() {
    let Some(cluster) = Cluster::new(Backend::Auto, BOTH) else {
        return;
    };
    let (switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24", "2001:db8::N/64"]);
    switch.ip("link set to-2 mtu 1400");
    start(&cluster, &mut nodes);
    nodes.iter().for_each(|node| node.shows("dev eth0 mtu 1400"));
    nodes[0].reaches(&nodes[1]);
}

#[test]
fn ipv4_and_ipv6_pod_traffic_crosses_an_ipv6_router_with_a_small_mtu() {
    let Some(cluster) = Cluster::new(Backend::Auto, BOTH) else {
        return;
    };
    let between = router();
    let mut nodes = [1, 2].map(|n| {
        let node = cluster.node(n, &between, &[&format!("2001:db8:{n}::2/64")], None);
        between.ip(&format!("addr add 2001:db8:{n}::1/64 dev to-{n}"));
        node.host.ip(&format!("route add default via 2001:db8:{n}::1"));
        node
    });
    between.sh("nft 'table ip6 t { chain c { type filter hook forward priority 0; meta length > 1420 drop; }; }'");
    start(&cluster, &mut nodes);
    nodes.iter().for_each(|node| node.shows("mtu 1350"));
    nodes[0].reaches(&nodes[1]);
}

#[test]
fn vxlan_tunnel_between_nodes_behind_nat_uses_their_external_ips() {
    let Some(cluster) = Cluster::new(Backend::Auto, BOTH) else {
        return;
    };
    let (_routers, mut nodes) = behind_nat(&cluster, 2);
    start(&cluster, &mut nodes);
    nodes.iter().for_each(Node::settles);
    nodes[0].reaches(&nodes[1]);
    nodes[1].shows("dst 203.0.113.1");
}

#[test]
fn tunnel_to_a_node_uses_its_external_ip_when_its_internal_ip_is_unreachable() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, V4) else {
        return;
    };
    let between = router();
    let mut nodes = [1, 2].map(|n| {
        let node = cluster.node(n, &between, &[&format!("192.168.{n}.2/24")], Some(&format!("203.0.113.{n}")));
        node.host.ip(&format!("route add default via 192.168.{n}.1"));
        between.sh(&format!(
            "ip addr add 192.168.{n}.1/24 dev to-{n}
            nft 'table ip t{n} {{ chain r {{ type filter hook prerouting priority -300; ip daddr 192.168.{n}.2 drop; }}
                chain i {{ type nat hook prerouting priority -100; ip daddr 203.0.113.{n} dnat to 192.168.{n}.2; }}
                chain o {{ type nat hook postrouting priority 100; ip saddr 192.168.{n}.2 snat to 203.0.113.{n}; }}; }}'"
        ));
        node
    });
    start(&cluster, &mut nodes);
    nodes[0].reaches(&nodes[1]);
    nodes[0].shows("dst 203.0.113.2");
}

#[test]
fn peer_that_answers_no_probes_is_reached_by_a_direct_route_and_no_tunnel_is_created() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, V4) else {
        return;
    };
    let (_switch, [mut new, old]) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    old.host.ip("route add 10.42.1.0/24 via 192.0.2.1");
    cluster.start(&mut new);
    new.reaches(&old);
    assert!(!new.host.sh("ip link").contains("vxlan"));
}

#[test]
fn pod_traffic_uses_the_configured_network_interface() {
    let Some(cluster) = Cluster::new(Backend::Routes, V4) else {
        return;
    };
    let (switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    for (n, node) in (1..).zip(&mut nodes) {
        node.host.sh("ip link set eth0 down; ip link set eth0 name public; ip link set public up");
        switch.plug(&format!("private-{n}"), &node.host);
        switch.ip(&format!("link set private-{n} master switch"));
        node.host.ip(&format!("addr add 198.51.100.{n}/24 dev eth0"));
        node.host.sh("echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore");
        node.config.interface = Some("eth0".into());
    }
    start(&cluster, &mut nodes);
    nodes[0].shows("via 198.51.100.2 dev eth0");
    nodes[0].reaches(&nodes[1]);
}

#[test]
fn broken_network_path_between_nodes_is_reported_until_it_works_again() {
    let Some(cluster) = Cluster::new(Backend::Auto, V4) else {
        return;
    };
    let (switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    filter(&switch, "ip saddr 10.42.0.0/16 drop; udp dport 8472 drop");
    start(&cluster, &mut nodes);
    eventually("the condition", || nodes[0].broken().is_some(), || nodes[0].shown());
    let message = nodes[0].broken().expect("it is broken");
    assert!(message.starts_with("node n2 does not answer by a plain route or VXLAN (UDP 192.0.2.2:8472)"), "{message}");
    let failing: Vec<_> = nodes[0].health.problems().into_iter().map(|problem| problem.check).collect();
    assert_eq!(failing, ["peer-routes"]);
    filter(&switch, "ip saddr 10.42.0.0/16 drop");
    eventually("its end", || nodes[0].broken().is_none(), || nodes[0].shown());
    nodes[0].reaches(&nodes[1]);
}

#[test]
fn pods_cannot_inject_packets_into_the_vxlan_tunnel() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, V4) else {
        return;
    };
    let (_switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    start(&cluster, &mut nodes);
    nodes.iter().for_each(Node::settles);
    let [a, b] = &mut nodes;
    b.host.ip("route add default via 192.0.2.1");
    a.host.sh("nft 'table ip t { chain c { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }'");
    // From 10.42.1.9 to UDP port 9 of the second node's pod, or of the first's.
    let packet = |n: u8| {
        let header = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0x65 - n, 0x73];
        let ends = [10, 42, 1, 9, 10, 42, n, 2];
        let inner = [&header[..], &ends, &[0, 9, 0, 9, 0, 8, 0, 0]].concat();
        vxlan::encapsulate([2; 6], [0x0e, 0x58, 10, 42, n, 0], &inner)
    };
    let arrives = |from: &Node, at: &Node, n: u8, to: &str| {
        let listener = at.pod.run(|| UdpSocket::bind("0.0.0.0:9")).expect("a port");
        listener.set_read_timeout(Some(Duration::from_secs(2))).expect("a timeout");
        let socket = from.pod.run(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
        socket.send_to(&packet(n), (to, vxlan::PORT)).expect("it is sent");
        listener.recv(&mut [0]).is_ok()
    };
    let tried = |a: &Node, b: &Node| {
        [arrives(a, a, 1, "192.0.2.1"), arrives(a, b, 2, "192.0.2.2"), arrives(a, b, 2, "10.42.2.1")]
    };
    a.host.sh("nft delete table inet xebec-tunnel");
    eventually("the rules come back", || a.host.sh("nft list tables").contains(rules::TABLE), String::new);
    assert_eq!(tried(a, b), [false; 3]);
    for node in [&mut *a, &mut *b] {
        node.stop();
        node.host.sh("nft delete table inet xebec-tunnel");
    }
    eventually("without the rules they arrive", || tried(a, b) == [true; 3], || format!("{:?}", tried(a, b)));
}
