//! The stop of a master's service: pods go on at a restart, and stop in order when the system is stopping. Needs root.
//!
//! A script stands in for `systemctl`. `tests/vm` has the real systemd, and logind.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, Process, binary, contains, eventually};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// It logs its start, its `preStop` hook, and its end a second after SIGTERM.
fn pod(name: &str, log: &Path) -> Value {
    let say = |what: &str| format!("echo {name}-{what} >>/log/order");
    let (start, end) = (say("start"), say("end"));
    let script = format!("trap 'sleep 1; {end}; exit' TERM; {start}; sleep 9999 & wait");
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {
            "containers": [{
                "name": "c", "image": "xebec-example:1", "command": ["sh", "-c", script],
                "lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", say("preStop")]}}},
                "volumeMounts": [{"name": "log", "mountPath": "/log"}],
            }],
            "volumes": [{"name": "log", "hostPath": {"path": log}}],
        },
    })
}

fn workload(log: &Path) -> Value {
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "32Mi"}}},
    });
    let [mut db, mut critical, mut once] = ["db", "critical", "once"].map(|name| pod(name, log));
    let mounts = ["log", "data", "cache"].map(|v| json!({"name": v, "mountPath": format!("/{v}")}));
    db["spec"]["containers"][0]["volumeMounts"] = json!(mounts);
    db["spec"]["volumes"] = json!([
        {"name": "log", "hostPath": {"path": log}},
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "cache", "emptyDir": {}},
    ]);
    critical["spec"]["priorityClassName"] = json!("system-node-critical");
    // It ignores SIGTERM.
    once["spec"] = json!({
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "c", "image": "xebec-example:1", "command": ["sleep", "9999"]}],
    });
    json!({"apiVersion": "v1", "kind": "List", "items": [claim, db, critical, once]})
}

fn wait_for_pods(kubectl: &Kubectl) -> Result<()> {
    eventually("the agent runs all pods", WAIT_TIMEOUT, || {
        let exec = |name| kubectl.run(&format!("exec {name} -- true")).map(drop);
        ["db", "critical", "once"].into_iter().try_for_each(exec)
    })
}

/// Starts the server again, and stops it while the system is in that state.
fn stop_while(cluster: &Cluster, folder: &Path, state: &str) -> Result<()> {
    let systemctl = folder.join("systemctl");
    std::fs::write(&systemctl, format!("#!/bin/sh\necho {state}\n"))?;
    std::fs::set_permissions(&systemctl, std::fs::Permissions::from_mode(0o755))?;
    let path = format!("{}:{}", folder.display(), std::env::var("PATH")?);
    let mut command = Command::new(binary()?);
    command.env("PATH", path).args(&cluster.arguments);
    let mut server = Process::start(&mut command, &cluster.log())?;
    wait_for_pods(&cluster.kubectl()?)?;
    server.signal("TERM")?;
    eventually("the server has stopped", WAIT_TIMEOUT, || {
        let status = server.ended()?;
        ensure!(status.is_some_and(|s| s.success()), "{}", server.tail());
        Ok(())
    })
}

#[test]
fn pods_stop_in_order_at_a_shutdown_and_come_back_with_their_data() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let folder = directory.path();
    let log = || -> Result<Vec<String>> {
        let text = std::fs::read_to_string(folder.join("order"))?;
        Ok(text.lines().map(str::to_owned).collect())
    };
    let mut cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    eventually("the pods are created", WAIT_TIMEOUT, || {
        kubectl.run_with("apply -f -", &workload(folder).to_string())
    })?;
    wait_for_pods(&kubectl)?;
    kubectl.run("exec db -- touch /data/kept /cache/kept")?;
    cluster.stop()?;

    stop_while(&cluster, folder, "running")?;
    ensure!(log()?.len() == 2, "a restart stopped pods: {:?}", log());

    stop_while(&cluster, folder, "stopping")?;
    let expected = ["db-preStop", "db-end", "critical-preStop", "critical-end"];
    ensure!(log()?[2..] == expected, "{:?}", log());
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    let data_dir = cluster.data_dir().display().to_string();
    let is_left = |m: &&str| m.contains(&data_dir) && m.contains("kubernetes.io~csi");
    let is_staged = |m: &&str| m.contains(&data_dir) && m.starts_with("/dev/loop");
    let left = mounts.lines().find(|m| is_left(m) || is_staged(m));
    ensure!(left.is_none(), "still mounted: {left:?}");

    cluster.spawn()?;
    eventually("the pods are back", WAIT_TIMEOUT, || {
        kubectl.run("exec db -- ls /data/kept /cache/kept")?;
        kubectl.run("exec critical -- true")?;
        let once = kubectl.run("get pod once -o yaml")?;
        contains(&once, "phase: Failed")?;
        contains(&once, "reason: Terminated")?;
        contains(&once, "reason: TerminationByKubelet")
    })
}
