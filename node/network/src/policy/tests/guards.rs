//! Tests that a pod can send packets only from its own addresses, and only through the node's IP routing. Each test first shows that the
//! attempted bypass works while there are no policies.

use std::net::{Ipv6Addr, SocketAddrV6, UdpSocket};

use super::*;

/// Sends UDP datagrams from the address `source` in the pod `from` to the address `to`. Returns whether one arrives in the pod `receiver`
/// within `limit`.
fn arrives(from: &Host, source: &str, receiver: &Host, to: &str, limit: Duration) -> bool {
    let any = if to.contains(':') { "[::]:0" } else { "0.0.0.0:0" };
    let listener = receiver.net.run(move || UdpSocket::bind(any)).expect("a port");
    let port = listener.local_addr().expect("bound").port();
    let (source, to) = (source.to_owned(), to.parse().expect("an address"));
    let (socket, to) = from.net.run(move || {
        let device = nix::net::if_::if_nametoindex("eth0").unwrap_or(0);
        let to = match to {
            IpAddr::V6(ip) => SocketAddrV6::new(ip, port, 0, device).into(),
            IpAddr::V4(_) => SocketAddr::new(to, port),
        };
        (UdpSocket::bind((source, 0)).expect("a port"), to)
    });
    socket.set_broadcast(true).expect("an option");
    listener.set_read_timeout(Some(SILENCE)).expect("an option");
    let deadline = Instant::now() + limit;
    loop {
        let _ = socket.send_to(b"!", to);
        let has_arrived = listener.recv(&mut [0; 8]).is_ok();
        if has_arrived || Instant::now() > deadline {
            return has_arrived;
        }
    }
}

/// Runs `ip -brief` with the arguments `what` on `host`, and returns the address that it shows for the device.
fn own(host: &Host, what: &str) -> String {
    let text = host.net.sh(&format!("ip -brief {what}"));
    let word = text.split_whitespace().nth(2).expect("an address");
    word.trim_end_matches("/64").to_owned()
}

fn link_local(host: &Host) -> String {
    let query = "-6 addr show dev eth0 scope link";
    eventually("a link-local address", || host.net.sh(&format!("ip {query}")).contains("fe80"));
    let address = own(host, query);
    address.parse::<Ipv6Addr>().expect("an address").to_string()
}

#[test]
fn network_policies_also_apply_to_frames_that_the_bridge_forwards_directly_between_pods() {
    if !can_run() {
        return;
    }
    for bridge_netfilter in [false, true] {
        let (node, [a, b, c], [client, server, other]) = three_pods(bridge_netfilter);
        let agent = node.start_agent();
        let (mac, gateway) = (own(&server, "link show eth0"), own(&node.host, "link show xebec0"));
        // The client's addresses, and neighbors that need no question.
        other.net.sh(&format!(
            "set -e; ip addr add 10.42.0.2/32 dev lo; ip addr add fd42::2/128 dev lo
             ip neigh add 10.42.0.3 lladdr {gateway} dev eth0; ip neigh add fd42::3 lladdr {gateway} dev eth0
             ip neigh add fe80::99 lladdr {mac} dev eth0"
        ));
        server.net.ip("addr add fe80::99/64 dev eth0 nodad");
        let link_local = link_local(&server);
        let ways = [
            ("10.42.0.2", "10.42.0.3"),
            ("fd42::2", "fd42::3"),
            ("10.42.0.4", "10.42.0.255"),
            ("10.42.0.4", "255.255.255.255"),
            ("10.42.0.4", "224.0.0.1"),
            ("fd42::4", "ff02::1"),
            ("::", "ff02::1"),
            ("::", &link_local),
            ("fd42::4", "fe80::99"),
        ];
        let no_egress = json!({"podSelector": {"matchLabels": {"app": "other"}}, "policyTypes": ["Egress"]});
        let policies = [None, Some(only_client_to_server()), Some(policy("a", "other", &no_egress))];
        for policy in policies {
            agent.snapshot(&[&a, &b, &c].into_iter().chain(&policy).collect::<Vec<_>>());
            let limit = if policy.is_none() { TIMEOUT } else { SILENCE };
            for (source, to) in ways {
                let has_arrived = arrives(&other, source, &server, to, limit);
                assert_eq!(has_arrived, policy.is_none(), "{source} to {to} with {policy:?}");
            }
        }
        assert!(arrives(&client, "10.42.0.2", &server, "10.42.0.255", TIMEOUT), "neither is isolated");
    }
}

#[test]
fn under_a_network_policy_a_pod_cannot_claim_an_ip_or_mac_address_that_is_not_its_own() {
    if !can_run() {
        return;
    }
    let (node, [a, b, c], [client, server, other]) = three_pods(false);
    let agent = node.start_agent();
    other.net.sh("ip addr add 10.42.0.99/32 dev eth0; ip addr add fd42::99/128 dev eth0 nodad preferred_lft 0");
    for policy in [None, Some(only_client_to_server())] {
        agent.snapshot(&[&a, &b, &c].into_iter().chain(&policy).collect::<Vec<_>>());
        let limit = if policy.is_none() { TIMEOUT } else { SILENCE };
        node.host.net.sh("ip neigh flush all; ip -6 neigh flush all");
        for (source, to) in [("0.0.0.0", "10.42.0.99"), ("::", "fd42::99")] {
            assert_eq!(arrives(&node.host, source, &other, to, limit), policy.is_none(), "{to}");
        }
    }
    // With the client's MAC address, the bridge would send it the client's frames.
    other.net.sh(&format!(
        "ip link set eth0 address {}; ip neigh replace 10.42.0.1 lladdr {} dev eth0",
        own(&client, "link show eth0"),
        own(&node.host, "link show xebec0"),
    ));
    assert!(!arrives(&other, "10.42.0.4", &node.host, "10.42.0.1", SILENCE));
    server.reaches(addresses(0, 2), true);
}
