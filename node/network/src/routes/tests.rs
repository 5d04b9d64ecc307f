//! Tests of the routes to other nodes, against a real kernel.

mod cluster;
mod confinement;
mod encryption;
mod paths;

use serde_json::json;

use super::nodes::upsert;
use super::*;
use crate::testbed::{Namespace, missing};

/// Builds nodes from the name, podCIDR and address of each.
fn nodes(all: &[(&str, &str, &str)]) -> Nodes {
    let mut nodes = Nodes::new();
    for (name, cidr, address) in all {
        let node = json!({"metadata": {"name": name}, "spec": {"podCIDR": cidr},
            "status": {"addresses": [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": address}]}});
        upsert(&mut nodes, &serde_json::from_value(node).expect("a Node"));
    }
    nodes
}

/// Runs one round of route reconciliation on the node called `own`. Returns the error of the round if it failed, or else the error about an
/// unreachable peer node, or else an empty string.
fn round(node: &Namespace, own: &'static str, nodes: Nodes, source: Source) -> String {
    node.block_on(move || async move {
        let config = RoutesConfig { node_name: own.into(), ..RoutesConfig::default() };
        let mut reconciler = Reconciler::new(&config).expect("netlink");
        let outcome = reconciler.round(&nodes, source, &plan::Findings::new()).await;
        match (outcome, reconciler.plan.unreachable.take()) {
            (Err(error), _) => error.to_string(),
            (_, Some(error)) => format!("peer: {error}"),
            _ => String::new(),
        }
    })
}

#[test]
fn node_without_pod_cidr_and_addresses_is_removed_from_the_known_nodes() {
    let mut all = nodes(&[("b", "10.42.1.0/24", "192.0.2.2")]);
    assert_eq!(all.len(), 1);
    let bare = json!({"metadata": {"name": "b"}});
    upsert(&mut all, &serde_json::from_value(bare).expect("a Node"));
    assert!(all.is_empty());
}

#[test]
fn kernel_routes_follow_changes_of_nodes_and_links() {
    if let Some(reason) = missing(&["ip", "bridge", "nft"]) {
        testbed_core::skip::because(reason);
        return;
    }
    let (node, other) = (Namespace::new(), Namespace::new());
    node.plug("uplink", &other);
    node.ip("addr add 192.0.2.1/24 dev uplink");
    let a = ("a", "10.42.0.0/24", "192.0.2.1");
    let near = ("near", "10.42.1.0/24", "192.0.2.2");
    let far = ("far", "10.42.9.0/24", "203.0.113.1");
    let same_machine = ("same", "10.42.2.0/24", "192.0.2.1");
    let listed = |all: &[_]| round(&node, "a", nodes(all), Source::Api);
    let shown =
        || node.sh("ip route show proto 88 | cut -d ' ' -f 1,3,5; bridge fdb show | grep -o 'dst [0-9.]*' || true");

    assert_eq!(listed(&[a, near, far, same_machine]), "peer: no route to the node far at 203.0.113.1");
    assert_eq!(shown(), "10.42.1.0/24 192.0.2.2 uplink\n");
    node.ip("route add default via 192.0.2.9");
    assert_eq!(listed(&[a, near, far]), "");
    let both = "10.42.1.0/24 192.0.2.2 uplink\n10.42.9.0/24 10.42.9.0 xebec-vxlan\ndst 203.0.113.1\n";
    assert_eq!(shown(), both);

    // A stale checkpoint changes nothing that is there.
    let moved = [("near", near.1, "192.0.2.3"), ("far", far.1, "203.0.113.2")];
    assert_eq!(round(&node, "a", nodes(&[a, moved[0]]), Source::Checkpoint), "");
    assert_eq!(round(&node, "a", nodes(&[a, moved[1]]), Source::Checkpoint), "");
    assert_eq!(shown(), both);
    node.ip("link set uplink mtu 1400");
    assert_eq!(listed(&[a, moved[0], moved[1]]), "");
    assert_eq!(shown(), both.replace("2.2", "2.3").replace("113.1", "113.2"));
    assert!(node.sh("ip link show xebec-vxlan").contains("mtu 1350"));
    assert_eq!(listed(&[a, near]), "");
    assert_eq!(shown(), "10.42.1.0/24 192.0.2.2 uplink\n");

    other.ip("link set eth0 down");
    assert_eq!(listed(&[a, near]), "peer: the device uplink has no carrier");
    other.ip("link set eth0 up");
    node.ip("route flush dev uplink");
    assert_eq!(listed(&[a, near]), "peer: no route to the node near at 192.0.2.2");
    node.ip("link set uplink down");
    assert_eq!(listed(&[a, near]), "the device uplink is down");
    assert_eq!(listed(&[a]), "", "a node alone needs no link");
}

#[test]
fn routes_checkpoint_keeps_the_node_fields_that_xebec_0_2_reads() {
    let node = json!({"metadata": {"name": "a"}, "spec": {"podCIDRs": ["fd42::/64", "10.42.0.0/24"]},
        "status": {"addresses": [{"type": "InternalIP", "address": "fd00::1"}, {"type": "InternalIP", "address": "192.0.2.1"}]}});
    let mut all = Nodes::new();
    upsert(&mut all, &serde_json::from_value(node).expect("a Node"));
    let saved = serde_json::to_value(&all).expect("JSON");
    assert_eq!([&saved["a"]["pod_cidr"], &saved["a"]["address"]], ["10.42.0.0/24", "192.0.2.1"]);
    assert_eq!(serde_json::from_value::<Nodes>(saved).expect("nodes"), all);
}

#[test]
fn only_a_valid_key_is_accepted_for_the_wireguard_configuration() {
    let body = "A".repeat(42);
    assert!(wireguard::is_key(&format!("{body}A=")));
    for text in [format!("{body}B="), format!("{body}AA"), format!("{body}A=\nAllowedIPs=::/0"), String::new()] {
        assert!(!wireguard::is_key(&text), "{text}");
    }
}

#[test]
fn pod_cidr_that_is_the_machines_lan_is_reported_and_not_routed() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let node = Namespace::new();
    let router = Namespace::new();
    node.plug("uplink", &router);
    node.sh("ip addr add 10.42.1.7/24 dev uplink; ip route add default via 10.42.1.1");
    let expected = "the route to 10.42.1.0/24 on the device uplink overlaps the cluster's range 10.42.1.0/24";
    let all = nodes(&[("a", "10.42.0.0/24", "10.42.1.7"), ("b", "10.42.1.0/24", "10.42.1.8")]);
    assert_eq!(round(&node, "a", all, Source::Api), format!("peer: {expected}"));

    let directory = tempfile::tempdir().unwrap();
    let network = crate::testbed::network(directory.path(), &["10.42.1.0/24"]);
    let configured = node.block_on(|| async move { crate::testbed::configure(&network).await });
    assert_eq!(configured.unwrap_err().to_string(), expected);
    assert!(node.sh("ip route get 10.42.1.1").starts_with("10.42.1.1 dev uplink"));
}

#[test]
fn routes_of_the_machine_that_overlap_a_range_are_found() {
    use rtnetlink::packet_route::route::RouteProtocol;

    use crate::kernel::netlink::{Link, Observed, Route};

    let config = RoutesConfig { service_cidrs: vec!["10.43.0.0/16".parse().unwrap()], ..RoutesConfig::default() };
    for (to, device, is_inside, encloses) in [
        ("10.43.200.0/24", "tun0", true, false),
        ("10.0.0.0/8", "tun0", false, true),
        ("0.0.0.0/1", "tun0", false, false),
        ("10.43.0.10/32", "nodelocaldns", false, false),
        ("10.43.0.0/16", "xebec0", false, false),
    ] {
        let route = Route {
            to: to.parse().unwrap(),
            via: None,
            device: Some(0),
            protocol: RouteProtocol::Static,
            metric: 0,
            mtu: None,
            source: None,
        };
        let link = Link { name: device.into(), ..Link::default() };
        let observed = Observed { links: vec![link], addresses: Vec::new(), routes: vec![route] };
        assert_eq!(overlapping_network(&config, &observed).is_some(), is_inside, "{to}");
        assert_eq!(enclosing_network(&config, &observed).is_some(), encloses, "{to}");
    }
}

#[test]
fn path_that_passes_only_small_packets_is_reported_until_it_is_repaired() {
    let candidates = vec![plan::Candidate { path: plan::Path::Direct, mtu: 1500 }];
    let pod_cidrs = vec!["10.42.1.0/24".parse().unwrap()];
    let peer = plan::Peer { candidates, pod_cidrs, is_ready: true, is_probed: true, ..plan::Peer::default() };
    let mut probing = survey::Survey::new(peer.clone(), plan::Finding::default(), tokio::time::Instant::now());
    for (path_mtu, problems) in [(1400, 0), (1000, 1), (1500, 0)] {
        for _ in 0..12 {
            let probes = probing.advance(probing.due, survey::TIMEOUT, 0).to_vec();
            for (option, _) in probes.iter().enumerate().filter(|(_, sent)| sent.mtu <= path_mtu) {
                probing.answer(0, option, true);
            }
        }
        let findings = plan::Findings::from([(peer.name.clone(), probing.finding)]);
        let broken = publish::broken_paths(&RoutesConfig::default(), std::slice::from_ref(&peer), &findings);
        assert_eq!(broken.len(), problems, "{path_mtu}");
    }
}
