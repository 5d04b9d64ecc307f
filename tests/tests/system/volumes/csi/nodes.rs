//! Tests a CSI volume that moves between two nodes, and that only one of them may use at a time.

use anyhow::{Result, ensure};
use tests::{Machine, Network, contains, eventually, ready_nodes, token};

use super::driver::{Driver, WAIT_TIMEOUT};
use super::{claim, pod, run_pods, say};

#[test]
#[ignore = "slow"]
fn a_volume_follows_its_pod_from_node_to_node() -> Result<()> {
    let network = Network::new()?;
    let first = network.host(10)?;
    let server = format!("https://{}:6443", first.address);
    let advertise = [format!("--advertise-address={}", first.address)];
    let mut master = Machine::start(first, "server", "one", &advertise)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let secret = token(&master.kubeconfig(), &["create", "--role=agent"])?;
    let join = [format!("--server={server}"), format!("--token={}", secret.trim())];
    let mut worker = Machine::start(network.host(11)?, "agent", "two", &join)?;
    ready_nodes(&kubectl, 2)?;
    let nodes = [("one", master.data_dir()), ("two", worker.data_dir())];
    let mut driver = Driver::start(&kubectl, &nodes)?;

    let objects = claim("data", "disks", "") + &pod("first", "data", "one");
    kubectl.run_with("apply -f -", &objects)?;
    run_pods(&kubectl, &mut driver, &["first"])?;
    say(&kubectl, "first", "echo kept > /data/file")?;
    kubectl.run_with("apply -f -", &pod("second", "data", "two"))?;
    eventually("the second pod is told why it waits", WAIT_TIMEOUT, || {
        let events = kubectl.run("get events --field-selector involvedObject.name=second")?;
        contains(&events, "Volume is already used by pod(s) first")
    })?;
    kubectl.run("delete pod first --timeout=60s")?;
    run_pods(&kubectl, &mut driver, &["second"])?;
    ensure!(say(&kubectl, "second", "cat /data/file")? == "kept");

    // The node dies with the volume; an administrator says so.
    worker.kill()?;
    eventually("the node is missed", WAIT_TIMEOUT, || {
        contains(&kubectl.run("get node two --no-headers")?, "NotReady")
    })?;
    kubectl.run("taint node two node.kubernetes.io/out-of-service=nodeshutdown:NoExecute")?;
    kubectl.run_with("apply -f -", &pod("third", "data", "one"))?;
    run_pods(&kubectl, &mut driver, &["third"])?;
    ensure!(say(&kubectl, "third", "cat /data/file")? == "kept");

    // It comes back, and clears away what it had.
    worker.spawn()?;
    kubectl.run("taint node two node.kubernetes.io/out-of-service-")?;
    ready_nodes(&kubectl, 2)?;
    kubectl.run("delete pod third --timeout=60s")?;
    kubectl.run("delete pvc data --timeout=60s")?;
    eventually("nothing is left", WAIT_TIMEOUT, || driver.is_clean(&kubectl))
}
