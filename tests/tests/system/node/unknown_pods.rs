//! Tests that an agent starts no pod beside the pods of another runtime. Needs root.

use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, contains, eventually, run};

const TIMEOUT: Duration = Duration::from_secs(120);

fn create_pod(kubectl: &Kubectl, name: &str, mut spec: Value) -> Result<String> {
    spec["containers"] = json!([{"name": "c", "image": "xebec-example:1", "command": ["sleep", "9999"]}]);
    if spec["volumes"].is_array() {
        spec["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    }
    (spec["nodeName"], spec["terminationGracePeriodSeconds"]) = (json!("node-1"), json!(1));
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    eventually("the pod is accepted", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))
}

/// Starts a process in a pod's cgroup, behind the runtime's back.
fn run_unknown(cgroup: &str) -> Result<Child> {
    let root = Path::new("/sys/fs/cgroup");
    let root = if root.join("cgroup.controllers").exists() { root.to_owned() } else { root.join("memory") };
    let cgroup = root.join(cgroup);
    std::fs::create_dir_all(&cgroup)?;
    let process = Command::new("sleep").arg("9998").spawn()?;
    std::fs::write(cgroup.join("cgroup.procs"), process.id().to_string())?;
    Ok(process)
}

#[test]
fn agent_starts_no_pod_and_confirms_no_deletion_beside_a_pod_that_its_runtime_does_not_know() -> Result<()> {
    let mut cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let create = |name: &str| create_pod(&kubectl, name, json!({}));
    let phase = |name: &str| kubectl.run(&format!("get pod {name} -o jsonpath={{.status.phase}}"));
    create("old")?;
    eventually("the pod runs", TIMEOUT, || contains(&phase("old")?, "Running"))?;
    cluster.stop()?;

    // As k3s leaves it, in the layout of the other driver.
    let mut database =
        run_unknown("kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-podof_k3s.slice/c.scope")?;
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

#[test]
fn node_stays_ready_but_starts_and_releases_no_pod_if_its_restarted_runtime_has_forgotten_one() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let get = |object: &str, path: &str| kubectl.run(&format!("get {object} -o jsonpath={{{path}}}"));
    create_pod(&kubectl, "known", json!({}))?;
    // It waits for its volume, so the runtime has nothing of it.
    create_pod(&kubectl, "forgotten", json!({"volumes": [{"name": "v", "configMap": {"name": "absent"}}]}))?;
    eventually("a pod runs", TIMEOUT, || contains(&get("pod/known", ".status.phase")?, "Running"))?;
    let mut database = run_unknown(&format!("kubepods/besteffort/pod{}/c", get("pod/forgotten", ".metadata.uid")?))?;
    let config = cluster.data_dir().join("agent/containerd/config.toml");
    let containerd = run(Command::new("pgrep").arg("-f").arg(config), "")?.ok()?;
    run(Command::new("kill").arg(containerd.trim()), "")?.ok()?;
    eventually("the node says so", TIMEOUT, || contains(&get("node/node-1", ".status.conditions")?, "forgotten-pods"))?;

    create_pod(&kubectl, "new", json!({}))?;
    kubectl.run("delete pod forgotten --wait=false")?;
    kubectl.run("delete pod known --timeout=60s")?;
    eventually("the new pod says why it waits", TIMEOUT, || {
        contains(&kubectl.run("events --for pod/new")?, "the container runtime does not know")
    })?;
    kubectl.run("wait --for=condition=Ready node/node-1 --timeout=0s")?;
    ensure!(get("pod/forgotten", ".metadata.uid").is_ok() && database.try_wait()?.is_none());

    database.kill()?;
    database.wait()?;
    eventually("the agent goes on", TIMEOUT, || {
        ensure!(get("pod/forgotten", ".metadata.uid").is_err());
        contains(&get("pod/new", ".status.phase")?, "Running")
    })
}
