//! Tests of NetworkPolicy enforcement while pods start and end, agents stop, masters are unreachable, and other programs delete the tables.

use network_policy::{Direction, Key};

use super::*;

fn tables(node: &Node) -> usize {
    node.host.net.sh("nft list tables").matches("xebec-policy").count()
}

#[test]
fn network_policies_apply_before_a_pod_starts_and_a_reused_pod_ip_inherits_no_access() {
    if !can_run() {
        return;
    }
    let (node, [a, b, c], [client, _server, other]) = three_pods(false);
    let (agent, server) = (node.start_agent(), addresses(0, 3));
    agent.hand_in(&b, server);
    assert!(!agent.admits("server", SILENCE * 5), "the policies are not known");
    // The masters have not sent the server yet.
    agent.snapshot(&[&a, &c, &only_client_to_server()]);
    assert!(agent.admits("server", TIMEOUT));
    other.reaches(server, false);
    client.reaches(server, true);
    let gate = agent.gate.clone();
    let denied = node.host.net.block_on(|| async move { gate.denied().await });
    let counted: Vec<_> = denied.into_iter().map(|d| (d.policy, d.direction, d.packets >= 4)).collect();
    assert_eq!(counted, [(Key::new("a", "server"), Direction::Ingress, true)]);

    let flow = client.net.run(|| std::net::UdpSocket::bind("0.0.0.0:0")).expect("a port");
    let echoes = |limit| {
        flow.set_read_timeout(Some(limit)).expect("an option");
        flow.send_to(b"?", "10.42.0.3:80").expect("sent");
        flow.recv(&mut [0; 8]).is_ok()
    };
    assert!(echoes(TIMEOUT) && echoes(TIMEOUT));
    // Another pod gets the client's addresses, while the masters still list the client.
    let heir = pod("a", "heir", &json!({}), 0, 2);
    let link = client.net.sh("ip -brief link show eth0");
    node.record(2, link.split_whitespace().nth(2).expect("a MAC address"), &heir);
    agent.hand_in(&heir, addresses(0, 2));
    assert!(agent.admits("heir", TIMEOUT));
    assert!(!echoes(SILENCE), "the former pod's flow");
    client.reaches(server, false);
    client.reaches(addresses(0, 4), true);
}

#[test]
fn network_policy_rules_outlive_the_agent_and_are_restored_without_a_master() {
    if !can_run() {
        return;
    }
    let (node, [a, b, c], [client, _server, other]) = three_pods(false);
    let is_enforced = || {
        eventually("both tables", || tables(&node) == 2);
        other.reaches(addresses(0, 3), false);
        client.reaches(addresses(0, 3), true);
    };
    let agent = node.start_agent();
    agent.snapshot(&[&a, &b, &c, &only_client_to_server()]);
    node.host.net.sh("nft delete table inet xebec-policy");
    is_enforced();
    drop(agent);
    is_enforced();

    let agent = node.start_agent();
    node.host.net.sh("nft delete table bridge xebec-policy");
    is_enforced();
    drop(agent);
    node.host.net.block_on(crate::policy::remove_rules).expect("removed");
    assert_eq!(tables(&node), 0);
    let agent = node.start_agent();
    is_enforced();
    agent.snapshot(&[]);
    assert_eq!(tables(&node), 0);
}

#[test]
fn built_in_cluster_dns_is_matched_by_policies_that_select_kube_dns_pods() {
    if !can_run() {
        return;
    }
    let (node, [a, b, c], [client, _server, other]) = three_pods(false);
    // As the proxy does where another program has port 53.
    node.host.net.sh("nft 'add table inet dns; add chain inet dns pre { type nat hook prerouting priority -100; }
        add rule inet dns pre ip daddr 10.43.0.10 tcp dport 53 dnat ip to 10.43.0.10:80
        add rule inet dns pre ip6 daddr fd43::a tcp dport 53 dnat ip6 to [fd43::a]:80'");
    let system = json!({"kubernetes.io/metadata.name": "kube-system"});
    let dns =
        json!({"namespaceSelector": {"matchLabels": system}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}});
    let allow = json!({"podSelector": {"matchLabels": {"app": "client"}}, "policyTypes": ["Egress"], "egress": [{"to": [dns], "ports": [{"port": 53}]}]});
    let (allow, deny) = (policy("a", "dns", &allow), policy("a", "deny", &json!({"policyTypes": ["Egress"]})));
    let agent = node.start_agent();
    agent.snapshot(&[&a, &b, &c, &namespace("kube-system", &system), &allow, &deny]);
    for (host, port, allowed) in [(&client, 53, true), (&client, 80, false), (&other, 53, false)] {
        let probes = ["10.43.0.10", "[fd43::a]"].map(|ip| {
            let to = format!("{ip}:{port}").parse().expect("an address");
            Probe { to, udp: false, allowed }
        });
        assert_eq!(host.surprises(probes.into()), []);
    }
}
