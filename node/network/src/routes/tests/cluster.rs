//! A test cluster of nodes in network namespaces, each with a pod and the task that maintains its routes. A map stands in for the API.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::health::Health;
use parking_lot::Mutex;
use serde_json::Value;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::*;

/// The timeout of the tests' waits, which is long enough for an overloaded machine.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The number of bytes that are sent in each direction: enough for many full-size packets.
const LENGTH: usize = 64 * 1024;
pub(super) const V4: &[&str] = &["10.42.N.0/24"];
pub(super) const V6: &[&str] = &["fd42:0:0:N::/64"];
pub(super) const BOTH: &[&str] = &["10.42.N.0/24", "fd42:0:0:N::/64"];

pub(super) struct Cluster {
    backend: Backend,
    pod_cidrs: &'static [&'static str],
    objects: Arc<Mutex<BTreeMap<String, Value>>>,
    listed: watch::Sender<Option<Nodes>>,
}

pub(super) struct Node {
    pub(super) host: Namespace,
    pub(super) pod: Namespace,
    pub(super) config: RoutesConfig,
    pub(super) health: Health,
    pub(super) pod_ips: Vec<IpAddr>,
    pub(super) published: watch::Sender<Option<Published>>,
    running: Option<(DropGuard, std::thread::JoinHandle<()>)>,
    _dir: tempfile::TempDir,
}

pub(super) fn eventually(what: &str, holds: impl Fn() -> bool, shown: impl Fn() -> String) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < TIMEOUT, "{what}: {}", shown());
        #[allow(clippy::disallowed_methods, reason = "the pause between two polls")]
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// Creates a network namespace that forwards IPv4 and IPv6. Duplicate address detection is off, so that its new addresses are usable at
/// once.
pub(super) fn router() -> Namespace {
    let router = Namespace::new();
    router.sh("cd /proc/sys/net; echo 1 >ipv4/ip_forward; echo 1 >ipv6/conf/all/forwarding; echo 0 >ipv6/conf/default/accept_dad");
    router
}

fn list(objects: &BTreeMap<String, Value>, listed: &watch::Sender<Option<Nodes>>) {
    let mut nodes = Nodes::new();
    for object in objects.values() {
        let mut object = object.clone();
        if let Some(annotations) = object["metadata"]["annotations"].as_object_mut() {
            annotations.retain(|_, value| !value.is_null());
        }
        upsert(&mut nodes, &serde_json::from_value(object).expect("a Node"));
    }
    set(listed, Some(nodes));
}

impl Cluster {
    /// Creates a test cluster. Where the test cannot run, reports that it is skipped and returns `None`.
    pub(super) fn new(backend: Backend, pod_cidrs: &'static [&'static str]) -> Option<Cluster> {
        if let Some(reason) = missing(&["ip", "bridge", "nft"]) {
            testbed_core::skip::because(reason);
            return None;
        }
        Some(Cluster { backend, pod_cidrs, objects: Arc::default(), listed: watch::Sender::new(None) })
    }

    /// Creates a test node without starting it. With N as the number `n`, the node is named `nN`, and its `eth0` has `addresses` and is
    /// connected to the device `to-N` in `network`.
    pub(super) fn node(&self, n: u8, network: &Namespace, addresses: &[&str], external: Option<&str>) -> Node {
        let (host, pod, name) = (router(), router(), format!("n{n}"));
        network.plug(&format!("to-{n}"), &host);
        host.plug("xebec0", &pod);
        host.sh("echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter");
        let mut listed: Vec<_> = external.iter().map(|ip| json!({"type": "ExternalIP", "address": ip})).collect();
        for address in addresses {
            host.ip(&format!("addr add {address} dev eth0"));
            listed.push(json!({"type": "InternalIP", "address": address.split('/').next()}));
        }
        let cidrs: Vec<_> = self.pod_cidrs.iter().map(|cidr| cidr.replace('N', &n.to_string())).collect();
        let mut pod_ips = Vec::new();
        for cidr in &cidrs {
            let (network, length) = cidr.split_once('/').expect("a CIDR");
            let prefix = network.strip_suffix('0').unwrap_or(network);
            host.ip(&format!("addr add {prefix}1/{length} dev xebec0"));
            pod.ip(&format!("addr add {prefix}2/{length} dev eth0"));
            pod.ip(&format!("route add default via {prefix}1"));
            pod_ips.push(format!("{prefix}2").parse().expect("an address"));
        }
        let object = json!({"metadata": {"name": name}, "spec": {"podCIDRs": cidrs},
            "status": {"addresses": listed, "conditions": [{"type": "Ready", "status": "True"}]}});
        let mut objects = self.objects.lock();
        objects.insert(name.clone(), object);
        list(&objects, &self.listed);
        let dir = tempfile::tempdir().expect("a directory");
        let config = RoutesConfig {
            node_name: name,
            agent_dir: dir.path().to_owned(),
            cluster_cidrs: ["10.42.0.0/16", "fd42::/56"].map(|cidr| cidr.parse().expect("a CIDR")).into(),
            service_cidrs: Vec::new(),
            backend: self.backend,
            vxlan_filter: true,
            interface: None,
        };
        Node {
            host,
            pod,
            config,
            health: Health::default(),
            pod_ips,
            published: watch::Sender::new(None),
            running: None,
            _dir: dir,
        }
    }

    /// Replaces the ExternalIP of a node that has one.
    pub(super) fn set_external_ip(&self, node: &Node, ip: &str) {
        let mut objects = self.objects.lock();
        let object = objects.get_mut(&node.config.node_name).expect("its object");
        object["status"]["addresses"][0]["address"] = ip.into();
        list(&objects, &self.listed);
    }

    /// Starts or restarts a node's routing task.
    pub(super) fn start(&self, node: &mut Node) {
        node.stop();
        let (config, objects, listed) = (node.config.clone(), self.objects.clone(), self.listed.clone());
        let outputs = Outputs {
            check: node.health.check("routes", ""),
            peers: node.health.check("peer-routes", ""),
            published: node.published.clone(),
            probe_pods: Default::default(),
        };
        let stop = CancellationToken::new();
        let all = stop.clone().run_until_cancelled_owned(async move {
            let mut published = outputs.published.subscribe();
            let annotate = async {
                while published.changed().await.is_ok() {
                    let patch = published.borrow().clone().unwrap_or_default().annotations.patch();
                    let mut objects = objects.lock();
                    let own = objects.get_mut(&config.node_name).expect("its object");
                    own["metadata"]["annotations"] = patch["metadata"]["annotations"].clone();
                    list(&objects, &listed);
                }
                Ok(())
            };
            let checkpoint = Checkpoint::new(&config.agent_dir, "nodes.json");
            tokio::try_join!(run(&config, listed.subscribe(), &checkpoint, &outputs), annotate)
        });
        let task = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let ended = runtime.expect("a runtime").block_on(all);
            assert!(ended.is_none(), "{ended:?}");
        };
        let thread = node.host.run(move || std::thread::spawn(task));
        node.running = Some((stop.drop_guard(), thread));
    }
}

