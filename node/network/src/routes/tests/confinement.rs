//! Tests, with real packets, what may enter the VXLAN tunnel, and where the tunnel may lead.

use std::net::UdpSocket;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};

use super::cluster::{BOTH, Cluster, Node, V4, eventually, router};
use super::paths::{behind_nat, filter, on_a_switch, start};
use super::*;

fn switch() -> Namespace {
    let switch = Namespace::new();
    switch.ip("link add switch up type bridge");
    switch
}

fn join_vpn(vpn: &Namespace, node: &Node, n: u8, mtu: u32) {
    node.host.plug("wg0", vpn);
    vpn.sh(&format!("ip link set eth0 down; ip link set eth0 name to-{n}; ip link set to-{n} master switch up"));
    node.host.sh(&format!("ip link set wg0 mtu {mtu}; ip addr add 198.51.100.{n}/24 dev wg0"));
}

fn tunnel_stays_in_a_vpn(pod_cidrs: &'static [&'static str], mtu: u32) {
    let Some(cluster) = Cluster::new(Backend::Vxlan, pod_cidrs) else {
        return;
    };
    let (public, vpn) = (switch(), switch());
    public.ip("addr add 192.0.2.9/24 dev switch");
    let mut nodes = [1, 2].map(|n| {
        let mut node = cluster.node(n, &public, &[&format!("192.0.2.{n}/24")], Some(&format!("192.0.2.{n}")));
        public.ip(&format!("link set to-{n} master switch"));
        node.host.ip("route add default via 192.0.2.9");
        join_vpn(&vpn, &node, n, mtu);
        node.config.interface = Some("wg0".into());
        node
    });
    start(&cluster, &mut nodes);
    let [a, b] = &mut nodes;
    a.shows("dst 198.51.100.2");
    b.shows("dst 198.51.100.1");
    a.reaches(b);
    public.sh("nft 'table bridge t { chain c { type filter hook prerouting priority 0; meta l4proto { tcp, udp } counter; }; }'");
    let assert_no_leak = |a: &Node, when: &str| {
        assert!(b.serve(&a.pod, b.pod_ips[0]).is_err(), "{when}");
        assert!(public.sh("nft list ruleset").contains("packets 0 "), "{when}");
    };

    vpn.ip("link set to-2 nomaster");
    eventually("the condition", || a.broken().is_some() || !a.shown().contains("dst 198."), || a.shown());
    assert_no_leak(a, "the VPN passes nothing");
    assert!(a.broken().is_some_and(|message| message.contains("VXLAN uses only wg0")));
    vpn.ip("link set to-2 master switch");

    a.stop();
    a.host.ip("link del wg0");
    assert_no_leak(a, "the interface is deleted while the agent is down");
    cluster.start(a);
    eventually("the check", || format!("{:?}", a.health.problems()).contains("wg0"), || a.shown());
    assert_no_leak(a, "the agent has started without the interface");
    assert!(b.shown().contains("dst 198.51.100.1"), "{}", b.shown());
    join_vpn(&vpn, a, 1, mtu);
    a.reaches(b);
    assert!(public.sh("nft list ruleset").contains("packets 0 "));
}

#[test]
fn tunnel_stays_on_the_named_interface_and_returns_with_it() {
    tunnel_stays_in_a_vpn(V4, 1420);
}

#[test]
fn tunnel_stays_on_a_named_interface_that_is_too_small_for_ipv6_and_vxlan() {
    tunnel_stays_in_a_vpn(BOTH, 1280);
}

#[test]
fn existing_device_is_bound_when_an_interface_is_named_and_released_afterwards() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, V4) else {
        return;
    };
    let (_switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    for interface in [None, Some("eth0"), None] {
        nodes[0].config.interface = interface.map(str::to_owned);
        start(&cluster, &mut nodes);
        let state = || nodes[0].host.sh("ip -d link show type vxlan") + &nodes[0].shown();
        let follows = |part| state().contains(part) == interface.is_some();
        eventually("it follows", || state().contains("dst ") && follows("dev eth0") && follows("unreachable"), state);
        nodes[0].reaches(&nodes[1]);
    }
}

#[test]
fn host_that_is_no_node_can_send_into_the_tunnel_only_without_the_filter() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, V4) else {
        return;
    };
    let (switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    switch.ip("addr add 192.0.2.9/24 dev switch");
    let listener = nodes[1].pod.run(|| UdpSocket::bind("0.0.0.0:9")).expect("a port");
    listener.set_read_timeout(Some(Duration::from_secs(2))).expect("a timeout");
    let socket = switch.run(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
    // From 10.42.1.9 to UDP port 9 of the second node's pod.
    let inner = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0x63, 0x73, 10, 42, 1, 9, 10, 42, 2, 2, 0, 9, 0, 9, 0, 8, 0, 0];
    let packet = vxlan::encapsulate([2; 6], [0x0e, 0x58, 10, 42, 2, 0], &inner);
    let arrives = || socket.send_to(&packet, ("192.0.2.2", vxlan::PORT)).is_ok() && listener.recv(&mut [0]).is_ok();
    start(&cluster, &mut nodes);
    nodes.iter().for_each(Node::settles);
    nodes[0].reaches(&nodes[1]);
    assert!(!arrives());

    // Without a master, the checkpoint restores a lost list, and an outdated one takes no address away.
    nodes[1].stop();
    nodes[1].host.sh("nft flush ruleset");
    let (a, b) = (("n1", "10.42.1.0/24", "192.0.2.1"), ("n2", "10.42.2.0/24", "192.0.2.2"));
    for saved in [super::nodes(&[a, b]), super::nodes(&[b])] {
        let config = nodes[1].config.clone();
        nodes[1].host.block_on(move || async move {
            let mut reconciler = Reconciler::new(&config).expect("netlink");
            reconciler.round(&saved, Source::Checkpoint, &plan::Findings::new()).await.expect("a round");
        });
        assert!(nodes[1].serve(&nodes[0].pod, nodes[1].pod_ips[0]).is_ok());
        assert!(!arrives());
    }

    nodes[1].config.vxlan_filter = false;
    cluster.start(&mut nodes[1]);
    eventually("it arrives", arrives, || nodes[1].shown());
}

