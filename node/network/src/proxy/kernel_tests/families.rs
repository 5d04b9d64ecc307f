//! Tests the service proxy on a dual-stack node: that packets are treated alike in both IP families, that load balancer addresses work, and
//! that changes of single Services are applied.

use std::collections::BTreeSet;

use serde_json::Value;

use super::*;
use crate::services::Key;

/// The addresses that the tests use for one IP family.
struct Addresses {
    node: &'static str,
    outside: &'static str,
    cluster_ip: &'static str,
    pool: &'static str,
    pods: [&'static str; 3],
}

const BOTH: [Addresses; 2] = [
    Addresses {
        node: "192.0.2.2",
        outside: "192.0.2.1",
        cluster_ip: "10.43.0.5",
        pool: "192.0.2.80",
        pods: ["10.42.0.2", "10.42.0.3", "10.42.0.4"],
    },
    Addresses {
        node: "2001:db8::2",
        outside: "2001:db8::1",
        cluster_ip: "fd43::5",
        pool: "2001:db8::80",
        pods: ["fd42::2", "fd42::3", "fd42::4"],
    },
];

fn at(ip: &str, port: u16) -> String {
    SocketAddr::new(ip.parse().expect("address"), port).to_string()
}

struct DualStack {
    bed: Testbed,
    kernels: Vec<(ProxyConfig, Kernel)>,
    state: ServiceState,
    host_ports: Vec<HostPort>,
}

fn each_mode(test: impl Fn(&mut DualStack)) {
    for (mode, program) in [(ProxyMode::Nftables, "nft"), (ProxyMode::Iptables, "ip6tables")] {
        match missing(&["nft", "ip", program]) {
            Some(reason) => testbed_core::skip::because(format!("{mode:?}: {reason}")),
            None => test(&mut DualStack::new(mode)),
        }
    }
}

impl DualStack {
    fn new(mode: ProxyMode) -> DualStack {
        let bed = Testbed::new(mode, false);
        let network = crate::testbed::network(&bed.network.agent_dir, &["10.42.0.0/24", "fd42::/64"]);
        let configured = bed.node.block_on(|| async move { pod_network::configure(&network).await });
        configured.expect("network");
        bed.node.sh("ip addr add 2001:db8::2/64 dev uplink nodad; ip route add default via 2001:db8::1
            ip addr add 192.0.2.80/32 dev uplink; ip addr add 2001:db8::80/128 dev uplink nodad preferred_lft 0
            ip route add default via 192.0.2.1");
        bed.outside.sh("ip addr add 2001:db8::1/64 dev eth0 nodad; ip route add fd43::/112 via 2001:db8::2");
        for (pod, ip) in bed.pods.iter().zip(BOTH[1].pods) {
            pod.sh(&format!("ip addr add {ip}/64 dev eth0 nodad; ip route add default via fd42::1"));
        }
        // Neighbour discovery for forwarded packets needs the link-local addresses.
        bed.node.sh("for _ in $(seq 100); do ip addr show tentative | grep -q inet6 || break; sleep 0.1; done");
        let kernels = [IpFamily::V4, IpFamily::V6].map(|family| {
            let config = bed.node.block_on(move || as_in_production(ProxyConfig::example(mode, family)));
            (config.clone(), Kernel::new(config))
        });
        DualStack { bed, kernels: kernels.into(), state: ServiceState::default(), host_ports: Vec::new() }
    }

    /// Creates or updates the Service `web` with the cluster IPs of [`BOTH`], the given `spec` and `status`, and the test pods with the
    /// indexes `pods` as its endpoints.
    fn serve(&mut self, spec: Value, status: Value, pods: &[usize]) {
        self.serve_as("web", BOTH.map(|family| family.cluster_ip), spec, status, pods);
    }

    fn serve_as(&mut self, name: &str, cluster_ips: [&str; 2], mut spec: Value, status: Value, pods: &[usize]) {
        spec["clusterIPs"] = json!(cluster_ips);
        for (kind, family) in ["IPv4", "IPv6"].into_iter().zip(BOTH) {
            let endpoints = pods.iter().map(|i| json!({"addresses": [family.pods[*i]], "nodeName": "a"}));
            let slice = json!({
                "metadata": {"namespace": "ns", "name": format!("{name}-{kind}"), "labels": {"kubernetes.io/service-name": name}},
                "addressType": kind, "endpoints": endpoints.collect::<Vec<_>>(),
                "ports": [{"name": "", "port": 8080, "protocol": spec["ports"][0]["protocol"]}],
            });
            let slice = SliceInfo::from_api(&serde_json::from_value(slice).expect("a slice"));
            self.state.apply_slice(slice.expect("complete"));
        }
        let service = json!({"metadata": {"namespace": "ns", "name": name}, "spec": spec, "status": status});
        let service = ServiceInfo::from_api(&serde_json::from_value(service).expect("a Service"));
        self.state.apply_service(service.expect("complete"));
        self.sync(name);
    }

    /// Writes the change of one Service to the kernel.
    fn sync(&mut self, name: &str) {
        let scope: BTreeSet<Key> = [("ns".to_owned(), name.to_owned())].into();
        for (config, mut kernel) in std::mem::take(&mut self.kernels) {
            let plan = Plan::new(&self.state, Some(&scope), &config, &Default::default(), &self.host_ports);
            let kernel = self.bed.node.block_on(|| async move {
                kernel.sync_rules(plan).await.expect("rules are accepted");
                kernel
            });
            self.kernels.push((config, kernel));
        }
    }

    /// Returns whether a TCP connection to `to` from a client outside the cluster times out without any response.
    fn is_dropped(&self, to: String) -> bool {
        let to: SocketAddr = to.parse().expect("address");
        let tried = self.bed.outside.run(move || TcpStream::connect_timeout(&to, Duration::from_millis(300)));
        tried.is_err_and(|error| error.kind() == ErrorKind::TimedOut)
    }

    fn assert_refused(&self, to: &str) {
        let error = ask(&self.bed.outside, to).expect_err(to);
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "{to}: {error}");
    }
}

fn host_ports(protocol: Protocol, pod: usize) -> Vec<HostPort> {
    let port = |family: Addresses| HostPort {
        protocol,
        pod_ip: family.pods[pod].parse().expect("address"),
        ..udp_host_port(8888, pod)
    };
    BOTH.map(port).into()
}

#[test]
fn cluster_ips_node_ports_and_host_ports_work_in_both_ip_families() {
    each_mode(|node| {
        let plain = json!({"ports": [{"port": 80}]});
        node.host_ports = host_ports(Protocol::Tcp, 2);
        for (spec, pods) in
            [(plain.clone(), &[0, 1, 2][..]), (plain.clone(), &[0, 2]), (plain, &[1, 2]), (web(), &[0, 1])]
        {
            node.serve(spec, Value::Null, pods);
            for from in [&node.bed.pods[0], &node.bed.node, &node.bed.outside] {
                for family in BOTH {
                    assert_eq!(answering(from, &at(family.cluster_ip, 80)), pods);
                }
            }
        }
        for family in BOTH {
            assert_eq!(answering(&node.bed.outside, &at(family.node, 30080)), [0, 1]);
            assert_eq!(answering(&node.bed.node, &at(family.node, 30080)), [0, 1]);
            assert_eq!(answering(&node.bed.pods[2], &at(family.node, 8888)), [2]);
        }
        node.serve(json!({"sessionAffinity": "ClientIP", "ports": [{"port": 80}]}), Value::Null, &[0, 1, 2]);
        for family in BOTH {
            assert_eq!(answering(&node.bed.outside, &at(family.cluster_ip, 80)).len(), 1);
        }
        node.serve(web(), Value::Null, &[]);
        for family in BOTH {
            node.assert_refused(&at(family.cluster_ip, 80));
            node.assert_refused(&at(family.node, 30080));
        }
        let timeout = node.bed.node.sh("cat /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait");
        assert_eq!(timeout.trim(), "3600");
    });
}

#[test]
fn node_port_is_relayed_at_the_ipv6_loopback_address_while_its_service_has_it() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let ask = async || {
        let mut stream = tokio::net::TcpStream::connect("[::1]:30080").await?;
        stream.write_all(b"?").await?;
        stream.read_u8().await
    };
    each_mode(|node| {
        node.serve(web(), Value::Null, &[1]);
        let plan = Plan::new(&node.state, None, &node.kernels[1].0, &Default::default(), &[]);
        let answers = node.bed.node.block_on(move || async move {
            let (mut relays, mut answers) = (crate::proxy::loopback::Relays::default(), Vec::new());
            let other_program = TcpListener::bind("[::1]:30080").expect("listen");
            relays.sync(&plan, &crate::testbed::NoAgent).await;
            drop(other_program);
            for plan in [&plan, &Plan::default()] {
                relays.sync(plan, &crate::testbed::NoAgent).await;
                answers.push(ask().await.map_err(|error| error.kind()));
            }
            answers
        });
        assert_eq!(answers, [Ok(b'1'), Err(ErrorKind::ConnectionRefused)]);
    });
}

