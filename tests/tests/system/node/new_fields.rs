//! Tests that the fields of pods and the settings of nodes that Kubernetes 1.38 turns on reach real containers. They need root.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, contains, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until kubectl's output has `expected`.
fn shows(kubectl: &Kubectl, command: &str, expected: &str) -> Result<()> {
    eventually(command, TIMEOUT, || contains(&kubectl.run(command)?, expected))
}

/// Starts the pod `name`, whose one container runs `script` and has the further fields of `container`.
fn start(kubectl: &Kubectl, name: &str, script: &str, mut container: Value, mut spec: Value) -> Result<()> {
    container["name"] = json!("c");
    container["image"] = json!("xebec-example:1");
    container["command"] = json!(["sh", "-c", script]);
    spec["containers"] = json!([container]);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    eventually("the pod is created", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))?;
    kubectl.run(&format!("wait --for=condition=Ready pod/{name} --timeout=120s")).map(drop)
}

#[test]
fn fields_and_settings_of_kubernetes_1_38_reach_containers() -> Result<()> {
    let cluster = Cluster::with_node_and(&["--default-pod-sysctls=net.core.somaxconn=1234"])?;
    let kubectl = cluster.kubectl()?;
    shows(&kubectl, "get node node-1 -o jsonpath={.status.declaredFeatures}", "MemoryBackedVolumes")?;
    let item =
        |path: &str, user: Option<i64>| json!({"path": path, "user": user, "fieldRef": {"fieldPath": "metadata.name"}});
    let sources = json!([{"downwardAPI": {"items": [item("default", None), item("own", Some(7))]}},
        {"serviceAccountToken": {"path": "token", "user": 9}}]);
    let volumes = json!([{"name": "disk", "emptyDir": {"mode": 0o1770}},
        {"name": "memory", "emptyDir": {"medium": "Memory", "mode": 0o750, "sizeLimit": "128Mi"}},
        {"name": "files", "projected": {"defaultUser": 5, "sources": sources}}]);
    let mounts = ["disk", "memory", "files"].map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let container = json!({"volumeMounts": mounts, "resources": memory("64Mi")});
    start(&kubectl, "p", "exec sleep 3600", container, json!({"volumes": volumes}))?;
    shows(&kubectl, "exec p -- cat /proc/sys/net/core/somaxconn", "1234")?;
    let stat = "exec p -- stat -L -c %a:%u /disk /memory /files/default /files/own /files/token";
    shows(&kubectl, stat, "1770:0\n750:0\n644:5\n644:7\n600:9\n")?;
    volume_in_memory_is_resized(&kubectl)?;
    stop_signal_is_sent_or_reported_as_ignored(&kubectl)?;
    containers_are_killed_together_for_a_restart(&kubectl)?;

    let (container, spec) = (json!({"stdin": true, "stdinOnce": true}), json!({"restartPolicy": "Never"}));
    start(&kubectl, "reader", "cat && echo closed", container, spec)?;
    kubectl.run_with("attach -i reader", "attached ")?;
    shows(&kubectl, "logs reader", "attached closed")
}

fn memory(amount: &str) -> Value {
    json!({"requests": {"memory": amount}, "limits": {"memory": amount}})
}

fn volume_in_memory_is_resized(kubectl: &Kubectl) -> Result<()> {
    let has_size = |mebibytes: u32| {
        shows(kubectl, "exec p -- grep /memory.tmpfs /proc/mounts", &format!("size={}k", mebibytes << 10))
    };
    let resize = |spec: Value| kubectl.run(&format!("patch pod p --subresource=resize -p {}", json!({"spec": spec})));
    let limit = |size: &str| resize(json!({"volumes": [{"name": "memory", "emptyDir": {"sizeLimit": size}}]}));
    let reasons = "get pod p -o jsonpath={.status.conditions[*].reason}";
    has_size(64)?;
    resize(json!({"containers": [{"name": "c", "resources": memory("96Mi")}]}))?;
    has_size(96)?;
    kubectl.run("exec p -- dd if=/dev/zero of=/memory/file bs=1M count=8")?;
    limit("4Mi")?;
    if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        shows(kubectl, reasons, "Error")?;
        kubectl.run("exec p -- rm /memory/file")?;
        has_size(4)?;
    } else {
        shows(kubectl, reasons, "Infeasible")?;
    }
    let restarts = kubectl.run("get pod p -o jsonpath={..restartCount}")?;
    ensure!(restarts == "0", "{restarts}");
    Ok(())
}

fn stop_signal_is_sent_or_reported_as_ignored(kubectl: &Kubectl) -> Result<()> {
    let script = "trap 'echo got USR1' USR1; echo waits; while :; do sleep 9 & wait; done";
    let spec = json!({"os": {"name": "linux"}, "terminationGracePeriodSeconds": 300});
    start(kubectl, "signal", script, json!({"lifecycle": {"stopSignal": "SIGUSR1"}}), spec)?;
    let runtime = kubectl.run("get node node-1 -o jsonpath={.status.nodeInfo.containerRuntimeVersion}")?;
    let version =
        Vec::from_iter(runtime.split(|c: char| !c.is_ascii_digit()).filter_map(|part| part.parse::<u32>().ok()));
    if version < vec![2, 3] {
        return shows(kubectl, "get events --field-selector involvedObject.name=signal", "StopSignalIgnored");
    }
    shows(kubectl, "get pod signal -o jsonpath={.status.containerStatuses[0].stopSignal}", "SIGUSR1")?;
    shows(kubectl, "logs signal", "waits")?;
    kubectl.run("delete pod signal --wait=false")?;
    shows(kubectl, "logs signal", "got USR1")
}

/// Each container's preStop hook waits for the other's, so one kill after the other would take the whole grace period.
fn containers_are_killed_together_for_a_restart(kubectl: &Kubectl) -> Result<()> {
    let container = |(own, other): (&str, &str)| {
        let hook = format!("touch /hooks/{own}; until [ -e /hooks/{other} ]; do sleep 1; done");
        json!({"name": own, "image": "xebec-example:1", "command": ["sh", "-c", "trap exit TERM; sleep 3600 & wait"],
            "resources": memory("32Mi"), "resizePolicy": [{"resourceName": "memory", "restartPolicy": "RestartContainer"}],
            "lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", hook]}}},
            "volumeMounts": [{"name": "hooks", "mountPath": "/hooks"}]})
    };
    let containers = [("a", "b"), ("b", "a")].map(container);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pair"}, "spec": {"containers": containers,
        "terminationGracePeriodSeconds": 600, "volumes": [{"name": "hooks", "emptyDir": {}}]}});
    kubectl.run_with("apply -f -", &pod.to_string())?;
    kubectl.run("wait --for=condition=Ready pod/pair --timeout=120s")?;
    let larger = ["a", "b"].map(|name| json!({"name": name, "resources": memory("48Mi")}));
    kubectl.run(&format!("patch pod pair --subresource=resize -p {}", json!({"spec": {"containers": larger}})))?;
    shows(kubectl, "get pod pair -o jsonpath={..restartCount}", "1 1")
}
