//! Tests that evaluate connections against NetworkPolicies. Each policy is first converted from its API form and passed through the wire
//! format.

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, from_value, json};

use crate::{Connection, Endpoint, Explanation, Namespace, Pod, Protocol, State, Update};

const DB: &str = "10.0.0.1";
const API: &str = "10.0.0.2";
const FOREIGN_API: &str = "10.0.1.1";
const OUTSIDE: &str = "192.0.2.1";
const DNS: &str = "10.43.0.10";

fn pod(namespace: &str, name: &str, ip: &str) -> Value {
    json!({
        "metadata": {"namespace": namespace, "name": name, "labels": {"app": name}},
        "spec": {"containers": [{"name": "c", "ports": [{"name": name, "containerPort": 80}]}]},
        "status": {"podIP": ip, "podIPs": [{"ip": ip}]},
    })
}

fn record(pod: Value) -> Pod {
    Pod::from(&from_value::<core::Pod>(pod).unwrap())
}

/// Builds a test cluster with the given policy specs for the pod `a/db`.
fn cluster(specs: &[Value]) -> State {
    let pods = [("a", "db", DB), ("a", "api", API), ("b", "api", FOREIGN_API)];
    let pods = pods.map(|(namespace, name, ip)| record(pod(namespace, name, ip)));
    let dns = Pod::cluster_dns(vec![DNS.parse().unwrap()]);
    let namespaces = ["a", "b", "kube-system"]
        .map(|name| Namespace { name: name.into(), labels: [("team".into(), name.into())].into() });
    let policies = specs.iter().enumerate().map(|(index, spec)| {
        let metadata = json!({"namespace": "a", "name": format!("p{index}")});
        let mut policy = json!({"metadata": metadata, "spec": spec});
        policy["spec"]["podSelector"] = json!({"matchLabels": {"app": "db"}});
        Update::Policy((&from_value::<NetworkPolicy>(policy).unwrap()).into())
    });
    let mut state = State::default();
    let pods = pods.into_iter().chain([dns]).map(Update::Pod);
    for update in pods.chain(namespaces.map(Update::Namespace)).chain(policies) {
        let sent = from_value(serde_json::to_value(&update).unwrap()).unwrap();
        assert!(state.apply(sent));
        assert!(!state.apply(update), "it was sent whole");
    }
    state
}

fn explain<'a>(state: &'a State, from: &str, to: &str, port: u16) -> Explanation<'a> {
    let at = |ip: &str| {
        let ip = ip.parse().unwrap();
        let pod = state.pods.values().find(|pod| pod.ips.contains(&ip));
        Endpoint { ip, pod }
    };
    state.explain(Connection { from: at(from), to: at(to), protocol: Protocol::Tcp, port, is_from_own_node: false })
}

#[test]
fn policy_peers_select_the_same_pods_and_addresses_in_ingress_and_egress_rules() {
    let (api, b) = (json!({"matchLabels": {"app": "api"}}), json!({"matchLabels": {"team": "b"}}));
    let not_a = json!({"matchExpressions": [{"key": "team", "operator": "NotIn", "values": ["a"]}]});
    let block = |cidr: &str, except: &[&str]| json!([{"ipBlock": {"cidr": cidr, "except": except}}]);
    let table: [(Value, &[&str]); 12] = [
        (json!([]), &[API, FOREIGN_API, OUTSIDE, DNS]),
        (json!([{"podSelector": {}}]), &[API]),
        (json!([{"namespaceSelector": {}}]), &[API, FOREIGN_API, DNS]),
        (json!([{"namespaceSelector": not_a}]), &[FOREIGN_API, DNS]),
        (json!([{"namespaceSelector": b, "podSelector": api}]), &[FOREIGN_API]),
        (json!([{"namespaceSelector": b}, {"podSelector": api}]), &[API, FOREIGN_API]),
        (block("0.0.0.0/0", &["10.0.0.0/8"]), &[OUTSIDE]),
        (block("010.0.0.9/24", &[]), &[API]),
        (block("::/0", &[]), &[]),
        (block("wrong", &[]), &[]),
        (block("0.0.0.0/0", &["wrong"]), &[]),
        (json!([{}]), &[]),
    ];
    for (peers, allowed) in table {
        let spec = json!({"ingress": [{"from": peers}], "egress": [{"to": peers}]});
        let state = cluster(&[spec]);
        for other in [API, FOREIGN_API, OUTSIDE, DNS] {
            for (from, to) in [(other, DB), (DB, other)] {
                let found = explain(&state, from, to, 80);
                assert_eq!(found.is_allowed(), allowed.contains(&other), "{peers}: {found}");
            }
        }
    }
}