fn awaits_trial(node: &Node, expected: &str) {
    let trial = || node.published.borrow().as_ref().and_then(|published| published.trial.clone());
    eventually(expected, || trial().as_deref() == Some(expected), || format!("{:?}", trial()));
}

#[test]
fn node_with_a_secondary_address_passes_the_filter_and_its_trial() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, V4) else {
        return;
    };
    let (_switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    nodes[0].host.sh("ip -4 addr flush dev eth0; for n in 101 1; do ip addr add 192.0.2.$n/24 dev eth0; done");
    start(&cluster, &mut nodes);
    nodes.iter().for_each(Node::settles);
    assert!(nodes[1].serve(&nodes[0].pod, nodes[1].pod_ips[0]).is_ok());
    assert_eq!(nodes[0].broken(), None);

    nodes.iter_mut().for_each(|node| node.config.vxlan_filter = false);
    start(&cluster, &mut nodes);
    awaits_trial(&nodes[0], "passed");
}

#[test]
fn node_that_has_its_external_ip_sends_from_it_to_a_node_outside_its_private_network() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, V4) else {
        return;
    };
    let switch = switch();
    let rented = cluster.node(1, &switch, &["192.0.2.1/24"], Some("203.0.113.1"));
    rented.host.ip("addr add 203.0.113.1/24 dev eth0");
    let mut nodes = [rented, cluster.node(2, &switch, &["203.0.113.2/24"], None)];
    switch.sh("for n in 1 2; do ip link set to-$n master switch; done");
    filter(&switch, "ip saddr != 203.0.113.0/24 drop");
    start(&cluster, &mut nodes);
    nodes[0].reaches(&nodes[1]);
    let uses_external_ip = |node: &Node| node.published.borrow().as_ref().is_some_and(|own| own.uses_external_ip);
    assert_eq!(nodes.each_ref().map(uses_external_ip), [false, true]);
}

#[test]
fn trial_finds_the_node_whose_nat_sends_from_another_address_than_its_external_ip() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, V4) else {
        return;
    };
    let (routers, mut nodes) = behind_nat(&cluster, 2);
    routers[1].sh("nft 'flush chain ip t o; add rule ip t o oifname eth0 snat to 203.0.113.9'");
    nodes.iter_mut().for_each(|node| node.config.vxlan_filter = false);
    start(&cluster, &mut nodes);
    awaits_trial(&nodes[0], "dropped by n2");
    awaits_trial(&nodes[1], "passed");
    nodes[0].reaches(&nodes[1]);
}

#[test]
fn client_outside_the_pod_network_reaches_the_pods_of_other_nodes() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, BOTH) else {
        return;
    };
    let (_switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    let client = router();
    nodes[0].host.plug("vpn", &client);
    nodes[0].host.sh("ip addr add 10.8.0.1/24 dev vpn; ip addr add fd08::1/64 dev vpn");
    client.sh("ip addr add 10.8.0.2/24 dev eth0; ip addr add fd08::2/64 dev eth0");
    client.sh("ip route add default via 10.8.0.1; ip route add default via fd08::1");
    start(&cluster, &mut nodes);
    nodes.iter().for_each(Node::settles);
    nodes[0].reaches(&nodes[1]);
    let seen = nodes[1].pod_ips.iter().map(|to| nodes[1].serve(&client, *to).expect("it connects"));
    assert_eq!(cluster_settings::joined(seen), "10.42.1.0,fd42:0:0:1::1");
}

#[test]
fn tailscale_cannot_choose_the_pod_network_as_its_path() {
    let Some(cluster) = Cluster::new(Backend::Vxlan, V4) else {
        return;
    };
    let (_switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    start(&cluster, &mut nodes);
    nodes[0].reaches(&nodes[1]);
    for (mark, to, passes) in [(0x80000, "10.42.2.1", false), (0x80000, "192.0.2.2", true), (0, "10.42.2.1", true)] {
        let socket = nodes[0].host.run(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
        setsockopt(&socket, sockopt::Mark, &mark).expect("a mark");
        assert_eq!(socket.send_to(&[0], (to, 41641)).is_ok(), passes, "{mark:#x} to {to}");
    }
}
