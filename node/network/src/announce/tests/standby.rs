//! Tests of what the standby process does when the agent exits.

use std::path::Path;
use std::thread::JoinHandle;

use super::*;
use crate::announce::identity::id_of;
use crate::announce::packets::Sender;
use crate::announce::parked::{Parked, assign};
use crate::announce::parked_checkpoint;
use crate::announce::standby::park_after;

/// Returns the test addresses, each with the node's interface.
fn on_link(node: &Namespace) -> Parked {
    let link: u32 = node.sh("ip -o link show eth0 | cut -d: -f1").trim().parse().unwrap();
    ADDRESSES.map(|address| (link, address.parse().unwrap())).into()
}

/// Returns whether each test address is on an interface of the node.
fn parked(node: &Namespace) -> [bool; 2] {
    ADDRESSES.map(|address| node.sh("ip address").contains(address))
}

/// Runs the standby of the node `name` on a thread, after `disk` on the only thread that it has for files.
fn stand_by(
    node: &Namespace,
    name: &'static str,
    agent_dir: &Path,
    agent_exited: &CancellationToken,
    disk: impl FnOnce() + Send + 'static,
) -> JoinHandle<()> {
    let addresses = on_link(node);
    let (agent_dir, exited) = (agent_dir.to_owned(), agent_exited.clone().cancelled_owned().map(Ok));
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap();
    runtime.spawn_blocking(disk);
    let own = Sender { node: id_of(name), cluster: id_of("cluster") };
    let before = election_sockets(node);
    let standby = move || runtime.block_on(park_after(exited, &agent_dir, own, addresses)).unwrap();
    let running = node.run(|| std::thread::spawn(standby));
    eventually("the standby listens", || (election_sockets(node) > before).then_some(()));
    running
}

/// Waits until the bridge has sent the first node three more advertisements.
fn first_node_hears_advertisements(client: &Namespace) {
    wait_for_frames(client, "forward", 3, "oifname node0 ether type 0x88b5", || ());
}

/// Lets the second node hold the addresses until the first node has heard of that, and then stops it.
fn second_node_claims_and_stops(client: &Namespace, nodes: &[Namespace], services: &Arc<ServiceCache>) {
    let second = announce(&nodes[1], NAMES[1], services);
    assert_eq!(ADDRESSES.map(|address| resolve(client, address)), [1, 1]);
    first_node_hears_advertisements(client);
    drop(second);
    eventually("the second node stops", || (election_sockets(&nodes[1]) == 0).then_some(()));
}

/// Lets the second node take the addresses during a partition, and waits until the first node has given them up after its end.
fn first_node_yields_after_a_partition(client: &Namespace, nodes: &[Namespace], services: &Arc<ServiceCache>) {
    client.ip("link set node0 nomaster");
    let _second = announce(&nodes[1], NAMES[1], services);
    assert_eq!(ADDRESSES.map(|address| resolve(client, address)), [1, 1]);
    client.ip("link set node0 master lan");
    eventually("the standby yields", || (parked(&nodes[0]) == [false; 2]).then_some(()));
}

#[test]
fn standby_does_not_park_addresses_that_moved_while_the_agent_hung() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let (directory, agent_exited) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let standby = stand_by(&nodes[0], NAMES[0], directory.path(), &agent_exited, || ());
    second_node_claims_and_stops(&client, &nodes, &services);
    // The new holder restarts, and is silent for longer than the timeout of an election.
    client.sh("sleep 2");

    agent_exited.cancel();
    eventually("the standby has acted", || parked_checkpoint(directory.path()).load::<Parked>());
    assert_eq!(parked(&nodes[0]), [false; 2]);
    let _second = announce(&nodes[1], NAMES[1], &services);
    standby.join().unwrap();
}

#[test]
fn standby_yields_what_the_agent_parked_after_a_claim_of_another_node() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let (directory, agent_exited) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let standby = stand_by(&nodes[0], NAMES[0], directory.path(), &agent_exited, || ());
    second_node_claims_and_stops(&client, &nodes, &services);

    // The first node has kept the addresses, and its agent parks them as it stops.
    let addresses = on_link(&nodes[0]);
    spawn_on(&nodes[0], async move { assign(&addresses).await.unwrap() }).join().unwrap();
    agent_exited.cancel();
    let recorded = eventually("the standby has acted", || parked_checkpoint(directory.path()).load::<Parked>());
    assert_eq!((recorded, parked(&nodes[0])), (on_link(&nodes[0]), [true; 2]));

    first_node_yields_after_a_partition(&client, &nodes, &services);
    standby.join().unwrap();
}

#[test]
fn standby_parks_despite_echoed_advertisements_and_yields_while_its_disk_hangs() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let (directory, agent_exited) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let (hung_disk, disk) = std::sync::mpsc::channel::<()>();
    let standby = stand_by(&nodes[0], NAMES[0], directory.path(), &agent_exited, move || _ = disk.recv());
    let agent = announce(&nodes[0], NAMES[0], &services);
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [0, 0]);
    client.ip("link set node0 type bridge_slave hairpin on");
    first_node_hears_advertisements(&client);

    drop(agent);
    agent_exited.cancel();
    eventually("the addresses are parked", || (parked(&nodes[0]) == [true; 2]).then_some(()));

    first_node_yields_after_a_partition(&client, &nodes, &services);
    drop(hung_disk);
    standby.join().unwrap();
}

#[test]
fn only_one_node_keeps_addresses_that_two_nodes_parked_during_a_partition() {
    if let Some(reason) = missing(&["ip"]) {
        return testbed_core::skip::because(reason);
    }
    let (client, nodes) = lan();
    client.ip("link set node0 nomaster");
    let (directories, agents_exited) = (NAMES.map(|_| tempfile::tempdir().unwrap()), CancellationToken::new());
    for node in [0, 1] {
        stand_by(&nodes[node], NAMES[node], directories[node].path(), &agents_exited, || ());
    }
    agents_exited.cancel();
    eventually("both nodes park", || (nodes.each_ref().map(parked) == [[true; 2]; 2]).then_some(()));

    client.ip("link set node0 master lan");
    let loser = eventually("one node yields", || nodes.iter().position(|node| parked(node) == [false; 2]));
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [1 - loser; 2]);
}

#[test]
fn parked_addresses_are_a_conflict_only_for_a_node_of_another_cluster() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let (directory, agent_exited) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    stand_by(&nodes[0], NAMES[0], directory.path(), &agent_exited, || ());
    agent_exited.cancel();
    eventually("the addresses are parked", || (parked(&nodes[0]) == [true; 2]).then_some(()));

    let second = announce(&nodes[1], NAMES[1], &services);
    stays_at_first_node(&client, 3, PROBES);
    assert_eq!(warnings(), [""; 0]);

    drop(second);
    let _foreign = announce(&nodes[1], "node@staging", &services);
    conflicts_are_reported(0);
}
