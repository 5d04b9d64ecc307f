//! Tests of address announcements with real packets between network namespaces. The client's kernel verifies the packets.

mod standby;
mod virtual_ip;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Pool, VirtualIp, run};
use crate::local_node::LocalNode;
use crate::services::{ServiceCache, ServiceInfo, SliceInfo};
use crate::testbed::{Namespace, missing};

const ADDRESSES: [&str; 2] = ["192.0.2.99", "2001:db8::99"];
const NAMES: [&str; 2] = ["node0", "node1"];

thread_local! {
    /// The warnings of the nodes that this thread's test has started.
    static WARNINGS: Arc<Warnings> = Arc::default();
}

/// The messages of the Events that nodes have recorded.
#[derive(Default)]
struct Warnings(parking_lot::Mutex<Vec<String>>);

fn warnings() -> Vec<String> {
    WARNINGS.with(|warnings| warnings.0.lock().clone())
}

#[dyn_async::dyn_async]
impl crate::NodeAgent for Warnings {
    async fn update_pod_cidr(&self, _: &str) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        Ok(())
    }
    fn set_redirects(&self, _: &str, _: Vec<crate::HostPort>) {}
    async fn host_network_port_declared(&self, _: u16) {}
    fn record_warning(&self, _: k8s_openapi::api::core::v1::ObjectReference, _: &'static str, message: String) {
        self.0.lock().push(message);
    }
}

/// Creates a client namespace with a bridge, and two node namespaces attached to it.
fn lan() -> (Namespace, [Namespace; 2]) {
    let (client, nodes) = (Namespace::new(), [Namespace::new(), Namespace::new()]);
    let configure = |host: &Namespace, device: &str, last: usize| {
        host.ip(&format!("link set {device} address 02:00:00:00:00:{last} up"));
        host.ip(&format!("addr add 192.0.2.{last}/24 dev {device}"));
        host.ip(&format!("addr add 2001:db8::{last}/64 dev {device} nodad"));
    };
    client.ip("link add lan type bridge");
    configure(&client, "lan", 20);
    for (number, node) in nodes.iter().enumerate() {
        client.plug(NAMES[number], node);
        client.ip(&format!("link set {} master lan", NAMES[number]));
        configure(node, "eth0", 10 + number);
    }
    (client, nodes)
}

fn eventually<T>(what: &str, found: impl FnMut() -> Option<T>) -> T {
    within(Duration::from_secs(20), what, found)
}