#[test]
fn existing_udp_flows_move_to_the_new_endpoint_in_both_ip_families() {
    each_mode(|node| {
        let udp = json!({"ports": [{"port": 80, "protocol": "UDP"}]});
        let clients = BOTH
            .map(|family| [at(family.cluster_ip, 80), at(family.node, 8888)].map(|to| talker(&node.bed.outside, &to)));
        for pod in [1, 2] {
            node.host_ports = host_ports(Protocol::Udp, pod);
            node.serve(udp.clone(), Value::Null, &[pod]);
            for client in clients.iter().flatten() {
                assert!(talk(client).starts_with(&format!("{pod} ")), "{client:?}");
            }
        }
    });
}

#[test]
fn load_balancer_addresses_work_in_both_ip_families() {
    each_mode(|node| {
        let _daemon = node.bed.node.run(|| TcpListener::bind("[::]:22").expect("listen"));
        let connects = |node: &DualStack, to: String| node.bed.outside.run(move || connect(&to).is_ok());
        let spec = |ranges: &[&str]| {
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": ranges,
                   "ports": [{"port": 80, "nodePort": 30080}]})
        };
        let status = |ips: [&str; 2], mode: &str, reason: &str| {
            json!({"loadBalancer": {"ingress": ips.map(|ip| json!({"ip": ip, "ipMode": mode}))},
                   "conditions": [{"type": "xebec.io/LoadBalancer", "status": "True", "reason": reason}]})
        };
        let (own, pool) = (BOTH.map(|family| family.node), BOTH.map(|family| family.pool));
        for (ips, reason) in [(own, "NodeAddresses"), (pool, "PoolAddress")] {
            node.serve(spec(&["192.0.2.0/24", "2001:db8::/64"]), status(ips, "VIP", reason), &[1]);
            for (ip, family) in ips.into_iter().zip(BOTH) {
                let (pod, client) = ask(&node.bed.outside, &at(ip, 80)).expect(ip);
                assert_eq!((pod, client.to_string().as_str()), (1, family.outside));
                assert_eq!(ask(&node.bed.node, &at(ip, 80)).expect(ip).0, 1);
                for port in [22, 30080] {
                    assert_eq!(connects(node, at(ip, port)), ips == own, "{ip} {port}");
                }
            }
            node.serve(spec(&["198.51.100.0/24", "2001:db8:1::/64"]), status(ips, "VIP", reason), &[1]);
            assert!(ips.iter().all(|ip| node.is_dropped(at(ip, 80))), "{reason}");
        }
        let without_endpoints = spec(&["198.51.100.0/24", "2001:db8::/64"]);
        node.serve(without_endpoints, status(own, "VIP", "NodeAddresses"), &[]);
        // kube-proxy applies the ranges of a Service without endpoints only in the mode `nftables`.
        match node.kernels[0].0.mode {
            ProxyMode::Nftables => assert!(node.is_dropped(at(own[0], 80))),
            ProxyMode::Iptables => node.assert_refused(&at(own[0], 80)),
        }
        node.assert_refused(&at(own[1], 80));
        node.serve(spec(&[]), status(own, "Proxy", "NodeAddresses"), &[1]);
        own.iter().for_each(|ip| node.assert_refused(&at(ip, 80)));
    });
}

