//! Tests of a packet's whole path in a real kernel: a node, its pods and an outsider, each in a network namespace. Both proxy modes pass
//! the same tests.

mod families;
mod owners_rules;
mod restart;
mod undone;

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use super::apply::Kernel;
use super::plan::Plan;
use super::{HostPort, ProxyConfig};
use crate::family::IpFamily;
use crate::pod_network::{self, NetworkConfig};
use crate::proxy::ProxyMode;
use crate::services::{Protocol, ServiceInfo, ServiceState, SliceInfo};
use crate::testbed::{Namespace, missing};

const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// A test network for the service proxy. It has a node with three pods on its bridge, and a neighbouring host outside the cluster.
struct Testbed {
    mode: ProxyMode,
    network: NetworkConfig,
    node: Arc<Namespace>,
    pods: Vec<Namespace>,
    outside: Namespace,
    kernel: Arc<parking_lot::Mutex<Option<Kernel>>>,
    _dir: tempfile::TempDir,
}

fn config(mode: ProxyMode) -> ProxyConfig {
    ProxyConfig::example(mode, IpFamily::V4)
}

async fn as_in_production(mut config: ProxyConfig) -> ProxyConfig {
    config.endpoint_maps = crate::kernel::nft::is_at_least(super::nftables::ENDPOINT_MAPS_SINCE).await;
    config
}

impl Testbed {
    fn new(mode: ProxyMode, bridge_netfilter: bool) -> Testbed {
        let dir = tempfile::tempdir().expect("temporary directory");
        let node = Arc::new(Namespace::new());
        let outside = Namespace::new();
        node.plug("uplink", &outside);
        node.ip("addr add 192.0.2.2/24 dev uplink");
        outside.ip("addr add 192.0.2.1/24 dev eth0");
        outside.ip("route add 10.43.0.0/16 via 192.0.2.2");
        let network = crate::testbed::network(dir.path(), &["10.42.0.0/24"]);
        // Twice: it may be repeated.
        for network in [network.clone(), network.clone()] {
            node.block_on(|| async move { pod_network::configure(&network).await }).expect("network");
        }
        node.run(move || {
            let setting = "/proc/sys/net/bridge/bridge-nf-call-iptables";
            if std::path::Path::new(setting).exists() {
                std::fs::write(setting, if bridge_netfilter { "1" } else { "0" }).expect("setting");
            }
        });
        let pods = (0..3).map(|i| pod(&node, i)).collect();
        Testbed { mode, network, node, pods, outside, kernel: Arc::default(), _dir: dir }
    }

    /// Applies the rules of a Service `10.43.0.5:80` (NodePort 30080) whose endpoints are these pods.
    fn serve(&self, spec: serde_json::Value, pods: &[usize], host_ports: Vec<HostPort>) {
        let state = services(&spec, pods);
        let (kernel, config) = (self.kernel.clone(), config(self.mode));
        self.node.block_on(move || async move {
            let config = as_in_production(config).await;
            let mut current = kernel.lock().take().unwrap_or_else(|| Kernel::new(config.clone()));
            let plan = Plan::new(&state, None, &config, &Default::default(), &host_ports);
            let applied = current.sync_rules(plan).await;
            applied.expect("rules are accepted");
            *kernel.lock() = Some(current);
        });
    }
}

/// Returns a state with one Service, which has the cluster IP `10.43.0.5` and the fields in `spec`. Its endpoints are the test pods whose
/// indexes are in `pods`.
fn services(spec: &serde_json::Value, pods: &[usize]) -> ServiceState {
    let mut state = ServiceState::default();
    let mut base = json!({"clusterIP": "10.43.0.5"});
    base.as_object_mut().expect("object").extend(spec.as_object().expect("object").clone());
    let protocol = base["ports"][0]["protocol"].clone();
    let service = json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": base});
    let service = serde_json::from_value(service).expect("a Service");
    state.apply_service(ServiceInfo::from_api(&service).expect("complete"));
    let endpoints: Vec<_> =
        pods.iter().map(|i| json!({"addresses": [pod_ip(*i).to_string()], "nodeName": "a"})).collect();
    let slice = json!({
        "metadata": {"namespace": "ns", "name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": 8080, "protocol": protocol}], "endpoints": endpoints,
    });
    let slice = serde_json::from_value(slice).expect("a slice");
    state.apply_slice(SliceInfo::from_api(&slice).expect("complete"));
    state
}