fn within<T>(timeout: Duration, what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(start.elapsed() < timeout, "{what}");
        #[allow(clippy::disallowed_methods, reason = "the pause between two polls")]
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the index of the node to which the client's neighbour cache maps the address.
fn cached(client: &Namespace, address: &str) -> Option<usize> {
    let entry = client.sh(&format!("ip neigh show {address}"));
    (0..2).find(|node| entry.contains(&format!("02:00:00:00:00:1{node}")))
}

/// Clears the client's neighbor cache entry for `address`, so that it resolves the address again by ARP or NDP. Returns the index of the
/// node that responds.
fn resolve(client: &Namespace, address: &'static str) -> usize {
    eventually("a node responds", || {
        client.sh(&format!("ip neigh del {address} dev lan || true"));
        let any = if address.contains(':') { "::" } else { "0.0.0.0" };
        client.run(move || UdpSocket::bind((any, 0))?.send_to(b"", (address, 9))).unwrap();
        cached(client, address)
    })
}

/// Runs the announcer on a thread in the node's namespace until the guard is dropped. Dropping it acts like `kill -9` of the agent and its
/// standby process.
fn announce(node: &Namespace, name: &str, services: &Arc<ServiceCache>) -> DropGuard {
    let (kill, no_dir) = (CancellationToken::new(), std::path::Path::new("/nonexistent"));
    start_agent(node, name, services, no_dir, &CancellationToken::new(), &kill);
    kill.drop_guard()
}

/// Returns the inputs of an announcer. `name` is that of the node, and may end with `@` and the UID of its cluster.
fn pool(name: &str, services: &Arc<ServiceCache>, agent_dir: &std::path::Path) -> Pool {
    let (name, cluster) = name.split_once('@').unwrap_or((name, "cluster"));
    let agent: Arc<Warnings> = WARNINGS.with(Arc::clone);
    Pool {
        cluster_uid: watch::channel(Some(cluster.to_owned())).1,
        node_name: name.to_owned(),
        interface: None,
        services: services.clone(),
        saved: None,
        node: watch::channel(LocalNode::default()).1,
        agent,
        health: Default::default(),
        routes: watch::channel(None).1,
        balancing: Default::default(),
        parked: super::parked_checkpoint(agent_dir),
        standby: None,
    }
}

/// Runs `agent` on a thread in the node's namespace, with a runtime that has no other thread.
fn spawn_on(node: &Namespace, agent: impl Future<Output = ()> + Send + 'static) -> std::thread::JoinHandle<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    node.run(|| std::thread::spawn(move || runtime.block_on(agent)))
}

fn start_agent(
    node: &Namespace,
    name: &str,
    services: &Arc<ServiceCache>,
    agent_dir: &std::path::Path,
    stop: &CancellationToken,
    kill: &CancellationToken,
) -> std::thread::JoinHandle<()> {
    let (pool, stop, kill) = (pool(name, services, agent_dir), stop.clone(), kill.clone());
    spawn_on(node, async move { _ = kill.run_until_cancelled(run(pool, &stop)).await.transpose().unwrap() })
}

fn put_service(services: &ServiceCache, policy: &str) {
    let service = json!({
        "metadata": {"namespace": "default", "name": "web"},
        "spec": {"type": "LoadBalancer", "externalTrafficPolicy": policy},
    });
    let mut service = ServiceInfo::from_api(&serde_json::from_value(service).unwrap()).unwrap();
    service.load_balancer_ips = ADDRESSES.map(|address| address.parse().unwrap()).into();
    service.pool_address = true;
    services.change(|state| _ = state.apply_service(service));
}

fn put_endpoints(services: &ServiceCache, node: &str) {
    for (family, address) in [("IPv4", "10.42.0.2"), ("IPv6", "fd42::2")] {
        let labels = json!({"kubernetes.io/service-name": "web"});
        let slice = json!({
            "metadata": {"namespace": "default", "name": family, "labels": labels},
            "addressType": family,
            "endpoints": [{"addresses": [address], "nodeName": node, "conditions": {"ready": true}}],
        });
        let slice = SliceInfo::from_api(&serde_json::from_value(slice).unwrap()).unwrap();
        services.change(|state| _ = state.apply_slice(slice));
    }
}

#[test]
fn load_balancer_ip_moves_to_another_node_when_its_node_is_disconnected_or_stops() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let start = |node: usize| announce(&nodes[node], NAMES[node], &services);
    let first = start(0);
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [0, 0]);
    // The client sends nothing more: only announcements change its cache.
    let moves_to = |node: usize| {
        let is_there = || ADDRESSES.iter().all(|a| cached(&client, a) == Some(node));
        eventually("the addresses move", || is_there().then_some(()));
    };
    let second = start(1);
    client.ip("link set node0 down");
    moves_to(1);
    client.ip("link set node0 up");
    drop(second);
    moves_to(0);

    let listener = nodes[0].run(|| TcpListener::bind("[::]:0")).unwrap();
    let connect = |address: &str| {
        let to = SocketAddr::new(address.parse().unwrap(), listener.local_addr().unwrap().port());
        client.run(move || TcpStream::connect_timeout(&to, Duration::from_secs(2)).is_ok())
    };
    assert!(connect("192.0.2.10") && connect("2001:db8::10"));
    assert_eq!(ADDRESSES.map(connect), [false; 2], "a port of the node is exposed");
    drop(first);
}

