//! Tests that send real packets through the NetworkPolicy rules. The nodes with their enforcers, the pods and an external host each have a
//! network namespace.

mod guards;
mod lifecycle;
mod limits;
mod model;
mod plan;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use network_policy::{State, Update};
use serde_json::{Value, from_value, json};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio_util::sync::CancellationToken;

use super::watch::Event;
use super::{Enforcer, PolicyConfig, PolicyGate};
use crate::family::IpFamily;
use crate::testbed::{self, Namespace, missing};

const PORTS: [u16; 3] = [80, 81, 82];
/// The timeout for an event that the test expects. To check that an event does not happen, a test waits only for [`SILENCE`]. That is
/// enough because packets between network namespaces are delivered synchronously.
const TIMEOUT: Duration = Duration::from_secs(60);
const SILENCE: Duration = Duration::from_millis(40);

fn can_run() -> bool {
    missing(&["nft", "ip"]).map(testbed_core::skip::because).is_none()
}

/// Returns the IPv4 and the IPv6 address with the host number `host` in the pod network of the test node with the index `node`. Host number
/// 1 is the gateway.
fn addresses(node: usize, host: usize) -> [IpAddr; 2] {
    let both = [format!("10.42.{node}.{host}"), format!("fd42:0:0:{node}::{host}")];
    both.map(|text| text.parse().expect("an address"))
}

/// Runs the future that `make` creates on a new thread inside the network namespace `inside`.
fn spawn<F: Future>(inside: &Namespace, make: impl FnOnce() -> F + Send + 'static) -> std::thread::JoinHandle<()> {
    inside.run(|| {
        std::thread::spawn(|| {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = builder.enable_all().build().expect("a runtime");
            runtime.block_on(make());
        })
    })
}

/// A namespace that accepts TCP and echoes UDP on [`PORTS`].
struct Host {
    net: Namespace,
    _serving: tokio_util::sync::DropGuard,
}

impl Host {
    fn new() -> Host {
        let (net, stop) = (Namespace::new(), CancellationToken::new());
        net.sh("for s in all default; do echo 0 > /proc/sys/net/ipv6/conf/$s/accept_dad; done");
        let (ready, is_ready) = std::sync::mpsc::channel();
        let _serving = stop.clone().drop_guard();
        spawn(&net, move || async move {
            for port in PORTS {
                let tcp = TcpListener::bind(("::", port)).await.expect("a port");
                tokio::spawn(async move { while tcp.accept().await.is_ok() {} });
                let udp = UdpSocket::bind(("::", port)).await.expect("a port");
                tokio::spawn(async move {
                    while let Ok((_, client)) = udp.recv_from(&mut [0; 8]).await {
                        let _ = udp.send_to(b"echo", client).await;
                    }
                });
            }
            ready.send(()).expect("the creator waits");
            stop.cancelled().await;
        });
        is_ready.recv().expect("it serves");
        Host { net, _serving }
    }

    /// Runs the connection probes from this host, and returns those whose outcome is not the expected one.
    fn surprises(&self, probes: Vec<Probe>) -> Vec<Probe> {
        self.net.block_on(|| async {
            let all = probes.into_iter().map(|probe| async move {
                let limit = if probe.allowed { TIMEOUT } else { SILENCE };
                let outcome = tokio::time::timeout(limit, probe.connect()).await;
                (matches!(outcome, Ok(Ok(()))) != probe.allowed).then_some(probe)
            });
            let all = futures::future::join_all(all).await;
            all.into_iter().flatten().collect()
        })
    }