/// Runs `test` once for each proxy mode, nftables and iptables, whose programs this machine has.
fn each_mode(bridge_netfilter: bool, test: impl Fn(&Testbed)) {
    for (mode, program) in [(ProxyMode::Nftables, "nft"), (ProxyMode::Iptables, "iptables")] {
        match missing(&["nft", "ip", program]) {
            Some(reason) => testbed_core::skip::because(format!("{mode:?}: {reason}")),
            None => test(&Testbed::new(mode, bridge_netfilter)),
        }
    }
}

fn pod_ip(index: usize) -> IpAddr {
    format!("10.42.0.{}", index + 2).parse().expect("address")
}

/// Creates a pod with a server on port 8080 (TCP and UDP) that responds with its own identity and the client's address.
fn pod(node: &Namespace, index: usize) -> Namespace {
    let pod = Namespace::new();
    node.plug(&format!("veth{index}"), &pod);
    node.ip(&format!("link set veth{index} master xebec0"));
    // As the CNI plugin does: with bridge netfilter a pod that reaches itself never leaves the bridge.
    node.ip(&format!("link set veth{index} type bridge_slave hairpin on"));
    pod.ip(&format!("addr add {}/24 dev eth0", pod_ip(index)));
    pod.ip("route add default via 10.42.0.1");
    respond_as(&pod, index);
    pod
}

/// Starts the server of a test pod in any namespace.
fn respond_as(host: &Namespace, index: usize) {
    respond_at(host, 8080, index);
}

fn respond_at(host: &Namespace, port: u16, index: usize) {
    host.run(move || {
        let tcp = TcpListener::bind(("::", port)).expect("listen");
        std::thread::spawn(move || {
            for mut stream in tcp.incoming().flatten() {
                std::thread::spawn(move || {
                    let client = stream.peer_addr().expect("peer").ip().to_canonical();
                    let mut byte = [0];
                    while stream.read_exact(&mut byte).is_ok() {
                        let _ = stream.write_all(format!("{index} {client}\n").as_bytes());
                    }
                });
            }
        });
        let udp = UdpSocket::bind(("::", port)).expect("bind");
        std::thread::spawn(move || {
            let mut buffer = [0; 16];
            while let Ok((_, client)) = udp.recv_from(&mut buffer) {
                let _ = udp.send_to(format!("{index} {}\n", client.ip().to_canonical()).as_bytes(), client);
            }
        });
    });
}

fn connect(to: &str) -> std::io::Result<TcpStream> {
    let address: SocketAddr = to.parse().expect("address");
    let stream = TcpStream::connect_timeout(&address, IO_TIMEOUT)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    Ok(stream)
}

/// Sends one request over an open connection. Returns the index of the pod that responds, and the client address that it sees.
fn ask_over(stream: &mut TcpStream) -> std::io::Result<(usize, IpAddr)> {
    stream.write_all(b"?")?;
    let mut text = String::new();
    let mut byte = [0];
    while byte[0] != b'\n' {
        stream.read_exact(&mut byte)?;
        text.push(char::from(byte[0]));
    }
    let (pod, client) = text.trim().split_once(' ').expect("two words");
    Ok((pod.parse().expect("number"), client.parse().expect("address")))
}

/// Sends one request over a new connection from a namespace. Returns the index of the pod that responds, and the client address that it
/// sees.
fn ask(from: &Namespace, to: &str) -> std::io::Result<(usize, IpAddr)> {
    let to = to.to_owned();
    from.run(move || ask_over(&mut connect(&to)?))
}

/// Connects many times, and returns the indexes of the pods that respond.
fn answering(from: &Namespace, to: &str) -> Vec<usize> {
    let mut pods: Vec<usize> =
        (0..40).map(|_| ask(from, to).unwrap_or_else(|error| panic!("{to}: {error}")).0).collect();
    pods.sort_unstable();
    pods.dedup();
    pods
}

fn web() -> serde_json::Value {
    json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]})
}

#[test]
fn cluster_ip_works_with_and_without_bridge_netfilter() {
    for bridge_netfilter in [false, true] {
        each_mode(bridge_netfilter, |testbed| {
            testbed.serve(web(), &[0, 1, 2], Vec::new());
            assert_eq!(
                answering(&testbed.pods[0], "10.43.0.5:80"),
                [0, 1, 2],
                "from a pod, itself among the endpoints"
            );
            assert_eq!(answering(&testbed.node, "10.43.0.5:80"), [0, 1, 2], "from the node");
            assert_eq!(answering(&testbed.outside, "10.43.0.5:80"), [0, 1, 2], "from outside");
            assert_eq!(ask(&testbed.pods[0], "10.42.0.3:8080").expect("a response"), (1, pod_ip(0)), "from pod to pod");
            testbed.serve(web(), &[1], Vec::new());
            let (_, client) = ask(&testbed.pods[0], "10.43.0.5:80").expect("a response");
            assert_eq!(client, pod_ip(0), "a pod is seen with its own address");
        });
    }
}