#[test]
fn host_that_has_a_pool_address_stays_reachable_for_the_node_and_its_pods() {
    each_mode(|node| {
        let contested = BOTH.map(|family| family.outside);
        let status = json!({"loadBalancer": {"ingress": contested.map(|ip| json!({"ip": ip, "ipMode": "VIP"}))},
            "conditions": [{"type": "xebec.io/LoadBalancer", "status": "True", "reason": "PoolAddress"}]});
        node.serve(json!({"type": "LoadBalancer", "ports": [{"port": 80}]}), status, &[1]);
        let _file_server = node.bed.outside.run(|| TcpListener::bind("[::]:2049").expect("listen"));
        for client in [&*node.bed.node, &node.bed.pods[0]] {
            for address in contested.map(|ip| at(ip, 2049)) {
                let to = address.clone();
                client.run(move || connect(&to)).expect(&address);
            }
        }
    });
}

#[test]
fn external_ip_shared_by_two_services_moves_to_the_second_when_the_first_is_deleted() {
    each_mode(|node| {
        let spec = json!({"externalIPs": BOTH.map(|family| family.pool), "ports": [{"port": 80}]});
        node.serve(spec.clone(), Value::Null, &[1]);
        node.serve_as("api", ["10.43.0.6", "fd43::6"], spec, Value::Null, &[2]);
        let answers = |node: &DualStack| BOTH.map(|family| answering(&node.bed.outside, &at(family.pool, 80)));
        assert_eq!(answers(node), [[2], [2]]);
        node.state.delete_service(&("ns".into(), "api".into()));
        node.sync("api");
        assert_eq!(answers(node), [[1], [1]]);
    });
}

