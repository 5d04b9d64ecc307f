//! Tests of eviction and preemption on a master whose pods may use 400 MiB in total. Full disks are tested in `recovery::full_disks` and
//! `chaos`.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Kubectl, Machine, Network, binary, contains, eventually, ready_nodes};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a pod whose container runs `script` and then keeps running. `spec` adds fields to the pod's spec.
fn start(kubectl: &Kubectl, name: &str, script: &str, resources: Value, spec: Value) -> Result<()> {
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    pod["spec"]["nodeName"] = "master".into();
    pod["spec"]["terminationGracePeriodSeconds"] = 1.into();
    pod["spec"]["volumes"] = json!([{"name": "scratch", "emptyDir": {"sizeLimit": "5Mi"}}]);
    pod["spec"]["containers"] = json!([{
        "name": "c", "image": "xebec-example:1", "resources": resources,
        "command": ["sh", "-c", format!("{script}; exec sleep 3600")],
        "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
    }]);
    eventually("the pod is created", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()).map(drop))
}

/// Waits until what kubectl prints has all of these words.
fn shows(kubectl: &Kubectl, command: &str, words: &[&str]) -> Result<()> {
    eventually(command, WAIT_TIMEOUT, || {
        let printed = kubectl.run(command)?;
        words.iter().try_for_each(|words| contains(&printed, words))
    })
}

fn has_status(kubectl: &Kubectl, pod: &str, words: &[&str]) -> Result<()> {
    let status = "{.status.phase}/{.status.reason}/{.status.message}{.status.conditions..reason}";
    shows(kubectl, &format!("get pod {pod} -o jsonpath={status}"), words)
}

#[test]
fn pods_are_evicted_for_exceeding_limits_for_memory_pressure_and_to_admit_a_critical_pod() -> Result<()> {
    let network = Network::new()?;
    let mut master = Machine::start(network.host(10)?, "server", "master", &[])?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let capacity = kubectl.run("get node master -o jsonpath={.status.capacity.memory}")?;
    let number = capacity.trim_end_matches(char::is_alphabetic);
    let unit = ["Ki", "Mi", "Gi", "Ti"].iter().position(|unit| capacity.ends_with(unit));
    let reserved = (number.parse::<u64>()? << (10 * unit.map_or(0, |unit| unit + 1))) - (400 << 20);
    master.arguments.push(format!("--kube-reserved=memory={reserved}"));
    master.upgrade(binary()?)?;
    let allocatable = "get node master -o jsonpath={.status.allocatable.memory}";
    eventually("300 MiB are allocatable", WAIT_TIMEOUT, || {
        let found = kubectl.run(allocatable)?;
        ensure!(["300Mi", "307200Ki"].contains(&found.as_str()), "{found}");
        Ok(())
    })?;
    limits_and_preemption(&kubectl)?;
    memory(&kubectl)?;
    system_containers(&kubectl)
}

fn none() -> Value {
    json!({})
}

fn limits_and_preemption(kubectl: &Kubectl) -> Result<()> {
    let write = "head -c 10000000 /dev/zero >";
    let asks = || json!({"requests": {"memory": "200Mi"}});
    let limit = json!({"limits": {"ephemeral-storage": "5Mi"}});
    start(kubectl, "idle", "true", none(), none())?;
    start(kubectl, "large", "true", asks(), none())?;
    start(kubectl, "volume", &format!("{write}/scratch/file"), none(), none())?;
    start(kubectl, "layer", &format!("{write}/file"), limit, none())?;
    has_status(kubectl, "large", &["Running/"])?;
    let critical = json!({"priorityClassName": "system-node-critical"});
    start(kubectl, "critical", "true", asks(), critical)?;
    has_status(kubectl, "large", &["Failed/Preempting/", "TerminationByKubelet"])?;
    has_status(kubectl, "critical", &["Running/"])?;
    has_status(kubectl, "volume", &["Failed/Evicted/Usage of EmptyDir volume"])?;
    has_status(kubectl, "layer", &["Failed/Evicted/Pod ephemeral local storage"])?;
    Ok(())
}

fn memory(kubectl: &Kubectl) -> Result<()> {
    // Past the threshold, and short of the limit at which the kernel would act. A pipe that nobody reads keeps the buffer.
    let allocate = "dd if=/dev/zero bs=330M count=1 | sleep 3600";
    start(kubectl, "hog", allocate, none(), none())?;
    let low = "Failed/Evicted/The node was low on resource: memory. Threshold quantity: 100Mi";
    has_status(kubectl, "hog", &[low, "TerminationByKubelet"])?;
    let conditions = "get node master -o jsonpath={.status.conditions..reason}";
    shows(kubectl, conditions, &["KubeletHasInsufficientMemory", "KubeletReady"])?;
    let events = "get events --field-selector=involvedObject.name=hog,reason=Evicted -o json";
    shows(kubectl, events, &[r#""starved_resource": "memory""#])?;
    let metrics = [
        r#"kubelet_evictions{eviction_signal="allocatableMemory.available"} 1"#,
        r#"kubelet_evictions{eviction_signal="emptydirfs.limit"} 1"#,
        r#"kubelet_preemptions{preemption_signal="memory"} 1"#,
    ];
    shows(kubectl, "get --raw /api/v1/nodes/master/proxy/metrics", &metrics)?;
    has_status(kubectl, "idle", &["Running/"])
}

fn system_containers(kubectl: &Kubectl) -> Result<()> {
    let summary = kubectl.run("get --raw /api/v1/nodes/master/proxy/stats/summary")?;
    let summary: Value = serde_json::from_str(&summary)?;
    for (index, name) in ["kubelet", "runtime", "pods"].into_iter().enumerate() {
        let one = &summary["node"]["systemContainers"][index];
        let used = [&one["cpu"]["usageCoreNanoSeconds"], &one["memory"]["workingSetBytes"]];
        ensure!(one["name"] == name && used.iter().all(|n| n.as_u64() > Some(0)), "{one}");
    }
    Ok(())
}