/// Checks that new connections reach an endpoint at every moment while the endpoints change, so that there is no gap between the old rules
/// and the new.
#[test]
fn no_connection_is_refused_while_endpoints_change() {
    /// The number of endpoint changes in the test. Each is a chance for a packet to pass the rules while they change.
    const CHANGES: usize = 100;
    each_mode(false, |testbed| {
        let plain = json!({"ports": [{"port": 80}]});
        testbed.serve(web(), &[0, 1, 2], Vec::new());
        let done = Arc::new(AtomicBool::new(false));
        let until = done.clone();
        let client = move || {
            let mut connections = 0;
            while !until.load(Ordering::Relaxed) {
                connect("10.43.0.5:80").map_err(|error| format!("{connections}: {error}"))?;
                connections += 1;
            }
            Ok::<_, String>(connections)
        };
        let connections = std::thread::scope(|scope| {
            let client = scope.spawn(|| testbed.outside.run(client));
            for change in 0..CHANGES {
                let pods: &[usize] = if change % 2 == 0 { &[0, 1] } else { &[0, 1, 2] };
                // With a chain of its own, and in the maps that Services share.
                let spec = if change % 10 < 5 { web() } else { plain.clone() };
                testbed.serve(spec, pods, Vec::new());
            }
            done.store(true, Ordering::Relaxed);
            client.join().expect("the client does not panic")
        })
        .expect("every connection is accepted");
        assert!(connections > CHANGES, "{connections} connections");
    });
}

#[test]
fn node_ports_work_on_every_node_address() {
    each_mode(false, |testbed| {
        testbed.serve(web(), &[0, 1], Vec::new());
        for address in ["192.0.2.2:30080", "127.0.0.1:30080", "10.42.0.1:30080"] {
            assert_eq!(answering(&testbed.node, address), [0, 1], "from the node to {address}");
        }
        assert_eq!(answering(&testbed.pods[0], "192.0.2.2:30080"), [0, 1], "from a pod");
        assert_eq!(answering(&testbed.outside, "192.0.2.2:30080"), [0, 1], "from outside");
        let local =
            json!({"type": "NodePort", "externalTrafficPolicy": "Local", "ports": [{"port": 80, "nodePort": 30080}]});
        testbed.serve(local, &[0], Vec::new());
        let (_, client) = ask(&testbed.outside, "192.0.2.2:30080").expect("a response");
        assert_eq!(client.to_string(), "192.0.2.1", "policy Local keeps the client's address");
    });
}

#[test]
fn nodeport_addresses_restrict_node_ports_but_not_host_ports() {
    each_mode(false, |testbed| {
        let flags = crate::Config {
            node_ips: vec![[192, 0, 2, 2].into()],
            node_port_addresses: ["primary", "192.0.2.8/30", "fd00::/64"].map(|text| text.parse().unwrap()).into(),
            ..crate::Config::default()
        };
        let node_port_cidrs = IpFamily::V4.cidrs(&flags.node_port_cidrs());
        *testbed.kernel.lock() = Some(Kernel::new(ProxyConfig { node_port_cidrs, ..config(testbed.mode) }));
        testbed.node.sh("ip addr add 192.0.2.9/24 dev uplink; ip addr add 192.0.2.50/24 dev uplink");
        testbed.serve(web(), &[0], vec![udp_host_port(5140, 1)]);
        for open in ["192.0.2.2:30080", "192.0.2.9:30080"] {
            assert_eq!(ask(&testbed.outside, open).expect(open).0, 0);
        }
        for (from, closed) in [(&testbed.outside, "192.0.2.50:30080"), (&*testbed.node, "127.0.0.1:30080")] {
            assert_eq!(ask(from, closed).expect_err(closed).kind(), ErrorKind::ConnectionRefused);
        }
        assert!(talk(&talker(&testbed.outside, "192.0.2.50:5140")).starts_with("1 "));

        testbed.serve(web(), &[], Vec::new());
        let _daemon = testbed.node.run(|| TcpListener::bind("192.0.2.50:30080").expect("listen"));
        testbed.outside.run(|| connect("192.0.2.50:30080")).expect("the port is the host's at that address");
    });
}

