//! Tests runtime handlers from a crun on the `PATH` and from containerd drop-in files, and pods with user namespaces.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Cluster, Kubectl, contains, run};

use super::{create_pod, health, running, unpacked, until, write_script};

const IMAGE: &str = "xebec-example:1";
/// A valid drop-in file with the plugin names of containerd 2, which the agent translates for earlier versions.
const GOOD: &str = r#"version = 3
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.second]
runtime_type = "io.containerd.runc.v2"
"#;
/// A drop-in file that is valid TOML, but with which containerd does not start.
const BROKEN: &str = r#"[plugins."io.containerd.grpc.v1.cri"]
max_container_log_line_size = "long"
"#;
const OWN_CLASS: &str = "{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: nvidia}, handler: second}";

#[test]
fn pods_can_use_oci_runtimes_found_in_path_or_configured_in_containerd_drop_in_files() -> Result<()> {
    let programs = tempfile::tempdir()?;
    let (crun, real) = (programs.path().join("crun"), unpacked("crun")?);
    // crun refuses a host with both versions of cgroups, so it is shown only the first.
    let script = format!(
        r#"[ -d /sys/fs/cgroup/unified ] || exec {real} "$@"
exec unshare --mount --propagation slave sh -c 'umount -n /sys/fs/cgroup/unified; exec "$@"' sh {real} "$@""#,
        real = real.display()
    );
    write_script(&crun, &script)?;
    let cluster = Cluster::with_node_and_programs(&[programs.path().into()], &[])?;
    let kubectl = cluster.kubectl()?;

    create_pod(&kubectl, "crun", IMAGE, json!({"runtimeClassName": "crun"}))?;
    let id = running(&kubectl, "crun")?;
    let mut list = Command::new(&crun);
    list.args(["--root", "/run/containerd/runc/k8s.io", "list"]);
    contains(&run(&mut list, "")?.ok()?, &id)?;
    let selector = kubectl.run("get pod crun -o jsonpath={.spec.nodeSelector}")?;
    contains(&selector, "runtime.xebec.io/crun")?;
    // Without an address ctr looks where crictl does, and the agent leaves that path to a machine's Docker.
    let mut ctr = Command::new("sh");
    ctr.args(["-c", "command -v dockerd || ctr --namespace k8s.io containers list | grep $0", &id]);
    run(&mut ctr, "")?.ok()?;

    kubectl.run_with("create -f -", OWN_CLASS)?;
    write_script(&programs.path().join("nvidia-container-runtime"), "exit 1")?;
    drop_ins(&cluster, &kubectl)?;
    let class = kubectl.run("get runtimeclass nvidia -o jsonpath={.handler}{.scheduling}")?;
    ensure!(class == "second", "a user's class was changed: {class}");
    ensure!(running(&kubectl, "crun")? == id, "it was restarted");
    user_namespaces(&kubectl)
}

fn drop_ins(cluster: &Cluster, kubectl: &Kubectl) -> Result<()> {
    let folder = cluster.data_dir().join("agent/etc/containerd/config.toml.d");
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join("1-syntax.toml"), "[plugins")?;
    std::fs::write(folder.join("2-broken.toml"), BROKEN)?;
    std::fs::write(folder.join("3-good.toml"), GOOD)?;
    let labels = || kubectl.run("get node node-1 -o jsonpath={.metadata.labels}");
    until("the handlers are labels", labels, |labels| {
        labels.contains("runtime.xebec.io/second") && labels.contains("runtime.xebec.io/nvidia")
    })?;
    let is_named = |checks: &str| {
        checks.contains("1-syntax.toml is left out: line 1")
            && checks.contains("2-broken.toml is left out: containerd does not start")
            && !checks.contains("3-good")
    };
    until("the files are named", || health(kubectl), is_named)?;
    create_pod(kubectl, "second", IMAGE, json!({"runtimeClassName": "nvidia"}))?;
    running(kubectl, "second")?;
    std::fs::remove_file(folder.join("1-syntax.toml"))?;
    std::fs::write(folder.join("2-broken.toml"), BROKEN.replace("\"long\"", "16384"))?;
    until("all checks pass", || health(kubectl), |checks| checks.trim() == "ok")
}

/// Checks a pod with `hostUsers: false`. With containerd 2 it must run in a user namespace. With containerd 1 it must get an Event that
/// says that user namespaces are not supported.
fn user_namespaces(kubectl: &Kubectl) -> Result<()> {
    create_pod(kubectl, "users", IMAGE, json!({"hostUsers": false}))?;
    let node = kubectl.run("get node node-1 -o jsonpath={.status.nodeInfo.containerRuntimeVersion}")?;
    if node.starts_with("containerd://1.") {
        let events = || kubectl.run("events --for pod/users");
        return until("the pod says why", events, |events| events.contains("does not support user namespaces"));
    }
    running(kubectl, "users")?;
    let map = kubectl.run("exec users -- cat /proc/self/uid_map")?;
    ensure!(map.split_whitespace().eq(["0", "65536", "65536"]), "{map}");
    Ok(())
}
