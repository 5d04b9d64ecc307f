//! Golden tests of the nftables rulesets that the service proxy renders.

use expect_test::{Expect, expect};
use serde_json::json;

use super::*;
use crate::kernel::ruleset::difference;
use crate::proxy::ProxyMode;
use crate::proxy::plan::{NodeState, Plan};
use crate::services::{ServiceState, SliceInfo};

pub(crate) fn config() -> ProxyConfig {
    ProxyConfig::example(ProxyMode::Nftables, IpFamily::V4)
}

fn state(spec: serde_json::Value, endpoints: &[(&str, &str)]) -> ServiceState {
    let mut state = ServiceState::default();
    let service = json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": spec,
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.80"}]}}});
    let service = serde_json::from_value(service).expect("a Service");
    state.apply_service(ServiceInfo::from_api(&service).expect("complete"));
    let endpoints: Vec<_> = endpoints.iter().map(|(ip, node)| json!({"addresses": [ip], "nodeName": node})).collect();
    let slice = json!({
        "metadata": {"namespace": "ns", "name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": 8080}], "endpoints": endpoints,
    });
    state.apply_slice(SliceInfo::from_api(&serde_json::from_value(slice).expect("a slice")).expect("complete"));
    state
}

/// Checks that the nftables rules for a Service with this `spec`, `endpoints` and `host_ports` differ from those of an empty cluster by
/// exactly `expect`.
fn check(spec: serde_json::Value, endpoints: &[(&str, &str)], host_ports: &[HostPort], expect: Expect) {
    let rules = |state: &ServiceState, host_ports: &[HostPort]| {
        Table::new(&Plan::new(state, None, &config(), &Default::default(), host_ports), &config()).1
    };
    let empty = rules(&ServiceState::default(), &[]);
    let desired = rules(&state(spec, endpoints), host_ports);
    expect.assert_eq(&difference("T", &empty, &desired).concat());
}