#[test]
fn connections_to_services_without_endpoints_are_refused_at_once() {
    each_mode(false, |testbed| {
        testbed.serve(web(), &[], Vec::new());
        let started = Instant::now();
        for (from, to) in [
            (&testbed.pods[0], "10.43.0.5:80"),
            (&testbed.pods[0], "10.43.9.9:80"),
            (&testbed.outside, "192.0.2.2:30080"),
            (&*testbed.node, "10.43.0.5:80"),
            (&*testbed.node, "127.0.0.1:30080"),
        ] {
            let error = ask(from, to).expect_err("nobody is there");
            assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "{to}: {error}");
        }
        assert!(started.elapsed() < IO_TIMEOUT);
    });
}

#[test]
fn node_whose_lan_is_inside_the_range_of_services_stays_reachable_and_reaches_its_lan() {
    each_mode(false, |testbed| {
        testbed.node.ip("addr add 10.43.200.2/24 dev uplink");
        testbed.outside.ip("addr add 10.43.200.1/24 dev eth0");
        testbed.serve(web(), &[0], Vec::new());
        for (server, address, client) in
            [(&*testbed.node, "10.43.200.2:22", &testbed.outside), (&testbed.outside, "10.43.200.1:22", &*testbed.node)]
        {
            let _daemon = server.run(move || TcpListener::bind(address).expect("listen"));
            client.run(move || connect(address)).expect(address);
        }
        assert_eq!(answering(&testbed.node, "10.43.0.5:80"), [0]);

        respond_as(&testbed.outside, 9);
        testbed.node.ip("route add 10.43.200.1 dev uplink src 192.0.2.2");
        let (_, client) = ask(&testbed.node, "10.43.200.1:8080").expect("a response");
        assert_eq!(client.to_string(), "192.0.2.2", "traffic to a neighbour is not masqueraded");
    });
}

#[test]
fn snat_rule_that_the_owner_inserts_later_does_not_apply_to_what_a_service_masquerades() {
    if let Some(reason) = missing(&["iptables"]) {
        return testbed_core::skip::because(reason);
    }
    each_mode(false, |testbed| {
        testbed.serve(web(), &[0], Vec::new());
        testbed.node.sh("iptables -t nat -I POSTROUTING -s 192.0.2.1 -j SNAT --to-source 192.0.2.2");
        let (_, client) = ask(&testbed.outside, "192.0.2.2:30080").expect("a response");
        assert_eq!(client.to_string(), "10.42.0.1");
    });
}

#[test]
fn network_in_the_range_of_services_behind_the_default_route_stays_reachable() {
    each_mode(false, |testbed| {
        testbed.outside.ip("addr add 10.43.200.1/32 dev eth0");
        testbed.outside.ip("route add 192.0.2.2 dev eth0 src 10.43.200.1");
        testbed.node.sh("ip route add default via 192.0.2.1; echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter");
        let network = testbed.network.clone();
        testbed.node.block_on(|| async move { pod_network::configure(&network).await }).expect("network");
        testbed.serve(web(), &[0], Vec::new());
        respond_as(&testbed.node, 8);
        respond_as(&testbed.outside, 9);
        // The endpoint is routed like a pod of another node on the link.
        testbed.outside.sh("ip addr add 10.42.0.2/32 dev eth0; ip route add 10.42.0.1 via 192.0.2.2");
        testbed.node.ip("route add 10.42.0.2 via 192.0.2.1");
        for (from, to, expected) in [
            (&testbed.outside, "192.0.2.2:8080", "8 10.43.200.1"),
            (&*testbed.node, "10.43.200.1:8080", "9 192.0.2.2"),
            (&testbed.pods[1], "10.43.200.1:8080", "9 192.0.2.2"),
            (&*testbed.node, "10.43.0.5:80", "9 10.42.0.1"),
        ] {
            let (server, client) = ask(from, to).expect(to);
            assert_eq!(format!("{server} {client}"), expected, "{to}");
        }
    });
}

