//! Tests that a node's settings from flags and from a KubeletConfiguration take effect, and that they can be changed. Needs root.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, contains, eventually, run};

const TIMEOUT: Duration = Duration::from_secs(120);
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";
const KUBELET_CONFIG: &str = "apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
maxPods: 30
seccompDefault: true
containerLogMaxSize: 1Ki
containerLogMaxFiles: 2
containerLogMonitorInterval: 3s
kubeAPIQPS: 7
";

/// Starts a pod that logs without end, with the claim `claim` at /data.
fn run_pod(kubectl: &Kubectl, name: &str, claim: &str) -> Result<()> {
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": claim},
         "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "tolerations": [{"key": "edge", "operator": "Exists"}],
            "terminationGracePeriodSeconds": 0,
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
            "containers": [{"name": "c", "image": "xebec-example:1", "command": ["sh", "-c", "while seq 100; do sleep 1; done"],
                "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}},
    ]});
    eventually("the objects are accepted", TIMEOUT, || kubectl.run_with("apply -f -", &objects.to_string()))?;
    kubectl.run(&format!("wait --for=condition=Ready pod/{name} --timeout=180s"))?;
    Ok(())
}

fn node(kubectl: &Kubectl) -> Result<Value> {
    let text = kubectl.run("get node node-1 -o json")?;
    Ok(serde_json::from_str(&text)?)
}

fn logs_are_rotated(kubectl: &Kubectl, pod: &str) -> Result<()> {
    let uid = kubectl.run(&format!("get pod {pod} -o jsonpath={{.metadata.uid}}"))?;
    let mut rotated = std::collections::BTreeSet::new();
    eventually("an older log has replaced another", TIMEOUT, || {
        let files = std::fs::read_dir(format!("/var/log/pods/default_{pod}_{uid}/c"))?;
        let names: Vec<_> = files.flatten().map(|file| file.file_name()).collect();
        rotated.extend(names.iter().filter(|name| *name != "0.log").cloned());
        ensure!(rotated.len() >= 2 && names.len() == 2, "{names:?}");
        Ok(())
    })
}

/// Checks that a container inherits no process attributes from the agent. `status` is the container's `/proc/PID/status`.
fn inherits_nothing_from_the_agent(status: &str) -> Result<()> {
    let own = std::fs::read_to_string("/proc/self/status")?;
    let inherited = ["THP_enabled:", "NoNewPrivs:"];
    own.lines()
        .filter(|line| inherited.iter().any(|name| line.starts_with(name)))
        .try_for_each(|line| contains(status, line))
}

#[test]
fn node_settings_take_effect_and_volumes_keep_their_data_when_the_storage_path_changes() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let (file, disk) = (scratch.path().join("k.yaml"), scratch.path().join("disk"));
    std::fs::write(&file, KUBELET_CONFIG)?;
    let mut cluster = Cluster::with_node_and(&[
        &format!("--kubelet-config={}", file.display()),
        &format!("--default-local-storage-path={}", disk.display()),
        "--kubelet-arg=max-pods=300",
        "--kubelet-arg=cloud-provider=external",
        "--node-label=site=a",
        "--node-taint=edge:NoSchedule",
    ])?;
    let kubectl = cluster.kubectl()?;
    let first = node(&kubectl)?;
    assert_eq!(first["metadata"]["labels"]["site"], "a");
    assert_eq!(first["status"]["capacity"]["pods"], "300");
    contains(&first["spec"]["taints"].to_string(), "\"edge\"")?;
    // As a cloud controller manager does; it fails if the taint is not there.
    eventually("the cloud's taint is removed", TIMEOUT, || {
        kubectl.run(&format!("taint node node-1 {UNINITIALIZED}-"))
    })?;

    run_pod(&kubectl, "first", "old")?;
    eventually("the agent's API answers", TIMEOUT, || kubectl.run("exec first -- cp /proc/1/status /data/status"))?;
    let status = kubectl.run("exec first -- cat /data/status")?;
    contains(&status, "Seccomp:\t2")?;
    inherits_nothing_from_the_agent(&status)?;
    logs_are_rotated(&kubectl, "first")?;
    let shown = kubectl.run("get --raw /api/v1/nodes/node-1/proxy/configz")?;
    let shown = &serde_json::from_str::<Value>(&shown)?["kubeletconfig"];
    assert_eq!(shown["maxPods"], 300);
    assert_eq!(shown["containerLogMaxSize"], "1Ki");
    let log = std::fs::read_to_string(cluster.log())?;
    contains(&log, "k.yaml has no effect")?;
    contains(&log, "has addresses for 253 pods")?;
    kubectl.run("delete pod first")?;

    cluster.stop()?;
    let dropped = ["--default-local-storage-path", "--kubelet-config"];
    let arguments = &mut cluster.arguments;
    arguments.retain(|flag| !dropped.iter().any(|name| flag.starts_with(name)));
    arguments.extend(["--node-label=site=b", "--provider-id=test://1"].map(String::from));
    cluster.spawn()?;
    cluster.wait_ready()?;
    eventually("the existing Node follows", TIMEOUT, || {
        let node = node(&kubectl)?;
        ensure!(node["metadata"]["labels"]["site"] == "b", "{node}");
        ensure!(node["spec"]["providerID"] == "test://1", "{node}");
        Ok(())
    })?;
    run_pod(&kubectl, "second", "old")?;
    eventually("the volume has its data", TIMEOUT, || {
        contains(&kubectl.run("exec second -- cat /data/status")?, "Seccomp")
    })?;
    let volume = kubectl.run("get pvc old -o jsonpath={.spec.volumeName}")?;
    assert!(disk.join(volume).exists());
    Ok(())
}

#[test]
fn read_only_disk_of_volumes_is_reported_and_loses_its_capacity_but_sets_no_disk_pressure() -> Result<()> {
    let disk = tempfile::tempdir()?;
    let mount = |options| run(Command::new("mount").args(["-t", "tmpfs", "-o", options, "disk"]).arg(disk.path()), "");
    mount("size=1G")?.ok()?;
    let cluster = Cluster::with_node_and(&[&format!("--default-local-storage-path={}", disk.path().display())])?;
    let kubectl = cluster.kubectl()?;
    let room = |node: &Value| node["metadata"]["annotations"]["local.xebec.io/room"].as_str().map(|bytes| bytes != "0");
    eventually("the node has capacity", TIMEOUT, || {
        ensure!(room(&node(&kubectl)?) == Some(true));
        Ok(())
    })?;
    mount("remount,ro")?.ok()?;
    eventually("the node reports the disk", TIMEOUT, || {
        let node = node(&kubectl)?;
        ensure!(room(&node) == Some(false));
        contains(&node["status"]["conditions"].to_string(), "volume-disk")
    })?;
    kubectl.run("wait --for=condition=DiskPressure=False node/node-1 --timeout=0s").map(drop)
}