#[test]
fn disabled_service_proxy_serves_only_host_ports() {
    each_mode(|node| {
        node.host_ports = host_ports(Protocol::Tcp, 2);
        node.serve(web(), Value::Null, &[1]);
        for (config, kernel) in &mut node.kernels {
            (config.mode, config.services, config.service_cidrs) = (ProxyMode::Nftables, false, Vec::new());
            *kernel = Kernel::new(config.clone());
        }
        node.sync("web");
        for family in BOTH {
            node.assert_refused(&at(family.node, 30080));
            assert_eq!(answering(&node.bed.outside, &at(family.node, 8888)), [2]);
        }
        let rules =
            node.bed.node.sh("nft list table ip xebec; nft list table ip6 xebec; iptables-save; ip6tables-save; true");
        assert!(!rules.contains("KUBE-") && !rules.contains("10.43.0.0/16"), "{rules}");
    });
}

/// Checks that incremental changes of single Services give the same nftables table as writing it at once, and that none of them replaces
/// the table.
#[test]
fn incremental_service_updates_give_the_same_nftables_table_as_a_full_rewrite() {
    if let Some(reason) = missing(&["nft", "ip"]) {
        testbed_core::skip::because(reason);
        return;
    }
    let mut node = DualStack::new(ProxyMode::Nftables);
    let specs = [
        json!({}),
        json!({}),
        json!({"externalIPs": BOTH.map(|family| family.pool)}),
        json!({"sessionAffinity": "ClientIP"}),
    ];
    let handles = |node: &DualStack| node.bed.node.sh("nft -a list ruleset | grep '^table ip6* xebec '");
    node.sync("none");
    let first = handles(&node);
    for step in 0..30_usize {
        let (i, mut spec) = (step % 3, specs[step * step / 7 % 4].clone());
        spec["ports"] = json!([{"port": 80}]);
        let (name, pods) = (format!("s{i}"), &[0, 1, 2][step % 2..1 + step / 2 % 3]);
        node.serve_as(&name, [&format!("10.43.1.{i}"), &format!("fd43::1{i}")], spec, Value::Null, pods);
        if step % 7 == 3 {
            node.state.delete_service(&("ns".into(), name.clone()));
            node.sync(&name);
        }
    }
    assert_eq!(handles(&node), first);
    let show = "{ nft list table ip xebec; nft list table ip6 xebec; } | tr -s ',{}\\t ' '\\n' | sort";
    let changed = node.bed.node.sh(show);
    for (config, _) in std::mem::take(&mut node.kernels) {
        let plan = Plan::new(&node.state, None, &config, &Default::default(), &[]);
        let whole = node.bed.node.block_on(|| async move { Kernel::new(config).sync_rules(plan).await });
        whole.expect("rules are accepted");
    }
    assert_eq!(changed, node.bed.node.sh(show));
}