#[test]
fn load_balancer_ip_leaves_a_node_that_forwards_nothing_for_one_whose_probes_have_passed() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let (client, nodes) = lan();
    let services = Arc::new(ServiceCache::empty());
    put_service(&services, "Cluster");
    let stop = CancellationToken::new();
    let _running = stop.clone().drop_guard();
    let start = |node: usize, failing| {
        let pool = pool(NAMES[node], &services, std::path::Path::new("/nonexistent"));
        let check = pool.health.check(failing, "");
        check.fail("a probe");
        let kill = stop.clone();
        spawn_on(&nodes[node], async move { _ = kill.run_until_cancelled(run(pool, &CancellationToken::new())).await });
        check
    };
    start(0, "forwarding");
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [0, 0]);
    let first_probe = start(1, "first-probe");
    // Advertisements for longer than the delay of a takeover.
    (0..3).for_each(|_| stays_at_first_node(&client, 25, ADVERTISEMENTS));
    first_probe.pass();
    let has_moved = || ADDRESSES.iter().all(|address| resolve(&client, address) == 1);
    within(Duration::from_secs(40), "the addresses move", || has_moved().then_some(()));
}

#[test]
fn load_balancer_ip_moves_to_the_node_of_the_endpoint_with_external_traffic_policy_local() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    let _running = [0, 1].map(|node| announce(&nodes[node], NAMES[node], &services));
    put_service(&services, "Local");
    for node in [0, 1, 0] {
        put_endpoints(&services, NAMES[node]);
        let is_there = || ADDRESSES.iter().all(|a| resolve(&client, a) == node);
        eventually("the addresses follow", || is_there().then_some(()));
    }
    services.change(|state| _ = state.delete_service(&("default".into(), "web".into())));
    let has_none = |node: &Namespace| node.sh("cat /proc/net/packet").lines().count() == 1;
    eventually("the sockets are closed", || nodes.iter().all(has_none).then_some(()));
}

#[test]
fn a_virtual_ip_is_announced_and_not_used_as_a_source_address_and_expires_unless_renewed() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let (client, nodes) = lan();
    for (text, peer) in ADDRESSES.into_iter().zip(["192.0.2.20", "2001:db8::20"]) {
        let address: IpAddr = text.parse().unwrap();
        let hold = |node: usize, release: bool| {
            nodes[node].block_on(move || async move {
                let mut held = VirtualIp::open(address, None, 1).unwrap();
                held.succeed_holder();
                held.hold().await.unwrap();
                held.hold().await.unwrap();
                if release {
                    held.release().await;
                }
            });
        };
        let has = |node: usize| nodes[node].sh("ip address").contains(text);
        eventually("the link is up", || nodes[0].run(move || VirtualIp::check(address, None)).ok());
        hold(0, false);
        assert!(!nodes[0].sh(&format!("ip route get {peer}")).contains(text));
        let first = nodes[0].sh("ip -4 -o address show dev eth0 | head -1");
        assert!(first.contains("192.0.2.10/24"), "{first}");
        eventually("the client gets to the holder", || {
            hold(0, false);
            let to = SocketAddr::new(address, 9);
            let tried = client.run(move || TcpStream::connect_timeout(&to, Duration::from_secs(1)));
            tried.err().filter(|error| error.kind() == ErrorKind::ConnectionRefused)
        });
        eventually("it expires", || (!has(0)).then_some(()));
        hold(1, true);
        assert!(!has(1));
        eventually("it is announced", || cached(&client, text).filter(|node| *node == 1));
    }
    for (address, why) in [
        ("192.0.2.10", "own address on eth0"),
        ("2001:db8::10", "own address on eth0"),
        ("192.0.2.255", "reserved"),
        ("198.51.100.9", "no Ethernet interface"),
    ] {
        let refused = nodes[0].run(move || VirtualIp::check(address.parse().unwrap(), None));
        assert!(refused.unwrap_err().to_string().contains(why), "{address}");
    }
}

async fn hold_until_error(address: &mut VirtualIp) -> super::AnnounceError {
    for _ in 0..40 {
        if let Err(error) = address.hold().await {
            return error;
        }
        tokio::time::sleep(VirtualIp::RENEW_INTERVAL).await;
    }
    panic!("no conflict was noticed");
}

fn conflicts_are_reported(node: usize) {
    for address in ADDRESSES {
        let expected = format!("{address} is in use by the host with the MAC address 02:00:00:00:00:1{node}");
        eventually(&expected, || warnings().iter().position(|one| one.starts_with(&expected)));
    }
}

