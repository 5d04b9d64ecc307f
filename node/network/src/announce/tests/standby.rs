//! Tests of what the standby process does when the agent exits.

use std::path::Path;
use std::thread::JoinHandle;

use super::*;
use crate::announce::parked::Parked;
use crate::announce::parked_checkpoint;
use crate::announce::standby::park_after;

/// Runs the standby of the first node on a thread, after `disk` on the only thread that it has for files.
fn stand_by(
    node: &Namespace,
    agent_dir: &Path,
    agent_exited: &CancellationToken,
    disk: impl FnOnce() + Send + 'static,
) -> JoinHandle<()> {
    let link: u32 = node.sh("ip -o link show eth0 | cut -d: -f1").trim().parse().unwrap();
    let addresses = ADDRESSES.map(|address| (link, address.parse().unwrap())).into();
    let (agent_dir, exited) = (agent_dir.to_owned(), agent_exited.clone().cancelled_owned().map(Ok));
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap();
    runtime.spawn_blocking(disk);
    let sockets = || node.sh("cat /proc/net/packet").matches("88b5").count();
    let before = sockets();
    let standby = move || runtime.block_on(park_after(exited, &agent_dir, NAMES[0], addresses)).unwrap();
    let running = node.run(|| std::thread::spawn(standby));
    eventually("the standby listens", || (sockets() > before).then_some(()));
    running
}

/// Waits until the bridge has sent the first node three more advertisements.
fn first_node_hears_advertisements(client: &Namespace) {
    wait_for_frames(client, "forward", 3, "oifname node0 ether type 0x88b5", || ());
}

#[test]
fn standby_does_not_park_addresses_that_moved_while_the_agent_hung() {
    if let Some(reason) = missing(&["ip", "nft"]) {
        return testbed_core::skip::because(reason);
    }
    let ((client, nodes), services) = (lan(), Arc::new(ServiceCache::empty()));
    put_service(&services, "Cluster");
    let (directory, agent_exited) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let standby = stand_by(&nodes[0], directory.path(), &agent_exited, || ());
    let second = announce(&nodes[1], NAMES[1], &services);
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [1, 1]);
    first_node_hears_advertisements(&client);
    // The new holder restarts, and is silent for longer than the timeout of an election.
    drop(second);
    client.sh("sleep 2");

    agent_exited.cancel();
    standby.join().unwrap();
    assert_eq!(parked_checkpoint(directory.path()).load::<Parked>(), None);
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
    let standby = stand_by(&nodes[0], directory.path(), &agent_exited, move || _ = disk.recv());
    let agent = announce(&nodes[0], NAMES[0], &services);
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [0, 0]);
    client.ip("link set node0 type bridge_slave hairpin on");
    first_node_hears_advertisements(&client);
    let parked = || ADDRESSES.map(|address| nodes[0].sh("ip address").contains(address));

    drop(agent);
    agent_exited.cancel();
    eventually("the addresses are parked", || (parked() == [true; 2]).then_some(()));

    client.ip("link set node0 nomaster");
    let _second = announce(&nodes[1], NAMES[1], &services);
    assert_eq!(ADDRESSES.map(|address| resolve(&client, address)), [1, 1]);
    client.ip("link set node0 master lan");
    eventually("the standby yields", || (parked() == [false; 2]).then_some(()));
    drop(hung_disk);
    standby.join().unwrap();
}
