//! Routes to other nodes in a real kernel.

use std::io::{Read, Write};

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::testbed::{Namespace, missing};

/// Bytes each way through the tunnel.
const LENGTH: usize = 64 * 1024;

/// Name, podCIDR and address of each.
fn nodes(all: &[(&str, &str, &str)]) -> Nodes {
    let mut nodes = Nodes::new();
    for (name, cidr, address) in all {
        let node = json!({"metadata": {"name": name}, "spec": {"podCIDR": cidr},
            "status": {"addresses": [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": address}]}});
        upsert(&mut nodes, &serde_json::from_value(node).expect("a Node"));
    }
    nodes
}

/// One round; gives this node's own failure, or else that of a peer.
fn round(node: &Namespace, own: &'static str, nodes: Nodes, source: Source) -> String {
    node.block_on(move || async move {
        let (handle, mut found) = (connect().expect("netlink"), Findings::default());
        let outcome = kernel::reconcile(&handle, &nodes, own, source, &mut found).await;
        match (outcome, found.unreachable) {
            (Err(error), _) => error.to_string(),
            (_, Some(error)) => format!("peer: {error}"),
            _ => String::new(),
        }
    })
}

#[test]
fn a_node_that_lost_its_network_is_forgotten() {
    let mut all = nodes(&[("b", "10.42.1.0/24", "192.0.2.2")]);
    assert_eq!(all.len(), 1);
    let bare = json!({"metadata": {"name": "b"}});
    upsert(&mut all, &serde_json::from_value(bare).expect("a Node"));
    assert!(all.is_empty());
}

#[test]
fn the_kernel_follows_nodes_and_links() {
    if let Some(reason) = missing(&["ip", "bridge"]) {
        skip::because(reason);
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
    let shown = || {
        node.sh("ip route show proto 88 | cut -d ' ' -f 1,3,5; bridge fdb show | grep -o 'dst [0-9.]*' || true")
    };

    assert_eq!(
        listed(&[a, near, far, same_machine]),
        "peer: no route to the node far at 203.0.113.1"
    );
    assert_eq!(shown(), "10.42.1.0/24 192.0.2.2 uplink\n");
    node.ip("route add default via 192.0.2.9");
    assert_eq!(listed(&[a, near, far]), "");
    let both =
        "10.42.1.0/24 192.0.2.2 uplink\n10.42.9.0/24 10.42.9.0 xebec-vxlan\ndst 203.0.113.1\n";
    assert_eq!(shown(), both);

    // A stale checkpoint changes nothing that is there.
    let moved = [("near", near.1, "192.0.2.3"), ("far", far.1, "203.0.113.2")];
    assert_eq!(
        round(&node, "a", nodes(&[a, moved[0]]), Source::Checkpoint),
        ""
    );
    assert_eq!(
        round(&node, "a", nodes(&[a, moved[1]]), Source::Checkpoint),
        ""
    );
    assert_eq!(shown(), both);
    node.ip("link set uplink mtu 1400");
    assert_eq!(listed(&[a, moved[0], moved[1]]), "");
    assert_eq!(
        shown(),
        both.replace("2.2", "2.3").replace("113.1", "113.2")
    );
    assert!(node.sh("ip link show xebec-vxlan").contains("mtu 1350"));
    assert_eq!(listed(&[a, near]), "");
    assert_eq!(shown(), "10.42.1.0/24 192.0.2.2 uplink\n");

    other.ip("link set eth0 down");
    assert_eq!(listed(&[a, near]), "the device uplink has no carrier");
    other.ip("link set eth0 up");
    node.ip("route flush dev uplink");
    assert_eq!(listed(&[a, near]), "no route to the node near at 192.0.2.2");
    node.ip("link set uplink down");
    assert_eq!(listed(&[a, near]), "the device uplink is down");
    assert_eq!(listed(&[a]), "", "a node alone needs no link");
}

/// Two nodes with a router between them that knows nothing of pods.
#[test]
fn pods_behind_a_router_are_reached_through_the_tunnel() {
    if let Some(reason) = missing(&["ip"]) {
        skip::because(reason);
        return;
    }
    let (a, b, router) = (Namespace::new(), Namespace::new(), Namespace::new());
    router.plug("to-a", &a);
    router.plug("to-b", &b);
    router.ip("addr add 192.0.2.254/24 dev to-a");
    router.ip("addr add 203.0.113.254/24 dev to-b");
    router.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("forwarding"));
    let sides = [
        (
            &a,
            "192.0.2.1",
            "192.0.2.254",
            "10.42.0",
            "203.0.113.1",
            "10.42.1",
        ),
        (
            &b,
            "203.0.113.1",
            "203.0.113.254",
            "10.42.1",
            "192.0.2.1",
            "10.42.0",
        ),
    ];
    for (node, own, router, pods, peer, others) in sides {
        node.ip(&format!("addr add {own}/24 dev eth0"));
        node.ip(&format!("route add default via {router}"));
        // Stands for the bridge with its pods.
        node.ip(&format!("addr add {pods}.1/24 dev lo"));
        let (pods, others) = (format!("{pods}.0/24"), format!("{others}.0/24"));
        let both = nodes(&[("own", &pods, own), ("peer", &others, peer)]);
        assert_eq!(round(node, "own", both, Source::Api), "");
    }
    // More than one packet each way, filled to the brim.
    let listener = b.run(|| std::net::TcpListener::bind("10.42.1.1:0").expect("an address"));
    let to = listener.local_addr().expect("it listens");
    let echo = std::thread::spawn(move || {
        let (mut stream, from) = listener.accept().expect("a connection");
        let mut bytes = vec![0; LENGTH];
        stream.read_exact(&mut bytes).expect("all of it");
        stream.write_all(&bytes).expect("it goes back");
        from
    });
    let answer = a.block_on(move || async move {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket
            .bind("10.42.0.1:0".parse().expect("an address"))
            .expect("own");
        let mut stream = socket.connect(to).await.expect("through the tunnel");
        stream.write_all(&[7; LENGTH]).await.expect("it is sent");
        let mut answer = vec![0; LENGTH];
        stream.read_exact(&mut answer).await.expect("all of it");
        answer
    });
    assert_eq!(answer, [7; LENGTH]);
    let from = echo.join().expect("no panic");
    assert_eq!(from.ip().to_string(), "10.42.0.1", "pods see who calls");
}