#[test]
fn load_balancer_ip_in_use_by_another_host_is_announced_only_after_that_host_releases_it() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    for address in ADDRESSES {
        nodes[1].ip(&format!("addr add {address} dev eth0 nodad"));
        assert_eq!(resolve(&client, address), 1);
    }
    put_service(&services, "Cluster");
    let _running = announce(&nodes[0], NAMES[0], &services);
    conflicts_are_reported(1);
    for address in ADDRESSES {
        let held = nodes[0].block_on(move || async move {
            hold_until_error(&mut VirtualIp::open(address.parse().unwrap(), None, 1).unwrap()).await
        });
        assert!(matches!(held, super::AnnounceError::InUse(..)), "{held:?}");
        assert_eq!(cached(&client, address), Some(1));
        nodes[1].ip(&format!("addr del {address} dev eth0"));
        eventually("it is taken", || cached(&client, address).filter(|node| *node == 0));
    }
}

#[test]
fn load_balancer_ip_of_another_cluster_is_reported_and_left_to_it_while_its_node_is_disconnected() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let (client, nodes) = lan();
    let services = Arc::new(ServiceCache::empty());
    put_service(&services, "Cluster");
    let _production = announce(&nodes[0], "node@production", &services);
    for address in ADDRESSES {
        assert_eq!(resolve(&client, address), 0);
    }
    // Clusters that are set up from the same notes also have the same names.
    let _staging = announce(&nodes[1], "node@staging", &services);
    conflicts_are_reported(0);
    assert!(warnings().iter().any(|warning| warning.contains("a node of another cluster")));

    client.ip(&format!("link set {} down", NAMES[0]));
    // Longer than the timeout of an election and all probes.
    client.sh("sleep 7");
    client.ip(&format!("link set {} up", NAMES[0]));
    for address in ADDRESSES {
        assert_eq!(resolve(&client, address), 0);
    }
}

#[test]
fn load_balancer_ip_stays_on_one_node_and_a_conflict_is_reported_if_election_packets_are_lost() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    client.sh("nft 'table bridge t { chain c { type filter hook forward priority 0; ether type 0x88b5 drop; }; }'");
    put_service(&services, "Cluster");
    let first = announce(&nodes[0], NAMES[0], &services);
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [0, 0]);
    let _second = announce(&nodes[1], NAMES[1], &services);
    conflicts_are_reported(0);
    drop(first);
    for address in ADDRESSES {
        eventually("it moves", || cached(&client, address).filter(|node| *node == 1));
    }
}

/// Matches the second node's ARP probes, which test whether an address is in use.
const PROBES: &str = "iifname node1 arp saddr ip 0.0.0.0 ether daddr ff:ff:ff:ff:ff:ff";
/// Matches the first node's advertisements.
const ADVERTISEMENTS: &str = "iifname node0 ether type 0x88b5";

/// Waits until `count` frames have matched the nftables expression `frames` at the bridge's `hook`, and runs `check` meanwhile.
fn wait_for_frames(client: &Namespace, hook: &str, count: usize, frames: &str, check: impl Fn()) {
    let chain = format!("type filter hook {hook} priority 0; {frames} counter;");
    client.sh(&format!("nft 'table bridge seen {{ chain c {{ {chain} }}; }}'"));
    eventually(frames, || {
        check();
        let counted = client.sh("nft list table bridge seen | grep -o 'packets [0-9]*' | cut -c9-");
        (counted.trim().parse::<usize>().unwrap() >= count).then_some(())
    });
    client.sh("nft delete table bridge seen");
}

/// Returns how many sockets of the node listen for advertisements.
fn election_sockets(node: &Namespace) -> usize {
    node.sh("cat /proc/net/packet").matches("88b5").count()
}

/// Waits until `count` frames have matched the nftables expression `frames`. Throughout that time, it asserts that both test addresses
/// still resolve to the first node.
fn stays_at_first_node(client: &Namespace, count: usize, frames: &str) {
    wait_for_frames(client, "prerouting", count, frames, || {
        assert_eq!(ADDRESSES.map(|address| resolve(client, address)), [0, 0]);
    });
}

