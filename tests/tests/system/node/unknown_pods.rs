//! Tests that an agent starts no pod beside the pods of another runtime. Needs root.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Cluster, contains, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn agent_starts_no_pod_and_confirms_no_deletion_beside_a_pod_that_its_runtime_does_not_know() -> Result<()> {
    let mut cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let create = |name: &str| {
        let container = json!({"name": "c", "image": "xebec-example:1", "command": ["sleep", "9999"]});
        let spec = json!({"nodeName": "node-1", "containers": [container], "terminationGracePeriodSeconds": 1});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        eventually("the pod is accepted", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))
    };
    let phase = |name: &str| kubectl.run(&format!("get pod {name} -o jsonpath={{.status.phase}}"));
    create("old")?;
    eventually("the pod runs", TIMEOUT, || contains(&phase("old")?, "Running"))?;
    cluster.stop()?;

    // As k3s leaves it, in the layout of the other driver.
    let root = Path::new("/sys/fs/cgroup");
    let root = if root.join("cgroup.controllers").exists() { root.to_owned() } else { root.join("memory") };
    let cgroup = root.join("kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-podof_k3s.slice/c.scope");
    std::fs::create_dir_all(&cgroup)?;
    let mut database = Command::new("sleep").arg("9998").spawn()?;
    std::fs::write(cgroup.join("cgroup.procs"), database.id().to_string())?;
    cluster.spawn()?;
    create("new")?;
    kubectl.run("delete pod old --wait=false")?;
    eventually("the node says why it is not Ready", TIMEOUT, || {
        let conditions = kubectl.run("get node node-1 -o jsonpath={.status.conditions}")?;
        contains(&conditions, "KubeletNotReady")?;
        contains(
            &conditions,
            &format!("the pod of-k3s, which the container runtime does not know, runs sleep (pid {})", database.id()),
        )
    })?;
    ensure!(phase("new")? == "Pending" && phase("old")? == "Running");

    database.kill()?;
    database.wait()?;
    eventually("the agent goes on", TIMEOUT, || {
        ensure!(phase("old").is_err());
        contains(&phase("new")?, "Running")
    })
}
