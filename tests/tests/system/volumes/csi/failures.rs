//! Tests a CSI driver that fails, crashes or hangs once in each CSI call, either before or after it has carried out the call. The volume
//! must still be created and deleted, keep its data, and leave nothing behind. Another test kills the agent while volumes are in use.

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Kubectl, eventually, short_or_long};

use super::driver::{Driver, WAIT_TIMEOUT};
use super::{claim, grow, pod, run_pods, say};

const WORDS: [&str; 6] = ["fail", "fail-late", "crash", "crash-late", "hang", "hang-late"];

/// The CSI calls in the life of a volume that is used, used again, and deleted.
const CALLS: [&str; 8] = [
    "CreateVolume",
    "ControllerPublishVolume",
    "NodeStageVolume",
    "NodePublishVolume",
    "NodeUnpublishVolume",
    "NodeUnstageVolume",
    "ControllerUnpublishVolume",
    "DeleteVolume",
];

/// The CSI calls that expand a volume. The tests inject only some kinds of faults into them, because the agent waits a long time before it
/// retries these calls.
const EXPANSION_CALLS: [&str; 2] = ["ControllerExpandVolume", "NodeExpandVolume"];
const EXPANSION_FAULTS: [&str; 2] = ["fail-late", "crash"];

#[test]
#[ignore = "slow"]
fn volume_survives_a_failure_of_every_csi_call() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let mut driver = Driver::start(&kubectl, &[("node-1", cluster.data_dir())])?;
    for &word in short_or_long(&["fail-late", "crash", "hang-late"][..], &WORDS[..]) {
        let grows = EXPANSION_FAULTS.contains(&word);
        let growth = EXPANSION_CALLS.iter().filter(|_| grows);
        for call in CALLS.iter().chain(growth) {
            driver.fault(call, word)?;
        }
        live(&kubectl, &mut driver, grows).context(word)?;
        let left = driver.faults_left()?;
        ensure!(left.is_empty(), "{word}: never called: {left:?}");
    }
    Ok(())
}

fn live(kubectl: &Kubectl, driver: &mut Driver, grows: bool) -> Result<()> {
    let claim = claim("data", "disks", "").replace("32Mi", "320Mi");
    kubectl.run_with("apply -f -", &(claim + &pod("data", "data", "")))?;
    run_pods(kubectl, driver, &["data"])?;
    say(kubectl, "data", "echo kept > /data/file")?;
    if grows {
        grow(kubectl, driver, "data")?;
    }
    kubectl.run("delete pod data --wait=false")?;
    kubectl.run_with("apply -f -", &pod("second", "data", ""))?;
    run_pods(kubectl, driver, &["second"])?;
    let kept = say(kubectl, "second", "cat /data/file")?;
    ensure!(kept == "kept", "{kept}");
    kubectl.run("delete pod second --wait=false")?;
    kubectl.run("delete pvc data --wait=false")?;
    eventually("nothing is left", WAIT_TIMEOUT, || {
        driver.tend()?;
        driver.is_clean(kubectl)
    })
}

#[test]
fn csi_volumes_stay_mounted_and_usable_after_the_agent_is_killed_and_restarted() -> Result<()> {
    let mut cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let mut driver = Driver::start(&kubectl, &[("node-1", cluster.data_dir())])?;
    let objects = claim("data", "disks", "") + &pod("user", "data", "");
    kubectl.run_with("apply -f -", &objects)?;
    run_pods(&kubectl, &mut driver, &["user"])?;
    say(&kubectl, "user", "echo kept > /data/file")?;
    let mounts = driver.mounts()?;
    ensure!(mounts.len() >= 2, "staged and published: {mounts:?}");

    cluster.kill()?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    // A second user makes the agent look at the volume again.
    kubectl.run_with("apply -f -", &pod("other", "data", ""))?;
    run_pods(&kubectl, &mut driver, &["user", "other"])?;
    ensure!(say(&kubectl, "other", "cat /data/file")? == "kept");
    let restarts = "jsonpath={.status.containerStatuses[0].restartCount}";
    ensure!(kubectl.run(&format!("get pod user -o {restarts}"))? == "0");
    let after = driver.mounts()?;
    ensure!(after.len() == mounts.len() + 1, "{mounts:?}\nand then {after:?}");

    kubectl.run("delete pods --all --timeout=60s")?;
    kubectl.run("delete pvc data --timeout=60s")?;
    eventually("nothing is left", WAIT_TIMEOUT, || driver.is_clean(&kubectl))
}
