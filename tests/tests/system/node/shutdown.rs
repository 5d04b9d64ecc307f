//! Tests stopping a master's service: pods keep running through a restart, and stop in order when the system shuts down. Needs root.
//!
//! A script stands in for `systemctl`. `tests/vm` has the real systemd, and logind.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, Machine, Network, Process, binary, contains, eventually, ready_nodes, token};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a pod that logs its start, its `preStop` hook, and its exit a second after SIGTERM.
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

/// Returns a `PATH` with a fake `systemctl` that reports the system to be in `state`.
fn path_with_state(folder: &Path, state: &str) -> Result<String> {
    let systemctl = folder.join("systemctl");
    std::fs::write(&systemctl, format!("#!/bin/sh\necho {state}\n"))?;
    std::fs::set_permissions(&systemctl, std::fs::Permissions::from_mode(0o755))?;
    Ok(format!("{}:{}", folder.display(), std::env::var("PATH")?))
}

/// Starts the server again with a fake `systemctl` that reports the system state `state`, waits for its pods, and then stops the server.
fn stop_while(cluster: &Cluster, folder: &Path, state: &str) -> Result<()> {
    let mut command = Command::new(binary()?);
    command.env("PATH", path_with_state(folder, state)?).args(&cluster.arguments);
    let mut server = Process::start(&mut command, &cluster.log())?;
    wait_for_pods(&cluster.kubectl()?)?;
    stop(&mut server)
}

fn stop(server: &mut Process) -> Result<()> {
    server.signal("TERM")?;
    eventually("the server has stopped", WAIT_TIMEOUT, || {
        let status = server.ended()?;
        ensure!(status.is_some_and(|s| s.success()), "{}", server.tail());
        Ok(())
    })
}

#[test]
fn pods_stop_in_order_at_a_system_shutdown_and_restart_with_their_data() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let folder = directory.path();
    let log = || -> Result<Vec<String>> {
        let text = std::fs::read_to_string(folder.join("order"))?;
        Ok(text.lines().map(str::to_owned).collect())
    };
    let mut cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    eventually("the pods are created", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", &workload(folder).to_string()))?;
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

/// Starts three masters with nodes. A fake `systemctl` tells them that the system is shutting down, so they treat a stop as a shutdown.
/// Each logs to `folder/NUMBER.log`.
fn three_masters(network: &Network, folder: &Path) -> Result<Vec<Machine>> {
    let path = path_with_state(folder, "stopping")?;
    let mut masters: Vec<Machine> = Vec::new();
    for number in 0..3 {
        let host = network.host(10 + number)?;
        let mut flags = vec![format!("--advertise-address={}", host.address)];
        if let Some(first) = masters.first() {
            let secret = token(&first.kubeconfig(), &["create", "--role=server"])?;
            flags.push(format!("--join=https://{}:6443", first.host.address));
            flags.push(format!("--token={}", secret.trim()));
        }
        let mut master = Machine::prepare(binary()?, host, "server", &format!("master-{number}"), &flags)?;
        let mut command = master.host.command(&master.program);
        command.env("PATH", &path).args(&master.arguments);
        master.process = Some(Process::start(&mut command, &folder.join(format!("{number}.log")))?);
        ready_nodes(&master.kubectl()?, masters.len() + 1)?;
        masters.push(master);
    }
    Ok(masters)
}

fn leader(kubectl: &Kubectl) -> Result<usize> {
    eventually("a master leads", WAIT_TIMEOUT, || {
        let holder = kubectl.run("get lease -n kube-system kube-scheduler -o jsonpath={.spec.holderIdentity}")?;
        (0..3).find(|number| holder.starts_with(&format!("master-{number}"))).context(holder)
    })
}

#[test]
fn leading_master_stops_its_pods_and_transfers_leadership_at_a_system_shutdown() -> Result<()> {
    let (network, directory) = (Network::new()?, tempfile::tempdir()?);
    let folder = directory.path();
    let mut masters = three_masters(&network, folder)?;
    let first = leader(&masters[0].kubectl()?)?;
    let kubectl = masters[(first + 1) % 3].kubectl()?;
    let term = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [format!("master-{first}")]});
    let preferred = json!([{"weight": 100, "preference": {"matchExpressions": [term]}}]);
    let mut spec = pod("web", folder)["spec"].take();
    spec["affinity"] = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}});
    let labels = json!({"app": "web"});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}},
    });
    kubectl.run_with("apply -f -", &deployment.to_string())?;
    let order = || std::fs::read_to_string(folder.join("order")).context("no pod has started");
    eventually("the pod runs", WAIT_TIMEOUT, order)?;

    let still_leads = leader(&kubectl)? == first;
    stop(masters[first].process.as_mut().context("not running")?)?;
    let log = std::fs::read_to_string(folder.join(format!("{first}.log")))?;
    let (_, afterwards) = log.split_once("all pods have stopped").context(log.clone())?;
    if still_leads {
        // On a busy machine the successor's election may outlast the wait for it.
        contains(afterwards, "transferred leadership")
            .or_else(|_| contains(afterwards, "leadership transfer timed out"))?
    } else {
        println!("a busy machine has elected another leader before the shutdown")
    }
    eventually("another master leads, and the pod runs elsewhere", WAIT_TIMEOUT, || {
        ensure!(leader(&kubectl)? != first, "master-{first} holds the Lease");
        contains(&order()?, "web-start\nweb-preStop\nweb-end\nweb-start")
    })
}
