//! Tests a node whose disk has become read-only. Needs root.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Cluster, contains, eventually, run};

const TIMEOUT: Duration = Duration::from_secs(120);
const LOGS: &str = "/var/log/pods";

#[test]
fn node_with_a_read_only_disk_takes_no_new_pods_and_evicts_none() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let container = json!({"name": "c", "image": "xebec-example:1", "command": ["sleep", "9999"]});
    let pod =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "old"}, "spec": {"containers": [container]}});
    eventually("the pod is accepted", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))?;
    let phase = || kubectl.run("get pod old -o jsonpath={.status.phase}");
    eventually("the pod runs", TIMEOUT, || contains(&phase()?, "Running"))?;

    run(Command::new("mount").args(["--bind", "-o", "ro", LOGS, LOGS]), "")?.ok()?;
    let taints = || kubectl.run("get node node-1 -o jsonpath={.spec.taints}");
    eventually("the node takes no pods", TIMEOUT, || contains(&taints()?, "node.kubernetes.io/disk-pressure"))?;
    let conditions = kubectl.run("get node node-1 -o jsonpath={.status.conditions}")?;
    contains(&conditions, "cannot write to /var/log/pods: Read-only file system")?;

    // A disk for logs that is merely full keeps no pod out.
    let fill = format!("mount -t tmpfs -o size=4k logs {LOGS} && head -c 4096 /dev/zero >{LOGS}/filler");
    run(Command::new("sh").args(["-c", &fill]), "")?.ok()?;
    eventually("it takes pods again", TIMEOUT, || {
        ensure!(taints()?.trim().is_empty());
        Ok(())
    })?;
    run(Command::new("umount").args([LOGS, LOGS]), "")?.ok()?;

    let volumes = cluster.data_dir().join("agent/storage");
    std::fs::create_dir_all(&volumes)?;
    run(Command::new("mount").args(["-t", "tmpfs", "-o", "ro", "volumes"]).arg(&volumes), "")?.ok()?;
    eventually("the node takes no volumes", TIMEOUT, || {
        ensure!(kubectl.run(r"get node node-1 -o 'jsonpath={.metadata.annotations.local\.xebec\.io/room}'")? == "0");
        Ok(())
    })?;
    ensure!(taints()?.trim().is_empty(), "the disk of the volumes keeps other pods out");
    run(Command::new("umount").arg(&volumes), "")?.ok()?;
    contains(&phase()?, "Running")
}
