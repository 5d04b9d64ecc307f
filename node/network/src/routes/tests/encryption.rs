//! Tests the backend `wireguard` with real packets. Where the kernel lacks the module, `tests/vm/wireguard.sh` runs these tests in a virtual
//! machine.

use std::time::Instant;

use nix::sys::time::TimeSpec;
use nix::time::ClockId;

use super::cluster::{BOTH, Cluster, Node, V4, eventually};
use super::paths::{behind_nat, filter, on_a_switch, start};
use super::*;

/// The variable that lets a test set the machine's clock.
const MAY_SET_CLOCK: &str = "XEBEC_TEST_MAY_SET_CLOCK";

fn has_wireguard() -> bool {
    Namespace::new().sh("ip link add name trial type wireguard 2>&1 || true").is_empty()
}

fn with_wireguard() -> Option<Cluster> {
    let cluster = Cluster::new(Backend::WireGuard, BOTH)?;
    if !has_wireguard() || node_io::find_program("wg").is_none() {
        testbed_core::skip::because("it needs the kernel module wireguard and the program wg");
        return None;
    }
    Some(cluster)
}

/// Counts three kinds of packets on a switch: those that show the bytes which the pods send, WireGuard's, and all other TCP and UDP.
fn watch_link(switch: &Namespace) {
    filter(
        switch,
        "@th,1024,64 0x0707070707070707 counter comment \"readable\"
        udp dport 51820 counter accept comment \"wireguard\"; udp sport 51820 counter accept comment \"wireguard\"
        meta l4proto { tcp, udp } counter comment \"other\"",
    );
}

/// Returns whether [`watch_link`] has counted a packet of this kind.
fn has_seen(switch: &Namespace, kind: &str) -> bool {
    switch.sh("nft list ruleset").lines().any(|rule| rule.contains(kind) && !rule.contains("packets 0 "))
}

fn assert_is_encrypted(switch: &Namespace) {
    let seen = ["wireguard", "readable", "other"].map(|kind| has_seen(switch, kind));
    assert_eq!(seen, [true, false, false], "{}", switch.sh("nft list ruleset"));
}

/// Gives a NAT router another public address. Its provider drops what the router's forwarded port still sends from the old one. Its MAC
/// address changes too, or its neighbour would still reach it there.
fn move_router(router: &Namespace, public: &str) {
    router.sh("ip -4 addr flush dev eth0 && ip link set eth0 address 02:00:00:00:00:01");
    router.ip(&format!("addr add {public}/24 dev eth0"));
    router.sh(&format!(
        "nft 'table ip provider {{ chain o {{ type filter hook postrouting priority 200; oifname eth0 ip saddr != {public} drop; }}; }}'"
    ));
}

fn assert_recovers(nodes: &[Node; 2], seconds: u64) {
    let begun = Instant::now();
    nodes[1].reaches(&nodes[0]);
    nodes[0].reaches(&nodes[1]);
    let took = begun.elapsed();
    eprintln!("traffic was back after {took:.1?}");
    assert!(took.as_secs() < seconds, "it may take {seconds} s");
}

fn shift_clock(by: TimeSpec) {
    let clock = ClockId::CLOCK_REALTIME;
    clock.set_time(clock.now().expect("the time") + by).expect("the clock is set");
}

#[test]
fn wireguard_without_its_kernel_module_fails_the_health_check_and_adds_no_plain_route() {
    let Some(cluster) = Cluster::new(Backend::WireGuard, V4) else {
        return;
    };
    let (_switch, [mut node, _]) = on_a_switch(&cluster, &["192.0.2.N/24"]);
    cluster.start(&mut node);
    let problems = || format!("{:?}", node.health.problems());
    eventually("the peer is named", || problems().contains("n2 has no WireGuard key"), problems);
    assert_eq!(problems().contains("the kernel has no module wireguard"), !has_wireguard());
    assert!(!node.shown().contains("eth0"));
}

