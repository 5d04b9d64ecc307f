//! Tests of restarting all containers of a pod together, of resizing pod-level resources, of forced deletion, and of the node's `/logs`
//! endpoint. They need root.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Cluster, Kubectl, contains, eventually};

/// The timeout for each condition that these tests wait for. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn shows(kubectl: &Kubectl, fields: &str, expected: &str) -> Result<()> {
    eventually(fields, TIMEOUT, || {
        let shown = kubectl.run(&format!("get pod p -o jsonpath={fields}"))?;
        ensure!(shown == expected, "{shown:?} is not {expected:?}");
        Ok(())
    })
}

#[test]
fn restart_all_containers_rule_restarts_the_pod_and_pod_level_resources_can_be_resized() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let container = |name: &str, script: &str| {
        json!({"name": name, "image": "xebec-example:1", "command": ["sh", "-c", script],
            "volumeMounts": [{"name": "work", "mountPath": "/work"}]})
    };
    let mut source = container("source", "[ -e /work/once ] && exec sleep 3600; touch /work/once; exit 42");
    source["restartPolicy"] = json!("Never");
    source["restartPolicyRules"] =
        json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let resources = |memory| json!({"requests": {"memory": memory}, "limits": {"memory": memory}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "resources": resources("64Mi"),
        "volumes": [{"name": "work", "emptyDir": {}}],
        "initContainers": [container("init", "echo initialized")],
        "containers": [source, container("other", "exec sleep 3600")]}});
    eventually("the pod is created", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))?;
    let restarts = "{..restartCount},{.status.containerStatuses[*].ready}";
    shows(&kubectl, restarts, "1 1 1,true true")?;

    let patch = json!({"spec": {"resources": resources("96Mi")}});
    kubectl.run(&format!("patch pod p --subresource=resize -p {patch}"))?;
    let sizes = "{.status.allocatedResources.memory},{.status.resources.limits.memory}";
    shows(&kubectl, sizes, "96Mi,96Mi")?;
    let files = "/sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes";
    let limit = kubectl.try_run(&format!("exec p -c other -- cat {files}"), "")?;
    contains(&limit.stdout, &(96 << 20).to_string())?;
    shows(&kubectl, restarts, "1 1 1,true true")?;

    let uid = kubectl.run("get pod p -o jsonpath={.metadata.uid}")?;
    let logs = "get --raw /api/v1/nodes/node-1/proxy/logs";
    contains(&kubectl.run(&format!("{logs}/"))?, "pods/")?;
    let log = kubectl.run(&format!("{logs}/pods/default_p_{uid}/init/1.log"))?;
    contains(&log, "initialized")
}

#[test]
fn pod_that_is_deleted_by_force_gets_sigterm_but_neither_its_hook_nor_its_grace_period() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let out = tempfile::tempdir()?;
    let script = "trap 'echo TERM >>/out/journal' TERM; echo start >>/out/journal; while :; do sleep 9 & wait; done";
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
        "terminationGracePeriodSeconds": 3600,
        "volumes": [{"name": "out", "hostPath": {"path": out.path()}}],
        "containers": [{"name": "c", "image": "xebec-example:1", "command": ["sh", "-c", script],
            "lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", "echo hook >>/out/journal; sleep 3600"]}}},
            "volumeMounts": [{"name": "out", "mountPath": "/out"}]}]}});
    let journal = || std::fs::read_to_string(out.path().join("journal"));
    eventually("the pod is created", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))?;
    eventually("the container starts", TIMEOUT, || contains(&journal()?, "start"))?;
    let uid = kubectl.run("get pod p -o jsonpath={.metadata.uid}")?;

    kubectl.run("delete pod p --force --grace-period=0")?;
    eventually("the pod is removed from its node", TIMEOUT, || {
        ensure!(!cluster.data_dir().join("agent/kubelet/pods").join(&uid).exists());
        Ok(())
    })?;
    let journal = journal()?;
    ensure!(journal == "start\nTERM\n", "{journal}");
    Ok(())
}