#[test]
fn connection_that_precedes_the_rules_of_its_service_succeeds_with_its_next_packet() {
    each_mode(false, |testbed| {
        testbed.outside.ip("route add blackhole 10.43.0.5");
        testbed.node.ip("route add 10.43.0.5 via 192.0.2.1");
        // For conntrack, a second attempt from the same port is a retransmission.
        let connects_within = |limit: Duration| {
            testbed.pods[1].block_on(move || async move {
                let socket = tokio::net::TcpSocket::new_v4().expect("socket");
                socket.set_reuseaddr(true).expect("option");
                socket.bind(SocketAddr::new(pod_ip(1), 4000)).expect("bind");
                let connecting = socket.connect(SocketAddr::from(([10, 43, 0, 5], 80)));
                tokio::time::timeout(limit, connecting).await.is_ok_and(|outcome| outcome.is_ok())
            })
        };
        assert!(!connects_within(Duration::from_millis(50)));
        testbed.serve(web(), &[0], Vec::new());
        assert!(connects_within(IO_TIMEOUT));
    });
}

#[test]
fn clients_with_session_affinity_keep_their_endpoint() {
    each_mode(false, |testbed| {
        let sticky = json!({"sessionAffinity": "ClientIP", "ports": [{"port": 80}]});
        testbed.serve(sticky.clone(), &[0, 1, 2], Vec::new());
        let first = answering(&testbed.outside, "10.43.0.5:80");
        assert_eq!(first.len(), 1);
        let others: Vec<usize> = (0..3).filter(|pod| *pod != first[0]).collect();
        testbed.serve(sticky.clone(), &others, Vec::new());
        let second = answering(&testbed.outside, "10.43.0.5:80");
        assert_eq!(second.len(), 1);
        testbed.serve(sticky, &[0, 1, 2], Vec::new());
        assert_eq!(answering(&testbed.outside, "10.43.0.5:80"), second, "other endpoints that come change nothing");
    });
}

#[test]
fn established_connection_survives_changes_of_the_services_endpoints() {
    each_mode(false, |testbed| {
        testbed.serve(web(), &[0], Vec::new());
        let mut stream = testbed.outside.run(|| connect("192.0.2.2:30080").expect("connection"));
        assert_eq!(ask_over(&mut stream).expect("a response").0, 0);
        for endpoints in [&[0, 1, 2][..], &[1, 2], &[]] {
            testbed.serve(web(), endpoints, Vec::new());
            assert_eq!(ask_over(&mut stream).expect("a response").0, 0, "the connection goes on");
        }
    });
}

#[test]
fn traffic_to_a_host_port_reaches_the_pod_that_declares_it() {
    each_mode(false, |testbed| {
        let host_port = HostPort {
            host_ip: None,
            host_port: 8888,
            protocol: Protocol::Tcp,
            pod_ip: pod_ip(1),
            container_port: 8080,
        };
        testbed.serve(web(), &[0], vec![host_port]);
        assert_eq!(ask(&testbed.outside, "192.0.2.2:8888").expect("a response").1.to_string(), "192.0.2.1");
        assert_eq!(answering(&testbed.node, "127.0.0.1:8888"), [1]);
        assert_eq!(answering(&testbed.pods[1], "192.0.2.2:8888"), [1], "a pod reaches itself");
        testbed.serve(web(), &[0], Vec::new());
        let error = ask(&testbed.outside, "192.0.2.2:8888").expect_err("closed");
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    });
}

/// Returns a UDP socket in the network namespace `from` that is connected to `to`, so that it always sends from the same port.
fn talker(from: &Namespace, to: &str) -> UdpSocket {
    let to = to.to_owned();
    from.run(move || {
        let any = if to.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" };
        let socket = UdpSocket::bind(any).expect("bind");
        socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        socket.connect(to).expect("connect");
        socket
    })
}

/// Sends one datagram, and returns which pod responds and the client address that it sees.
fn talk(socket: &UdpSocket) -> String {
    socket.send(b"?").expect("send");
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer).expect("a response");
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

fn udp_host_port(host_port: u16, pod: usize) -> HostPort {
    HostPort { host_ip: None, host_port, protocol: Protocol::Udp, pod_ip: pod_ip(pod), container_port: 8080 }
}

