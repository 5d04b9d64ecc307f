//! Tests resource reservations, pod limits and exclusive CPUs by reading the kernel's cgroup files. Needs root.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, contains, eventually};

const TIMEOUT: Duration = Duration::from_secs(240);

/// Returns the path of a control file of `kubepods` or of a cgroup below it, given the file's names in cgroup v1 and v2.
fn cgroup_file(below: &str, v1: &str, v2: &str) -> PathBuf {
    let root = Path::new("/sys/fs/cgroup");
    let controller = v1.split('.').next().unwrap_or_default();
    let (top, file) =
        if root.join("cgroup.controllers").exists() { (root.to_owned(), v2) } else { (root.join(controller), v1) };
    top.join("kubepods").join(below).join(file)
}

fn expect(file: &Path, expected: &str) -> Result<()> {
    let found = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    ensure!(found.trim() == expected, "{}: {found}", file.display());
    Ok(())
}

fn create(kubectl: &Kubectl, name: &str, limits: Value) -> Result<()> {
    let container =
        json!({"name": "c", "image": "xebec-example:1", "command": ["sleep", "9999"], "resources": {"limits": limits}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 0}});
    eventually("the pod is accepted", TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))?;
    eventually("the pod runs", TIMEOUT, || {
        contains(&field(kubectl, &format!("pod/{name}"), "status.phase")?, "Running")
    })
}

fn field(kubectl: &Kubectl, object: &str, path: &str) -> Result<String> {
    kubectl.run(&format!("get {object} -o jsonpath={{.{path}}}"))
}

fn cpus_in(status: &str) -> Result<Vec<u32>> {
    let list = status.lines().find_map(|l| l.strip_prefix("Cpus_allowed_list:"));
    let mut cpus = Vec::new();
    for part in list.context("no list of CPUs")?.trim().split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        cpus.extend(first.parse::<u32>()?..=last.parse()?);
    }
    Ok(cpus)
}

fn cpus_of(kubectl: &Kubectl, pod: &str) -> Result<Vec<u32>> {
    cpus_in(&kubectl.run(&format!("exec {pod} -- cat /proc/1/status"))?)
}

#[test]
fn kubepods_cgroup_is_limited_to_unreserved_memory_and_altered_cgroup_limits_are_restored() -> Result<()> {
    let mut cluster = Cluster::with_node_and(&[
        "--system-reserved=memory=100Mi",
        "--kube-reserved=memory=200Mi",
        "--pod-max-pids=300",
        "--cpu-manager-policy=static",
    ])?;
    let kubectl = cluster.kubectl()?;
    create(&kubectl, "shared", json!({}))?;
    let bytes = |of: &str| -> Result<u64> {
        let amount = field(&kubectl, "node/node-1", &format!("status.{of}.memory"))?;
        Ok(amount.trim().trim_end_matches("Ki").parse::<u64>()? << 10)
    };
    let capacity = bytes("capacity")?;
    ensure!(bytes("allocatable")? <= capacity - (300 << 20));
    let uid = field(&kubectl, "pod/shared", "metadata.uid")?;
    let memory = cgroup_file("", "memory.limit_in_bytes", "memory.max");
    let pids = cgroup_file(&format!("besteffort/pod{}", uid.trim()), "pids.max", "pids.max");
    let are_limited = || {
        expect(&memory, &(capacity - (300 << 20)).to_string())?;
        expect(&pids, "300")
    };
    are_limited()?;
    std::fs::write(&memory, (2 * capacity).to_string())?;
    std::fs::write(&pids, "max")?;
    exclusive_cpus_outlast_a_crash(&mut cluster, || eventually("the limits come back", TIMEOUT, are_limited))
}

/// Checks that exclusive CPU assignments survive a crash of the agent. `meanwhile` runs before the agent is killed.
fn exclusive_cpus_outlast_a_crash(cluster: &mut Cluster, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let kubectl = cluster.kubectl()?;
    let all = eventually("exec works", TIMEOUT, || cpus_of(&kubectl, "shared"))?;
    ensure!(all.len() > 1, "this test needs two CPUs");
    create(&kubectl, "pinned", json!({"cpu": "1", "memory": "64Mi"}))?;
    let apart = || {
        let (own, shared) = (cpus_of(&kubectl, "pinned")?, cpus_of(&kubectl, "shared")?);
        let is_apart = own.len() == 1 && shared.len() == all.len() - 1 && !shared.contains(&own[0]);
        ensure!(is_apart, "exclusive {own:?}, shared {shared:?}");
        Ok(own)
    };
    let own = eventually("the running pod leaves the CPU", TIMEOUT, apart)?;
    meanwhile()?;
    cluster.kill()?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    ensure!(eventually("the pods are still apart", TIMEOUT, apart)? == own);
    kubectl.run("delete pod pinned --wait=false")?;
    eventually("the CPU is shared again", TIMEOUT, || {
        let shared = cpus_of(&kubectl, "shared")?;
        ensure!(shared == all, "{shared:?}");
        Ok(())
    })
}