    /// Asserts that this host can reach both `ips` on port 80, by TCP and by UDP, if `allowed` is true, and that it cannot if `allowed` is
    /// false.
    #[track_caller]
    fn reaches(&self, ips: [IpAddr; 2], allowed: bool) {
        let probes = ips.map(|ip| {
            let to = SocketAddr::new(ip, 80);
            [false, true].map(|udp| Probe { to, udp, allowed })
        });
        assert_eq!(self.surprises(probes.concat()), []);
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Probe {
    to: SocketAddr,
    udp: bool,
    allowed: bool,
}

impl Probe {
    async fn connect(self) -> std::io::Result<()> {
        // A port that was used before would find its flow still tracked.
        static NEXT_PORT: AtomicU16 = AtomicU16::new(2000);
        if !self.udp {
            return TcpStream::connect(self.to).await.map(drop);
        }
        let any = if self.to.is_ipv4() { "0.0.0.0" } else { "::" };
        let socket = UdpSocket::bind((any, NEXT_PORT.fetch_add(1, Ordering::Relaxed))).await?;
        socket.connect(self.to).await?;
        loop {
            socket.send(b"?").await?;
            let mut buffer = [0; 8];
            let echo = tokio::time::timeout(Duration::from_secs(1), socket.recv(&mut buffer));
            if let Ok(echo) = echo.await {
                return echo.map(drop);
            }
        }
    }
}

/// A node with its bridge.
struct Node {
    index: usize,
    host: Host,
    dir: tempfile::TempDir,
}

impl Node {
    fn new(index: usize, bridge_netfilter: bool) -> Node {
        let (host, dir) = (Host::new(), tempfile::tempdir().expect("a directory"));
        let cidrs = [format!("10.42.{index}.0/24"), format!("fd42:0:0:{index}::/64")];
        let network = testbed::network(dir.path(), &[&cidrs[0], &cidrs[1]]);
        let configure = || async move { testbed::configure(&network).await };
        host.net.block_on(configure).expect("the pod network");
        host.net.sh(&format!(
            "for f in /proc/sys/net/bridge/bridge-nf-call-ip*; do [ ! -e $f ] || echo {} > $f; done",
            u8::from(bridge_netfilter)
        ));
        Node { index, host, dir }
    }

    /// Creates a network namespace for `pod` and connects it to the node's bridge, as the CNI plugin would. `host` is the host number of
    /// its addresses.
    fn sandbox(&self, host: usize, pod: &Value) -> Host {
        let (sandbox, port) = (Host::new(), format!("veth{host}"));
        self.host.net.plug(&port, &sandbox.net);
        self.host.net.sh(&format!("ip link set {port} master xebec0; ip link set {port} type bridge_slave hairpin on"));
        let ([v4, v6], [via4, via6]) = (addresses(self.index, host), addresses(self.index, 1));
        let link = sandbox.net.sh(&format!(
            "set -e; ip addr add {v4}/24 dev eth0; ip addr add {v6}/64 dev eth0 nodad
             ip route add default via {via4}; ip route add default via {via6}; ip -brief link show eth0"
        ));
        self.record(host, link.split_whitespace().nth(2).expect("a MAC address"), pod);
        sandbox
    }

    /// Writes a sandbox's CNI result, as the runtime's CNI library does.
    fn record(&self, host: usize, mac: &str, pod: &Value) {
        let ([v4, v6], meta) = (addresses(self.index, host), &pod["metadata"]);
        let record = json!({
            "cniArgs": [["K8S_POD_UID", meta["uid"]], ["K8S_POD_NAMESPACE", meta["namespace"]]],
            "result": {
                "interfaces": [{"name": "xebec0"}, {"name": format!("veth{host}")}, {"name": "eth0", "mac": mac, "sandbox": "/run/netns/a"}],
                "ips": [{"address": format!("{v4}/24")}, {"address": format!("{v6}/64")}],
            },
        });
        let path = self.dir.path().join(format!("xebec-{host}-eth0"));
        std::fs::write(path, record.to_string()).expect("written");
    }

    fn start_agent(&self) -> Agent {
        let config = PolicyConfig {
            node_name: format!("node-{}", self.index),
            families: vec![IpFamily::V4, IpFamily::V6],
            cluster_cidrs: Vec::new(),
            cluster_dns: ["10.43.0.10", "fd43::a"].map(|ip| ip.parse().expect("an address")).into(),
            cni_results: Some(self.dir.path().to_owned()),
        };
        let (gate, stop) = (Arc::new(PolicyGate::default()), CancellationToken::new());
        let enforcer = Enforcer::new(config, self.dir.path(), gate.clone());
        let ((events, stream), health) = (unbounded(), health::Health::default());
        let (check, stopped) = (health.check("network-policy", ""), stop.clone());
        let thread = spawn(&self.host.net, move || async move {
            let run = stopped.run_until_cancelled(enforcer.run(stream.boxed(), &check, &testbed::NoAgent));
            tokio::join!(run, enforcer.keep_saved(&stopped));
        });
        Agent { gate, events, health, stop, thread: Some(thread) }
    }
}

/// A NetworkPolicy enforcer under test. It comes with the `PolicyGate` at which pods wait until their rules are enforced, and with the
/// channel through which the test sends it events in place of the masters.
struct Agent {
    gate: Arc<PolicyGate>,
    events: UnboundedSender<Event>,
    health: health::Health,
    stop: CancellationToken,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Agent {
    /// Sends an event to the enforcer, and returns when it is applied in the kernel.
    fn send(&self, event: Event) {
        static ROUND: AtomicU32 = AtomicU32::new(0);
        self.events.unbounded_send(event).expect("it runs");
        let round = ROUND.fetch_add(1, Ordering::Relaxed).to_string();
        self.gate.set(&core::Pod::default(), &round, &[]);
        assert!(self.admits("", TIMEOUT), "{:?}", self.health.problems());
    }

    /// Sends NetworkPolicy updates to the agent under test, and waits until they are enforced. Unlike `send`, it does not change the
    /// agent's list of local pods. It waits for two enforcement rounds, because the first may have begun before the updates arrived.
    fn send_alone(&self, updates: Vec<Update>) {
        for updates in [updates, Vec::new()] {
            let enforced = self.gate.enforced.subscribe();
            self.events.unbounded_send(Event::Changes(updates)).expect("it runs");
            eventually("a round ends", || enforced.has_changed().expect("it runs"));
        }
    }

    fn snapshot(&self, objects: &[&Value]) {
        let mut state = State::default();
        for object in objects {
            state.apply(update(object));
        }
        self.send(Event::Snapshot(state));
    }

    /// Registers a pod and its addresses with the `PolicyGate`, as the pod's worker does once the sandbox runs.
    fn hand_in(&self, pod: &Value, ips: [IpAddr; 2]) {
        let pod = from_value(pod.clone()).expect("a pod");
        self.gate.set(&pod, "sandbox", &ips.map(|ip| ip.to_string()));
    }

    fn admits(&self, uid: &str, limit: Duration) -> bool {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().build().expect("a runtime");
        let wait = async { while self.gate.wait(uid).await.is_err() {} };
        runtime.block_on(async { tokio::time::timeout(limit, wait).await.is_ok() })
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.stop.cancel();
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

fn update(object: &Value) -> Update {
    let object = object.clone();
    match object["kind"].as_str() {
        Some("Pod") => Update::Pod((&from_value::<core::Pod>(object).expect("a pod")).into()),
        Some("Namespace") => Update::Namespace((&from_value::<core::Namespace>(object).expect("a namespace")).into()),
        _ => Update::Policy((&from_value::<NetworkPolicy>(object).expect("a policy")).into()),
    }
}

fn namespace(name: &str, labels: &Value) -> Value {
    json!({"kind": "Namespace", "metadata": {"name": name, "labels": labels}})
}

fn pod(namespace: &str, name: &str, labels: &Value, node: usize, host: usize) -> Value {
    json!({
        "kind": "Pod",
        "metadata": {"namespace": namespace, "name": name, "uid": name, "labels": labels},
        "spec": {"nodeName": format!("node-{node}"), "containers": [{"name": "main"}]},
        "status": {"podIPs": addresses(node, host).map(|ip| json!({"ip": ip}))},
    })
}

fn policy(namespace: &str, name: &str, spec: &Value) -> Value {
    json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec})
}

/// Creates a node with the pods `client`, `server` and `other`, whose addresses have the host numbers 2, 3 and 4. Each pod has its name as
/// its `app` label. Returns the node, the Pod objects and the pods' sandboxes.
fn three_pods(bridge_netfilter: bool) -> (Node, [Value; 3], [Host; 3]) {
    let node = Node::new(0, bridge_netfilter);
    let names = [("client", 2), ("server", 3), ("other", 4)];
    let pods = names.map(|(name, host)| pod("a", name, &json!({"app": name}), 0, host));
    let hosts = std::array::from_fn(|i| node.sandbox(i + 2, &pods[i]));
    (node, pods, hosts)
}

fn only_client_to_server() -> Value {
    let app = |name: &str| json!({"matchLabels": {"app": name}});
    let spec = json!({"podSelector": app("server"), "ingress": [{"from": [{"podSelector": app("client")}]}]});
    policy("a", "server", &spec)
}

#[track_caller]
fn eventually(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        #[allow(clippy::disallowed_methods, reason = "the pause between two polls")]
        std::thread::sleep(Duration::from_millis(2));
    }
}