#[test]
fn udp_clients_reach_a_new_endpoint_through_a_cluster_ip_and_a_node_port_and_a_host_port() {
    each_mode(false, |testbed| {
        let udp = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080, "protocol": "UDP"}]});
        // Sent before anybody was there: these flows are tracked too.
        let early = talker(&testbed.outside, "192.0.2.2:30080");
        early.send(b"?").expect("send");
        testbed.serve(udp.clone(), &[1], vec![udp_host_port(5140, 1)]);
        let clients = [early, talker(&testbed.pods[0], "10.43.0.5:80"), talker(&testbed.outside, "192.0.2.2:5140")];
        let answers = || clients.each_ref().map(|client| talk(client)[..1].to_owned());
        // What was refused before is reported to the socket once.
        let _ = clients[0].take_error();
        assert_eq!(answers(), ["1", "1", "1"]);
        testbed.serve(udp, &[2], vec![udp_host_port(5140, 2)]);
        assert_eq!(answers(), ["2", "2", "2"], "the same client ports reach the new pod");
    });
}

/// Checks that a pod with its own DNS server may take host port 53 without capturing queries to the cluster DNS.
#[test]
fn host_port_53_does_not_capture_queries_to_the_cluster_dns() {
    each_mode(false, |testbed| {
        let dns = testbed.node.run(|| {
            let socket = UdpSocket::bind("10.43.0.10:53").expect("the node has the address");
            socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
            socket
        });
        testbed.serve(web(), &[0], vec![udp_host_port(53, 1)]);
        talker(&testbed.pods[0], "10.43.0.10:53").send(b"?").expect("send");
        let mut buffer = [0; 16];
        let (_, client) = dns.recv_from(&mut buffer).expect("the question arrives");
        assert_eq!(client.ip(), pod_ip(0));
        assert!(talk(&talker(&testbed.outside, "192.0.2.2:53")).starts_with("1 "));
    });
}

/// Checks the path on which NodeLocal DNSCache reaches the cluster DNS.
#[test]
fn node_reaches_an_endpoint_in_the_service_range() {
    each_mode(false, |testbed| {
        let dns = testbed.node.run(|| UdpSocket::bind("10.43.0.10:8080").expect("the node has the address"));
        dns.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        let host_ip = Some([10, 43, 0, 77].into());
        let to_dns = HostPort { host_ip, pod_ip: [10, 43, 0, 10].into(), ..udp_host_port(53, 0) };
        testbed.serve(web(), &[0], vec![to_dns]);
        talker(&testbed.node, "10.43.0.77:53").send(b"?").expect("send");
        dns.recv_from(&mut [0; 16]).expect("the question arrives");
    });
}

/// Checks that pod traffic passes a host firewall that drops by default, as Docker and ufw set it up.
#[test]
fn pod_traffic_passes_a_firewall_that_drops_by_default() {
    each_mode(false, |testbed| {
        if missing(&["iptables"]).is_some() {
            return;
        }
        testbed.serve(web(), &[1], Vec::new());
        for chain in ["FORWARD", "INPUT"] {
            let status = testbed.node.run(move || {
                let program = node_io::find_program("iptables").expect("checked before");
                std::process::Command::new(program).args(["-P", chain, "DROP"]).status()
            });
            assert!(status.expect("iptables runs").success());
        }
        // The agent adds its jumps in its next round.
        let network = testbed.network.clone();
        testbed.node.block_on(|| async move { pod_network::configure(&network).await }).expect("network");
        for (from, to) in [
            (&testbed.pods[0], "10.42.0.3:8080"),
            (&testbed.pods[0], "10.43.0.5:80"),
            (&testbed.outside, "192.0.2.2:30080"),
        ] {
            assert_eq!(ask(from, to).expect(to).0, 1, "{to}");
        }
    });
}

#[test]
fn switching_the_proxy_mode_removes_the_rules_of_the_other_mode() {
    each_mode(false, |testbed| {
        testbed.serve(web(), &[0], Vec::new());
        let other = match testbed.mode {
            ProxyMode::Nftables => ProxyMode::Iptables,
            ProxyMode::Iptables => ProxyMode::Nftables,
        };
        if missing(&["iptables"]).is_some() {
            return;
        }
        let left = testbed.node.block_on(move || async move {
            let config = config(other);
            let plan = Plan::new(&ServiceState::default(), None, &config, &Default::default(), &[]);
            let applied = Kernel::new(config).sync_rules(plan).await;
            applied.expect("rules are accepted");
            let chains = crate::kernel::iptables::save(IpFamily::V4).await.expect("iptables-save");
            let table = crate::kernel::nft::has_rules("ip xebec", "services", "vmap").await;
            (table, chains.contains("KUBE-"), chains.contains("KUBE-SVC-"))
        });
        let nftables = other == ProxyMode::Nftables;
        assert_eq!(left, (nftables, !nftables, false));
    });
}