impl Node {
    pub(super) fn stop(&mut self) {
        if let Some((guard, thread)) = self.running.take() {
            drop(guard);
            thread.join().expect("it ran until now");
        }
    }

    /// Returns the node's routes to other nodes, and the destinations of its tunnels.
    pub(super) fn shown(&self) -> String {
        self.host.sh("ip route show proto 88; ip -6 route show proto 88; bridge fdb show | grep ' dst ' || true")
    }

    pub(super) fn shows(&self, part: &str) {
        let state = || format!("{}{:?}", self.shown(), self.health.problems());
        eventually(part, || self.shown().contains(part), state);
    }

    /// Returns the message of the node condition that reports broken network paths to other nodes, or `None` if there is none.
    pub(super) fn broken(&self) -> Option<String> {
        self.published.borrow().as_ref()?.broken.clone()
    }

    /// Waits until this node has finished probing the network paths to the other nodes, and has saved the results.
    pub(super) fn settles(&self) {
        let saved = self.config.agent_dir.join("network/paths.json");
        let is_settled = || saved.exists() && self.published.borrow().as_ref().is_some_and(|p| p.is_settled);
        eventually("probes are answered", is_settled, || self.shown());
    }

    /// Waits until this node's pod has exchanged data with the pod of `other` in each IP family, and the other pod has seen the sender's
    /// pod IP as the source address.
    pub(super) fn reaches(&self, other: &Node) {
        for (from, to) in self.pod_ips.iter().zip(&other.pod_ips) {
            let state = || [self, other].map(|n| format!("{}{:?}", n.shown(), n.health.problems())).join("\n");
            eventually(&format!("{from} reaches {to}"), || other.serve(&self.pod, *to).ok() == Some(*from), state);
        }
    }

    /// Exchanges data between `client` and a server in this node's pod at `to`, and returns the address that the server has seen.
    pub(super) fn serve(&self, client: &Namespace, to: IpAddr) -> std::io::Result<IpAddr> {
        let timeout = Duration::from_secs(3);
        let listener = self.pod.run(move || TcpListener::bind((to, 0)))?;
        let to = listener.local_addr()?;
        let client = client.run(move || TcpStream::connect_timeout(&to, timeout))?;
        // A byte makes sure that the handshake ends.
        (&client).write_all(&[7])?;
        nix::sys::socket::setsockopt(
            &listener,
            nix::sys::socket::sockopt::ReceiveTimeout,
            &nix::sys::time::TimeVal::new(3, 0),
        )?;
        let (server, from) = listener.accept()?;
        for (mut writer, mut reader) in [(&client, &server), (&server, &client)] {
            writer.set_write_timeout(Some(timeout))?;
            reader.set_read_timeout(Some(timeout))?;
            std::thread::scope(|scope| {
                scope.spawn(move || writer.write_all(&vec![7; LENGTH]));
                reader.read_exact(&mut vec![0; LENGTH])
            })?;
        }
        Ok(from.ip())
    }
}