#[test]
fn wireguard_reaches_a_node_behind_nat() {
    let Some(cluster) = with_wireguard() else { return };
    let (routers, mut nodes) = behind_nat(&cluster, 1);
    watch_link(&routers[0]);
    start(&cluster, &mut nodes);
    nodes[0].reaches(&nodes[1]);
    nodes.iter().for_each(Node::settles);
    let peers = |node: &Node| node.host.sh("wg show xebec-wg peers");
    let before = peers(&nodes[0]);

    nodes[1].host.ip("link del xebec-wg");
    cluster.start(&mut nodes[1]);
    nodes[0].reaches(&nodes[1]);
    assert_eq!(peers(&nodes[0]), before, "the key outlasts a restart");

    std::fs::remove_file(nodes[1].config.agent_dir.join("network/wireguard.key")).expect("a key");
    cluster.start(&mut nodes[1]);
    eventually("the old key goes", || !peers(&nodes[0]).contains(&before), || peers(&nodes[0]));
    nodes[1].reaches(&nodes[0]);
    assert_is_encrypted(&routers[0]);
}

#[test]
fn link_shows_what_pods_send_through_vxlan_but_not_through_wireguard() {
    let clusters = with_wireguard().zip(Cluster::new(Backend::Vxlan, BOTH));
    let Some((wireguard, vxlan)) = clusters else { return };
    let [encrypted, plain] = [wireguard, vxlan].map(|cluster| {
        let (switch, mut nodes) = on_a_switch(&cluster, &["192.0.2.N/24", "2001:db8::N/64"]);
        watch_link(&switch);
        start(&cluster, &mut nodes);
        nodes.iter().for_each(Node::settles);
        nodes[0].reaches(&nodes[1]);
        nodes[1].reaches(&nodes[0]);
        switch
    });
    assert_is_encrypted(&encrypted);
    assert!(has_seen(&plain, "readable") && has_seen(&plain, "other"), "{}", plain.sh("nft list ruleset"));
}

#[test]
fn node_behind_nat_follows_a_peer_to_its_new_address_within_seconds() {
    let Some(cluster) = with_wireguard() else { return };
    let (routers, mut nodes) = behind_nat(&cluster, 1);
    watch_link(&routers[0]);
    start(&cluster, &mut nodes);
    nodes.iter().for_each(Node::settles);
    nodes[1].reaches(&nodes[0]);

    move_router(&routers[1], "203.0.113.11");
    cluster.set_external_ip(&nodes[0], "203.0.113.11");
    assert_recovers(&nodes, 10);
    assert_is_encrypted(&routers[0]);
}

#[test]
fn node_behind_nat_follows_a_peer_that_moved_while_its_agent_was_down() {
    let Some(cluster) = with_wireguard() else { return };
    let (routers, mut nodes) = behind_nat(&cluster, 1);
    start(&cluster, &mut nodes);
    nodes.iter().for_each(Node::settles);

    nodes[1].stop();
    move_router(&routers[1], "203.0.113.11");
    cluster.set_external_ip(&nodes[0], "203.0.113.11");
    cluster.start(&mut nodes[1]);
    assert_recovers(&nodes, 120);
}

/// As after a power cut at the home of a machine that has no battery for its clock.
#[test]
fn node_behind_nat_comes_back_although_its_clock_went_back() {
    let Some(cluster) = with_wireguard() else { return };
    if std::env::var_os(MAY_SET_CLOCK).is_none() {
        testbed_core::skip::because(format_args!("it sets the machine's clock, which needs {MAY_SET_CLOCK}"));
        return;
    }
    let (routers, mut nodes) = behind_nat(&cluster, 1);
    watch_link(&routers[0]);
    start(&cluster, &mut nodes);
    nodes.iter().for_each(Node::settles);
    nodes[1].reaches(&nodes[0]);

    let day = TimeSpec::new(24 * 3600, 0);
    nodes[1].stop();
    nodes[1].host.ip("link del xebec-wg");
    move_router(&routers[2], "203.0.113.12");
    shift_clock(-day);
    cluster.start(&mut nodes[1]);
    assert_recovers(&nodes, 100);
    shift_clock(day);
    assert_is_encrypted(&routers[0]);
}
