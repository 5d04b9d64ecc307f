//! Golden tests of the iptables chains that the service proxy renders.

use expect_test::{Expect, expect};
use serde_json::json;

use super::*;
use crate::proxy::ProxyMode;
use crate::services::{Protocol, ServiceInfo, ServiceState, SliceInfo};

fn config() -> ProxyConfig {
    ProxyConfig { node_ip: None, ..ProxyConfig::example(ProxyMode::Iptables, IpFamily::V4) }
}

/// Asserts that the iptables rules that a Service adds to those of an empty cluster match `expect`. The tests use the endpoints 10.42.0.2
/// on this node and 10.42.1.2 on another.
fn check(spec: serde_json::Value, endpoints: &[(&str, &str)], host_ports: &[HostPort], expect: Expect) {
    let mut state = ServiceState::default();
    let rules = |state: &ServiceState, host_ports: &[HostPort]| {
        rules_of(&Plan::new(state, None, &config(), &Default::default(), host_ports), &config())
    };
    let empty = rules(&state, &[]);
    let service = json!({"metadata": {"namespace": "ns1", "name": "svc1"}, "spec": spec,
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.80"}]}}});
    let service = serde_json::from_value(service).expect("a Service");
    state.apply_service(ServiceInfo::from_api(&service).expect("complete"));
    let endpoints = endpoints.iter().map(|(ip, node)| json!({"addresses": [ip], "nodeName": node}));
    let slice = json!({
        "metadata": {"namespace": "ns1", "name": "svc1-1", "labels": {"kubernetes.io/service-name": "svc1"}},
        "addressType": "IPv4", "ports": [{"name": "p80", "port": 8080}], "endpoints": endpoints.collect::<Vec<_>>(),
    });
    let slice = serde_json::from_value(slice).expect("a slice");
    state.apply_slice(SliceInfo::from_api(&slice).expect("complete"));
    expect.assert_eq(&rules(&state, host_ports).since(&empty));
}

#[test]
fn iptables_rules_for_session_affinity_send_a_recent_client_to_the_same_endpoint() {
    check(
        json!({"clusterIP": "10.43.0.5", "sessionAffinity": "ClientIP", "ports": [{"name": "p80", "port": 80}]}),
        &[("10.42.0.2", "a"), ("10.42.1.2", "b")],
        &[],
        expect![[r#"
            *nat
            :KUBE-SEP-HE5KB7TWCVLQRTFQ - [0:0]
            :KUBE-SEP-JYXOPNVRNPEOP6SO - [0:0]
            :KUBE-SERVICES - [0:0]
            :KUBE-SVC-XPGD46QRK7WJZT7O - [0:0]
            -A KUBE-SEP-HE5KB7TWCVLQRTFQ -s 10.42.0.2 -j KUBE-MARK-MASQ
            -A KUBE-SEP-HE5KB7TWCVLQRTFQ -p tcp -m tcp -m recent --name KUBE-SEP-HE5KB7TWCVLQRTFQ --set -j DNAT --to-destination 10.42.0.2:8080
            -A KUBE-SEP-JYXOPNVRNPEOP6SO -s 10.42.1.2 -j KUBE-MARK-MASQ
            -A KUBE-SEP-JYXOPNVRNPEOP6SO -p tcp -m tcp -m recent --name KUBE-SEP-JYXOPNVRNPEOP6SO --set -j DNAT --to-destination 10.42.1.2:8080
            -A KUBE-SERVICES ! -s 10.42.0.0/16 -d 10.43.0.0/16 -j KUBE-MARK-MASQ
            -A KUBE-SERVICES -d 10.43.0.5 -p tcp -m tcp --dport 80 -m comment --comment ns1/svc1:p80 -j KUBE-SVC-XPGD46QRK7WJZT7O
            -A KUBE-SERVICES -d 10.43.0.0/16 -j MARK --set-xmark 0x0/0x4000
            -A KUBE-SERVICES ! -d 10.43.0.10 -m addrtype --dst-type LOCAL -j KUBE-NODEPORTS
            -A KUBE-SVC-XPGD46QRK7WJZT7O -m recent --name KUBE-SEP-HE5KB7TWCVLQRTFQ --rcheck --seconds 10800 --reap -j KUBE-SEP-HE5KB7TWCVLQRTFQ
            -A KUBE-SVC-XPGD46QRK7WJZT7O -m recent --name KUBE-SEP-JYXOPNVRNPEOP6SO --rcheck --seconds 10800 --reap -j KUBE-SEP-JYXOPNVRNPEOP6SO
            -A KUBE-SVC-XPGD46QRK7WJZT7O -m statistic --mode random --probability 0.5000000000 -j KUBE-SEP-HE5KB7TWCVLQRTFQ
            -A KUBE-SVC-XPGD46QRK7WJZT7O -j KUBE-SEP-JYXOPNVRNPEOP6SO
            COMMIT
        "#]],
    );
}

#[test]
fn load_balancer_with_local_policy_and_source_ranges_gets_the_expected_iptables_rules() {
    check(
        json!({"type": "LoadBalancer", "clusterIP": "10.43.0.5", "externalTrafficPolicy": "Local",
               "loadBalancerSourceRanges": ["192.0.2.0/24"], "ports": [{"name": "p80", "port": 80, "nodePort": 30080}]}),
        &[("10.42.1.2", "b")],
        &[],
        expect![[r#"
            *nat
            :KUBE-EXT-XPGD46QRK7WJZT7O - [0:0]
            :KUBE-FW-XPGD46QRK7WJZT7O - [0:0]
            :KUBE-NODEPORTS - [0:0]
            :KUBE-SEP-JYXOPNVRNPEOP6SO - [0:0]
            :KUBE-SERVICES - [0:0]
            :KUBE-SVC-XPGD46QRK7WJZT7O - [0:0]
            -A KUBE-EXT-XPGD46QRK7WJZT7O -s 10.42.0.0/16 -j KUBE-SVC-XPGD46QRK7WJZT7O
            -A KUBE-EXT-XPGD46QRK7WJZT7O -m addrtype --src-type LOCAL -j KUBE-MARK-MASQ
            -A KUBE-EXT-XPGD46QRK7WJZT7O -m addrtype --src-type LOCAL -j KUBE-SVC-XPGD46QRK7WJZT7O
            -A KUBE-FW-XPGD46QRK7WJZT7O -s 192.0.2.0/24 -j KUBE-EXT-XPGD46QRK7WJZT7O
            -A KUBE-NODEPORTS -p tcp -m tcp --dport 30080 -m comment --comment ns1/svc1:p80 -j KUBE-EXT-XPGD46QRK7WJZT7O
            -A KUBE-SEP-JYXOPNVRNPEOP6SO -s 10.42.1.2 -j KUBE-MARK-MASQ
            -A KUBE-SEP-JYXOPNVRNPEOP6SO -p tcp -m tcp -j DNAT --to-destination 10.42.1.2:8080
            -A KUBE-SERVICES ! -s 10.42.0.0/16 -d 10.43.0.0/16 -j KUBE-MARK-MASQ
            -A KUBE-SERVICES -d 10.43.0.5 -p tcp -m tcp --dport 80 -m comment --comment ns1/svc1:p80 -j KUBE-SVC-XPGD46QRK7WJZT7O
            -A KUBE-SERVICES -d 192.0.2.80 -p tcp -m tcp --dport 80 -m comment --comment ns1/svc1:p80 -j KUBE-FW-XPGD46QRK7WJZT7O
            -A KUBE-SERVICES -d 10.43.0.0/16 -j MARK --set-xmark 0x0/0x4000
            -A KUBE-SERVICES ! -d 10.43.0.10 -m addrtype --dst-type LOCAL -j KUBE-NODEPORTS
            -A KUBE-SVC-XPGD46QRK7WJZT7O -j KUBE-SEP-JYXOPNVRNPEOP6SO
            COMMIT
            *filter
            :KUBE-SERVICES - [0:0]
            -A KUBE-SERVICES -d 192.0.2.80 -p tcp -m tcp --dport 80 -m comment --comment ns1/svc1:p80 -j DROP
            -A KUBE-SERVICES -m addrtype --dst-type LOCAL -p tcp -m tcp --dport 30080 -m comment --comment ns1/svc1:p80 -j DROP
            -A KUBE-SERVICES -d 10.43.0.0/16 -o xebec0 -m conntrack ! --ctstate DNAT -j KUBE-REJECT
            COMMIT
        "#]],
    );
}

#[test]
fn iptables_rules_reject_a_service_without_endpoints_and_forward_a_host_port_to_its_pod() {
    let host_port = HostPort {
        host_ip: None,
        host_port: 5140,
        protocol: Protocol::Udp,
        pod_ip: "10.42.0.9".parse().expect("address"),
        container_port: 514,
    };
    check(
        json!({"clusterIP": "10.43.0.5", "ports": [{"name": "p80", "port": 80, "nodePort": 30080}]}),
        &[],
        &[host_port],
        expect![[r#"
            *nat
            :KUBE-HP-ZJ3GXURSN4ZKWRGA - [0:0]
            :KUBE-NODEPORTS - [0:0]
            -A KUBE-HP-ZJ3GXURSN4ZKWRGA -s 127.0.0.0/8 -j KUBE-MARK-MASQ
            -A KUBE-HP-ZJ3GXURSN4ZKWRGA -s 10.42.0.9 -j KUBE-MARK-MASQ
            -A KUBE-HP-ZJ3GXURSN4ZKWRGA -p udp -m udp -j DNAT --to-destination 10.42.0.9:514
            -A KUBE-NODEPORTS -p udp -m udp --dport 5140 -m comment --comment hostPort -j KUBE-HP-ZJ3GXURSN4ZKWRGA
            COMMIT
            *filter
            :KUBE-SERVICES - [0:0]
            -A KUBE-SERVICES -d 10.43.0.5 -p tcp -m tcp --dport 80 -m comment --comment ns1/svc1:p80 -j KUBE-REJECT
            -A KUBE-SERVICES -m addrtype --dst-type LOCAL -p tcp -m tcp --dport 30080 -m comment --comment ns1/svc1:p80 -j KUBE-REJECT
            -A KUBE-SERVICES -d 10.43.0.0/16 -o xebec0 -m conntrack ! --ctstate DNAT -j KUBE-REJECT
            COMMIT
        "#]],
    );
}