#[test]
fn cluster_ip_service_gets_the_expected_nftables_rules() {
    check(
        json!({"clusterIP": "10.43.0.5", "ports": [{"port": 80}]}),
        &[("10.42.0.2", "a"), ("10.42.1.2", "b")],
        &[],
        expect![[r#"
            add chain T svc-4720f9d358-ns/web/tcp/80-44e7248a44
            add rule T svc-4720f9d358-ns/web/tcp/80-44e7248a44 meta l4proto tcp dnat to numgen random mod 2 map { 0 : 10.42.0.2 . 8080, 1 : 10.42.1.2 . 8080 }
            add element T hairpins { 10.42.0.2 . 10.42.0.2 }
            add element T service-ips { 10.43.0.5 . tcp . 80 : goto svc-4720f9d358-ns/web/tcp/80-44e7248a44 }
        "#]],
    );
}

#[test]
fn service_without_endpoints_gets_reject_rules() {
    check(
        json!({"clusterIP": "10.43.0.5", "ports": [{"port": 80, "nodePort": 30080}]}),
        &[],
        &[],
        expect![[r#"
            add element T no-endpoint-ips { 10.43.0.5 . tcp . 80 }
            add element T no-endpoint-node-ports { tcp . 30080 }
        "#]],
    );
}

#[test]
fn cluster_dns_and_headless_services_get_no_rule() {
    check(json!({"clusterIP": "10.43.0.10", "ports": [{"port": 53}]}), &[("10.42.0.2", "a")], &[], expect![[""]]);
    check(json!({"clusterIP": "None", "ports": [{"port": 80}]}), &[("10.42.0.2", "a")], &[], expect![[""]]);
}

#[test]
fn load_balancer_rules_apply_source_ranges_and_the_local_traffic_policy() {
    check(
        json!({"type": "LoadBalancer", "clusterIP": "10.43.0.5", "externalTrafficPolicy": "Local",
               "loadBalancerSourceRanges": ["192.0.2.0/24"], "ports": [{"port": 80, "nodePort": 30080}]}),
        &[("10.42.0.2", "a"), ("10.42.1.2", "b")],
        &[],
        expect![[r#"
            add chain T ext-4720f9d358-ns/web/tcp/80-87dd9c072c
            add chain T lb-4720f9d358-ns/web/tcp/80-104483d7d5
            add chain T local-4720f9d358-ns/web/tcp/80-8f86d44355
            add chain T svc-4720f9d358-ns/web/tcp/80-44e7248a44
            add rule T ext-4720f9d358-ns/web/tcp/80-87dd9c072c ip saddr 10.42.0.0/16 goto svc-4720f9d358-ns/web/tcp/80-44e7248a44
            add rule T ext-4720f9d358-ns/web/tcp/80-87dd9c072c fib saddr type local jump mark-masquerade
            add rule T ext-4720f9d358-ns/web/tcp/80-87dd9c072c fib saddr type local goto svc-4720f9d358-ns/web/tcp/80-44e7248a44
            add rule T ext-4720f9d358-ns/web/tcp/80-87dd9c072c goto local-4720f9d358-ns/web/tcp/80-8f86d44355
            add rule T lb-4720f9d358-ns/web/tcp/80-104483d7d5 ip saddr 192.0.2.0/24 goto ext-4720f9d358-ns/web/tcp/80-87dd9c072c
            add rule T lb-4720f9d358-ns/web/tcp/80-104483d7d5 ip saddr 192.0.2.80/32 goto ext-4720f9d358-ns/web/tcp/80-87dd9c072c
            add rule T lb-4720f9d358-ns/web/tcp/80-104483d7d5 drop
            add rule T local-4720f9d358-ns/web/tcp/80-8f86d44355 meta l4proto tcp dnat to numgen random mod 1 map { 0 : 10.42.0.2 . 8080 }
            add rule T svc-4720f9d358-ns/web/tcp/80-44e7248a44 meta l4proto tcp dnat to numgen random mod 2 map { 0 : 10.42.0.2 . 8080, 1 : 10.42.1.2 . 8080 }
            add element T hairpins { 10.42.0.2 . 10.42.0.2 }
            add element T service-ips { 10.43.0.5 . tcp . 80 : goto svc-4720f9d358-ns/web/tcp/80-44e7248a44, 192.0.2.80 . tcp . 80 : goto lb-4720f9d358-ns/web/tcp/80-104483d7d5 }
            add element T service-node-ports { tcp . 30080 : goto ext-4720f9d358-ns/web/tcp/80-87dd9c072c }
        "#]],
    );
}

#[test]
fn service_with_session_affinity_gets_the_expected_nftables_rules() {
    check(
        json!({"clusterIP": "10.43.0.5", "sessionAffinity": "ClientIP", "ports": [{"port": 80}]}),
        &[("10.42.0.2", "a"), ("10.42.1.2", "b")],
        &[],
        expect![[r#"
            add set T clients10800s-4720f9d358-10.42.0.2/8080-ns/web/tcp/80 { type ipv4_addr; flags dynamic, timeout; timeout 10800s; }
            add set T clients10800s-4720f9d358-10.42.1.2/8080-ns/web/tcp/80 { type ipv4_addr; flags dynamic, timeout; timeout 10800s; }
            add chain T ep-4720f9d358-10.42.0.2/8080-ns/web/tcp/80-f9778c5036
            add chain T ep-4720f9d358-10.42.1.2/8080-ns/web/tcp/80-e641e8820f
            add chain T svc-4720f9d358-ns/web/tcp/80-0b99c0be88
            add rule T ep-4720f9d358-10.42.0.2/8080-ns/web/tcp/80-f9778c5036 update @clients10800s-4720f9d358-10.42.0.2/8080-ns/web/tcp/80 { ip saddr }
            add rule T ep-4720f9d358-10.42.0.2/8080-ns/web/tcp/80-f9778c5036 meta l4proto tcp dnat to 10.42.0.2:8080
            add rule T ep-4720f9d358-10.42.1.2/8080-ns/web/tcp/80-e641e8820f update @clients10800s-4720f9d358-10.42.1.2/8080-ns/web/tcp/80 { ip saddr }
            add rule T ep-4720f9d358-10.42.1.2/8080-ns/web/tcp/80-e641e8820f meta l4proto tcp dnat to 10.42.1.2:8080
            add rule T svc-4720f9d358-ns/web/tcp/80-0b99c0be88 ip saddr @clients10800s-4720f9d358-10.42.0.2/8080-ns/web/tcp/80 goto ep-4720f9d358-10.42.0.2/8080-ns/web/tcp/80-f9778c5036
            add rule T svc-4720f9d358-ns/web/tcp/80-0b99c0be88 ip saddr @clients10800s-4720f9d358-10.42.1.2/8080-ns/web/tcp/80 goto ep-4720f9d358-10.42.1.2/8080-ns/web/tcp/80-e641e8820f
            add rule T svc-4720f9d358-ns/web/tcp/80-0b99c0be88 numgen random mod 2 vmap { 0 : goto ep-4720f9d358-10.42.0.2/8080-ns/web/tcp/80-f9778c5036, 1 : goto ep-4720f9d358-10.42.1.2/8080-ns/web/tcp/80-e641e8820f }
            add element T hairpins { 10.42.0.2 . 10.42.0.2 }
            add element T service-ips { 10.43.0.5 . tcp . 80 : goto svc-4720f9d358-ns/web/tcp/80-0b99c0be88 }
        "#]],
    );
}

#[test]
fn nftables_rules_forward_a_host_port_to_its_pod_with_and_without_a_host_ip() {
    let host_port = |host_ip: Option<&str>| HostPort {
        host_ip: host_ip.map(|ip| ip.parse().expect("address")),
        host_port: 8080,
        protocol: crate::services::Protocol::Tcp,
        pod_ip: "10.42.0.9".parse().expect("address"),
        container_port: 80,
    };
    let service = json!({"clusterIP": "None"});
    check(
        service,
        &[],
        &[host_port(None), host_port(Some("127.0.0.1"))],
        expect![[r#"
            add chain T host-tcp/8080-10.42.0.9/80-0669f50396
            add rule T host-tcp/8080-10.42.0.9/80-0669f50396 meta l4proto tcp dnat to 10.42.0.9:80
            add element T hairpins { 10.42.0.9 . 10.42.0.9 }
            add element T host-ports { tcp . 8080 : goto host-tcp/8080-10.42.0.9/80-0669f50396 }
            add element T service-ips { 127.0.0.1 . tcp . 8080 : goto host-tcp/8080-10.42.0.9/80-0669f50396 }
        "#]],
    );
}

#[test]
fn load_balancer_at_all_addresses_leaves_the_nodes_own_loopback_ports_alone() {
    let own = NodeState { at_localhost: true, ..NodeState::default() };
    for (port, is_served) in [(80, true), (53, false), (6444, false), (10_248, false)] {
        let mut state =
            state(json!({"type": "LoadBalancer", "clusterIP": "10.43.0.5", "ports": [{"port": port}]}), &[]);
        let service = state.service("ns", "web").expect("there").as_ref().clone();
        state.apply_service(ServiceInfo { at_node_addresses: true, granted_ports: None, ..service });
        let plan = Plan::new(&state, None, &config(), &own, &[]);
        let mut addresses = plan.services.values().flatten().flat_map(|planned| &planned.service.load_balancer_ips);
        assert_eq!(addresses.any(IpAddr::is_loopback), is_served, "{port}");
    }
}

#[test]
fn load_balancer_is_served_at_a_nodes_own_addresses_only_if_its_node_selector_matches() {
    let (addresses, labels) = ([[192, 0, 2, 7].into()].into(), [("a".into(), "b".into())].into());
    let own = NodeState { at_localhost: true, addresses, labels, ..NodeState::default() };
    for (selector, expected) in [(None, 3), (Some("a=b"), 3), (Some("a=c"), 1), (Some("a=b,c=d"), 1)] {
        let mut conditions =
            vec![json!({"type": "xebec.io/LoadBalancer", "status": "True", "reason": "NodeAddresses"})];
        conditions.extend(
            selector.map(|labels| json!({"type": "xebec.io/NodeSelector", "status": "True", "message": labels})),
        );
        let ingress = json!([{"ip": "192.0.2.9", "ports": [{"port": 80, "protocol": "TCP"}]}]);
        let service = json!({"metadata": {"namespace": "ns", "name": "web"},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.43.0.5", "ports": [{"port": 80}]},
            "status": {"conditions": conditions, "loadBalancer": {"ingress": ingress}}});
        let mut state = ServiceState::default();
        state.apply_service(ServiceInfo::from_api(&serde_json::from_value(service).unwrap()).unwrap());
        let plan = Plan::new(&state, None, &config(), &own, &[]);
        let served = plan.services.values().flatten().flat_map(|planned| &planned.service.load_balancer_ips);
        assert_eq!(served.count(), expected, "{selector:?}");
    }
}

#[test]
fn long_service_names_get_distinct_chain_names() {
    let long = "n".repeat(63);
    let service = |name: &str| ServiceInfo {
        namespace: long.clone(),
        name: format!("{}{name}", "s".repeat(62)),
        ..state(json!({}), &[]).service("ns", "web").expect("there").as_ref().clone()
    };
    let port = ServicePort { name: String::new(), protocol: crate::services::Protocol::Tcp, port: 80, node_port: 0 };
    let (one, two) = (Names::new(&service("a"), &port).chain("svc"), Names::new(&service("b"), &port).chain("svc"));
    assert!(one.len() <= names::MAX_NAME_BYTES && one != two, "{one} {two}");
}

#[test]
fn cluster_dns_is_proxied_like_any_service_if_it_has_a_selector_or_built_in_dns_is_off() {
    let has_rules = |selector: serde_json::Value, cluster_dns: bool| {
        let spec = json!({"clusterIP": "10.43.0.10", "selector": selector, "ports": [{"port": 53}]});
        let mut config = config();
        config.cluster_dns.take_if(|_| !cluster_dns);
        !Plan::new(&state(spec, &[]), None, &config, &Default::default(), &[]).services.is_empty()
    };
    assert!(!has_rules(json!({}), true));
    assert!(has_rules(json!({"k8s-app": "kube-dns"}), true));
    assert!(has_rules(json!({}), false));
}

#[test]
fn another_proxy_can_translate_the_address_of_the_cluster_dns() {
    for services in [true, false] {
        let config = ProxyConfig { services, ..config() };
        let state = state(json!({"clusterIP": "10.43.0.10", "selector": {"k8s-app": "kube-dns"}}), &[]);
        let plan = Plan::new(&state, None, &config, &Default::default(), &[]);
        let rules = format!("{:?}", base::base_rules(&plan, &config));
        assert_eq!(rules.contains("dnat to 10.43.0.10"), services);
    }
}