#[test]
fn ports_in_network_policy_rules_are_matched_against_the_destination_port() {
    let table: [(Value, &[u16]); 7] = [
        (json!({"port": 80}), &[80]),
        (json!({"port": 80, "endPort": 81}), &[80, 81]),
        (json!({"protocol": "TCP"}), &[79, 80, 81, 82]),
        (json!({"protocol": "UDP", "port": 80}), &[]),
        (json!({"protocol": "QUIC"}), &[]),
        (json!({"port": "api"}), &[80]),
        (json!({"port": "db"}), &[]),
    ];
    for (port, allowed) in table {
        let state = cluster(&[json!({"egress": [{"ports": [port]}]})]);
        for number in 79..=82 {
            let found = explain(&state, DB, API, number);
            assert_eq!(found.is_allowed(), allowed.contains(&number), "{found}");
        }
    }
}

#[test]
fn a_policy_isolates_only_the_directions_in_its_policy_types() {
    let table = [
        (json!({}), false, true),
        (json!({"policyTypes": ["Egress"]}), true, false),
        (json!({"policyTypes": ["Ingress", "Egress"]}), false, false),
        (json!({"policyTypes": ["Ingress"], "egress": [{"to": [{}]}]}), false, true),
    ];
    for (spec, into, out) in table {
        let state = cluster(&[spec]);
        assert_eq!(explain(&state, API, DB, 80).is_allowed(), into);
        assert_eq!(explain(&state, DB, API, 80).is_allowed(), out);
        assert!(explain(&state, DB, DB, 80).is_allowed());
    }
}

#[test]
fn network_policies_are_additive_and_the_explanation_names_each_rule() {
    let rules = json!([
        {"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]},
        {"from": [{"podSelector": {"matchLabels": {"app": "api"}}}], "ports": [{"port": 80}]},
    ]);
    let state = cluster(&[json!({}), json!({"ingress": rules})]);
    let expected = "\
a/api (10.0.0.2) to a/db (10.0.0.1), TCP port 80: allowed
  egress from the source: allowed, no policy isolates the pod
  ingress to the destination: allowed
    NetworkPolicy a/p0 isolates the pod and has no rules
    NetworkPolicy a/p1 isolates the pod
      spec.ingress[0] does not match the source: from 192.0.2.0/24, on any port
      spec.ingress[1] allows it: from pods with app=api in namespace a, on TCP port 80
";
    assert_eq!(explain(&state, API, DB, 80).to_string(), expected);
}

#[test]
fn addresses_of_finished_pods_and_host_network_pods_are_ignored_for_network_policies() {
    assert_eq!(record(pod("a", "db", DB)).ips.len(), 1);
    let changes = [
        ("spec", "hostNetwork", json!(true)),
        ("status", "phase", json!("Failed")),
        ("status", "phase", json!("Succeeded")),
    ];
    for (part, field, value) in changes {
        let mut pod = pod("a", "db", DB);
        pod[part][field] = value;
        assert!(record(pod).ips.is_empty(), "{field}");
    }
}

#[test]
fn policy_needs_dns_pods_if_only_a_selector_allows_the_cluster_dns() {
    let rule = |to: Value, port: u16| json!({"egress": [{"to": to, "ports": [{"protocol": "UDP", "port": port}]}]});
    let pods = |name: &str| json!([{"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": name}}}]);
    let address = DNS.parse().unwrap();
    let usual = || rule(pods("kube-dns"), 53);
    for (specs, expected) in [
        (vec![usual()], 1),
        (vec![usual(), rule(json!([]), 123)], 1),
        (vec![usual(), rule(json!([]), 53)], 0),
        (vec![rule(pods("kube-dns"), 9153)], 0),
        (vec![rule(pods("pi-hole"), 53)], 0),
        (vec![json!({"policyTypes": ["Egress"]})], 0),
    ] {
        assert_eq!(cluster(&specs).policies_that_need_dns_pods(address, true).len(), expected, "{specs:?}");
        assert_eq!(cluster(&specs).policies_that_need_dns_pods(address, false).len(), expected, "{specs:?}");
    }
    let with_block = cluster(&[usual(), rule(json!([{"ipBlock": {"cidr": "0.0.0.0/0"}}]), 53)]);
    assert_eq!(with_block.policies_that_need_dns_pods(address, true).len(), 0);
    assert_eq!(with_block.policies_that_need_dns_pods(address, false).len(), 1);
}