/// Starts the second node, and waits until it has heard the advertisements of the first.
fn second_node(client: &Namespace, node: &Namespace, services: &Arc<ServiceCache>) -> DropGuard {
    let running = announce(node, NAMES[1], services);
    eventually("it listens", || (election_sockets(node) > 0).then_some(()));
    wait_for_frames(client, "forward", 2, "ether type 0x88b5", || ());
    running
}

#[test]
fn load_balancer_ip_stays_on_its_node_despite_lost_broadcasts_and_an_agent_restart() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let (directory, kill) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let _kill = kill.clone().drop_guard();
    let start = |stop| start_agent(&nodes[0], NAMES[0], &services, directory.path(), stop, &kill);
    let (stop, never) = (CancellationToken::new(), CancellationToken::new());
    let agent = start(&stop);
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [0, 0]);
    let _second = second_node(&client, &nodes[1], &services);

    client.sh("nft 'table bridge loss { chain c { type filter hook forward priority 0; ether daddr ff:ff:ff:ff:ff:ff drop; }; }'");
    stays_at_first_node(&client, 3, PROBES);
    client.sh("nft delete table bridge loss");

    stop.cancel();
    agent.join().unwrap();
    stays_at_first_node(&client, 7, PROBES);
    start(&never);
    let is_parked = || ADDRESSES.iter().any(|a| nodes[0].sh("ip address").contains(a));
    eventually("the agent takes over", || (!is_parked()).then_some(()));
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [0, 0]);
}

#[test]
fn probe_that_is_answered_before_the_next_advertisement_reports_no_conflict() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let _first = announce(&nodes[0], NAMES[0], &services);
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [0, 0]);
    // The periodic advertisements have two claims. Without them, the link always looks as if it had just been repaired.
    let periodic = format!("{ADVERTISEMENTS} @ll,224,8 2");
    client.sh(&format!(
        "nft 'table bridge loss {{ chain c {{ type filter hook forward priority 0; {periodic} drop; }}; }}'"
    ));

    let _second = announce(&nodes[1], NAMES[1], &services);
    stays_at_first_node(&client, 3, PROBES);
    assert_eq!(warnings(), [""; 0]);
}

#[test]
fn load_balancer_ip_stays_through_a_short_stall_of_the_agent_and_moves_if_it_hangs() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let (own_services, stall) = (Arc::new(ServiceCache::empty()), CancellationToken::new());
    put_service(&own_services, "Cluster");
    let node = watch::Sender::new(LocalNode::default());
    let pool = Pool { node: node.subscribe(), ..pool(NAMES[0], &own_services, "/nonexistent".as_ref()) };
    let (_running, test_ended) = std::sync::mpsc::channel::<()>();
    let stalling = stall.clone().cancelled_owned().map(move |()| {
        own_services.change(|_| {
            node.send_replace(LocalNode::default());
            let _ = test_ended.recv();
        });
    });
    spawn_on(&nodes[0], async move {
        let never = CancellationToken::new();
        tokio::select! {
            ended = run(pool, &never) => ended.unwrap(),
            () = stalling => {}
        }
    });
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [0, 0]);
    let _second = second_node(&client, &nodes[1], &services);

    stall.cancel();
    stays_at_first_node(&client, 10, ADVERTISEMENTS);
    let has_moved = || ADDRESSES.iter().all(|address| cached(&client, address) == Some(1));
    within(Duration::from_secs(35), "the addresses move after 15 s", || has_moved().then_some(()));
}

#[test]
fn address_conflict_is_detected_from_the_arp_or_ndp_requests_of_the_other_host() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let _running = announce(&nodes[0], NAMES[0], &services);
    for (address, peer) in ADDRESSES.into_iter().zip(["192.0.2.77", "2001:db8::77"]) {
        assert_eq!(resolve(&client, address), 0);
        nodes[1].ip(&format!("addr add {address} dev eth0 nodad"));
        let sent = nodes[1].run(move || UdpSocket::bind((address, 0))?.send_to(b"", (peer, 9)));
        sent.unwrap();
    }
    conflicts_are_reported(1);
}
