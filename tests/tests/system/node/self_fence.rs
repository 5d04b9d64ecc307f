//! Tests that a cut-off node with `--self-fence` stops its replaceable pods before their replacements run. Needs root and FUSE.
//!
//! The sandbox has a file in place of the kernel's watchdog, which shows what the device would have received.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, HungMount, Kubectl, Machine, Network, binary, contains, eventually, ready_nodes, run, token};

/// The timeout of each wait in this test. A node counts as lost after 50 s without a heartbeat, and the control plane treats the pods of a
/// self-fencing node as stopped 40 s after that.
const WAIT_TIMEOUT: Duration = Duration::from_secs(200);
const STAND_IN: &str = "XEBEC_WATCHDOG_STAND_IN";

/// Returns a workload whose pods keep appending their node's name to a file that all nodes share, until they stop.
fn workload(kind: &str, name: &str, beats: &Path) -> Value {
    let labels = json!({"app": name});
    let container = json!({
        "name": "c", "image": "xebec-example:1",
        "command": ["sh", "-c", format!("while echo $NODE; do sleep 0.2; done >> /beats/{name}")],
        "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
        "volumeMounts": [{"name": "beats", "mountPath": "/beats"}],
    });
    let mut object = json!({
        "apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {
                "terminationGracePeriodSeconds": 1,
                "containers": [container],
                "volumes": [{"name": "beats", "hostPath": {"path": beats}}],
            }},
        },
    });
    // Those of a DaemonSet stay on a lost node for ever.
    if kind != "DaemonSet" {
        object["spec"]["template"]["spec"]["tolerations"] = json!([{
            "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
            "tolerationSeconds": 1,
        }]);
    }
    object
}

/// Adds a second container to a workload. If `share` hangs, so does the runtime's call that creates this container.
fn add_container_with_share(workload: &mut Value, share: &Path) {
    let spec = &mut workload["spec"]["template"]["spec"];
    let container = json!({"name": "backup", "image": "xebec-example:1",
        "volumeMounts": [{"name": "share", "mountPath": "/share"}]});
    spec["containers"] = json!([spec["containers"][0], container]);
    spec["volumes"] = json!([spec["volumes"][0], {"name": "share", "hostPath": {"path": share}}]);
}

/// Returns the names of the nodes on which the workload `name` has run, in order. Its pods keep appending their node's name to the file
/// `name` in the folder `beats`. Consecutive repeats of a name are returned once.
fn order(beats: &Path, name: &str) -> Result<Vec<String>> {
    let printed = std::fs::read_to_string(beats.join(name))?;
    let mut nodes: Vec<String> = printed.lines().map(str::to_owned).collect();
    nodes.dedup();
    Ok(nodes)
}

fn beat(beats: &Path, name: &str, node: &str) -> Result<usize> {
    let printed = std::fs::read_to_string(beats.join(name))?;
    Ok(printed.lines().filter(|line| *line == node).count())
}

#[test]
fn cut_off_node_stops_its_pods_before_their_replacements_run() -> Result<()> {
    let network = Network::new()?;
    let directory = tempfile::tempdir()?;
    let beats = directory.path();
    let share = tempfile::tempdir()?;
    let hung = HungMount::at(share.path())?;
    let first = network.host(10)?;
    let server = format!("--server=https://{}:6443", first.address);
    let advertise = format!("--advertise-address={}", first.address);
    let flags = ["--disable-agent".to_owned(), advertise];
    let mut master = Machine::start(first, "server", "master-1", &flags)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 0)?;
    let secret = token(&master.kubeconfig(), &["create"])?;
    let token = format!("--token={}", secret.trim());
    let join = [server, token, "--self-fence".to_owned()];
    let lost = Machine::start(network.host(11)?, "agent", "lost", &join)?;
    ready_nodes(&kubectl, 1)?;
    for (kind, name) in [("StatefulSet", "db"), ("Deployment", "web"), ("DaemonSet", "everywhere")] {
        let mut object = workload(kind, name, beats);
        if name == "db" {
            add_container_with_share(&mut object, share.path());
        }
        kubectl.run_with("apply -f -", &object.to_string())?;
    }
    for name in ["db", "web", "everywhere"] {
        eventually("they run", WAIT_TIMEOUT, || {
            ensure!(beat(beats, name, "lost")? > 0);
            Ok(())
        })?;
    }
    let mut other = Machine::start(network.host(12)?, "agent", "other", &join)?;
    ready_nodes(&kubectl, 2)?;

    lost.host.set_plugged(false)?;
    for name in ["web", "db"] {
        eventually("they run on the other node", WAIT_TIMEOUT, || {
            ensure!(beat(beats, name, "other")? > 0);
            Ok(())
        })?;
    }
    let before = beat(beats, "everywhere", "lost")?;
    eventually("what is not replaceable goes on", WAIT_TIMEOUT, || {
        ensure!(beat(beats, "everywhere", "lost")? > before);
        Ok(())
    })?;

    drop(hung);
    lost.host.set_plugged(true)?;
    ready_nodes(&kubectl, 2)?;
    contains(&kubectl.run("get pods -o wide")?, "db-0")?;
    eventually("the lost node has no pod but one", WAIT_TIMEOUT, || {
        let pods = "get pods --no-headers -o name --field-selector=spec.nodeName=lost";
        let pods = kubectl.run(pods)?;
        ensure!(pods.lines().count() == 1, "{pods}");
        contains(&pods, "everywhere")
    })?;
    for name in ["db", "web"] {
        let order = order(beats, name)?;
        ensure!(order == ["lost", "other"], "{name} ran on {order:?}");
    }
    stopped_agent_does_not_count_as_fencing(&kubectl, &mut other)
}

fn stopped_agent_does_not_count_as_fencing(kubectl: &Kubectl, other: &mut Machine) -> Result<()> {
    let annotations = || kubectl.run("get node other -o jsonpath={.metadata.annotations}");
    let watchdogs = || run(Command::new("pgrep").args(["-cf", "^xebec-fence "]), "")?.ok();
    other.process.take().context("not running")?.stop()?;
    ensure!(!annotations()?.contains("xebec.io/self-fence"));
    contains(&watchdogs()?, "1")?;
    other.spawn()?;
    eventually("it fences itself again", WAIT_TIMEOUT, || {
        contains(&annotations()?, "xebec.io/self-fence")?;
        contains(&watchdogs()?, "2")
    })
}

/// Returns the bytes that the watchdog of the only node has received: a dot for each feeding, and a `V` for each clean close.
fn watchdog() -> Result<String> {
    let directory = std::env::var_os(STAND_IN).context("the sandbox has a stand-in")?;
    Ok(std::fs::read_to_string(std::fs::read_dir(directory)?.next().context("no watchdog")??.path())?)
}

fn wait_for_feeding() -> Result<()> {
    let before = watchdog()?.len();
    eventually("the watchdog is fed", WAIT_TIMEOUT, || contains(&watchdog()?[before..], ".."))
}

/// Returns the id of the only `xebec-fence`.
fn fence_process() -> Result<u32> {
    Ok(run(Command::new("pgrep").args(["-f", "^xebec-fence "]), "")?.ok()?.trim().parse()?)
}

fn has_promise(kubectl: &Kubectl) -> Result<bool> {
    Ok(kubectl.run("get nodes -o jsonpath={.items[*].metadata.annotations}")?.contains("xebec.io/self-fence"))
}

fn start_database(kubectl: &Kubectl, beats: &Path) -> Result<()> {
    kubectl.run_with("apply -f -", &workload("StatefulSet", "db", beats).to_string())?;
    eventually("the pod runs on a node that has promised", WAIT_TIMEOUT, || {
        ensure!(beat(beats, "db", "lost")? > 0 && has_promise(kubectl)?);
        Ok(())
    })
}

fn wait_until_stopped(beats: &Path, name: &str) -> Result<()> {
    eventually("the pod has stopped", WAIT_TIMEOUT, || {
        ensure!(beats.join(name).metadata()?.modified()?.elapsed()? > Duration::from_secs(5));
        Ok(())
    })
}

#[test]
fn pods_of_a_self_fencing_node_stop_although_its_process_stays_down_and_its_disk_is_gone() -> Result<()> {
    let beats = tempfile::tempdir()?;
    let mut master = Cluster::with_node_and(&["--self-fence", "--node-name=lost"])?;
    start_database(&master.kubectl()?, beats.path())?;

    master.kill()?;
    run(Command::new("mount").args(["-t", "tmpfs", "empty"]).arg(master.data_dir()), "")?.ok()?;
    wait_for_feeding()?;
    wait_until_stopped(beats.path(), "db")?;
    run(Command::new("umount").arg(master.data_dir()), "")?.ok()?;
    ensure!(watchdog()?.ends_with(".V") && fence_process().is_err(), "it ends cleanly once the pods are gone");
    Ok(())
}

#[test]
fn pod_that_was_killed_while_no_agent_ran_is_marked_as_disrupted_and_a_finished_one_is_not() -> Result<()> {
    let beats = tempfile::tempdir()?;
    let mut master = Cluster::with_node_and(&["--self-fence", "--node-name=lost"])?;
    let kubectl = master.kubectl()?;
    let mut spec = workload("StatefulSet", "bare", beats.path())["spec"]["template"]["spec"].take();
    let bare = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": spec});
    spec["restartPolicy"] = "Never".into();
    spec["containers"][0]["command"] = json!(["sh", "-c", "until [ -e /beats/end ]; do sleep 1; done"]);
    let job = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "job"}, "spec": spec});
    for pod in [bare, job] {
        eventually("it is accepted", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", &pod.to_string()))?;
    }
    kubectl.run("wait --for=condition=Ready --timeout=2m pod/bare pod/job")?;

    master.kill()?;
    std::fs::write(beats.path().join("end"), "")?;
    wait_until_stopped(beats.path(), "bare")?;
    master.spawn()?;
    let kubectl = master.kubectl()?;
    let status = |pod: &str| kubectl.run(&format!("get pod {pod} -o jsonpath={{.status}}"));
    eventually("both have ended", WAIT_TIMEOUT, || {
        contains(&status("bare")?, "DisruptionTarget")?;
        contains(&status("job")?, "Succeeded")
    })
}

#[test]
fn failed_fence_is_replaced_and_neither_a_stop_nor_a_restore_leaves_a_promise() -> Result<()> {
    let beats = tempfile::tempdir()?;
    let mut master = Cluster::with_node_and(&["--self-fence", "--node-name=lost", "--store-client-port=2379"])?;
    start_database(&master.kubectl()?, beats.path())?;
    for signal in ["-KILL", "-STOP", "-TERM", "-HUP"] {
        let failed = fence_process()?;
        run(Command::new("kill").arg(signal).arg(failed.to_string()), "")?.ok()?;
        eventually("it is replaced", WAIT_TIMEOUT, || {
            ensure!(fence_process()? != failed);
            Ok(())
        })?;
        wait_for_feeding()?;
    }

    let snapshot = beats.path().join("snapshot");
    let on_data = |master: &Cluster, command: &[&str]| {
        run(Command::new(binary()?).args(command).arg(&snapshot).arg("--data-dir").arg(master.data_dir()), "")?.ok()
    };
    on_data(&master, &["snapshot", "save"])?;
    master.stop()?;
    ensure!(watchdog()?.ends_with('V') && fence_process().is_err());
    on_data(&master, &["cluster", "restore", "--replace"])?;
    master.arguments.retain(|flag| flag != "--self-fence");
    master.arguments.push("--disable-agent".into());
    master.spawn()?;
    let kubectl = master.kubectl()?;
    eventually("the Node is restored", WAIT_TIMEOUT, || kubectl.run("get node lost"))?;
    ensure!(!has_promise(&kubectl)?);
    Ok(())
}

#[test]
fn node_without_the_kernels_watchdog_makes_no_promise() -> Result<()> {
    let mut master = Cluster::with_node_and(&["--self-fence", "--node-name=lost"])?;
    master.kill()?;
    master.environment.push((STAND_IN.into(), "/no/such/directory".into()));
    master.spawn()?;
    let kubectl = master.kubectl()?;
    eventually("the node says so", WAIT_TIMEOUT, || {
        contains(&kubectl.run("get node lost -o jsonpath={.status.conditions}")?, "this node does not fence itself")
    })?;
    ensure!(!has_promise(&kubectl)? && fence_process().is_err());
    Ok(())
}

#[test]
fn outage_of_the_masters_spares_a_pod_with_a_local_volume_and_marks_the_others_as_disrupted() -> Result<()> {
    let (network, directory) = (Network::new()?, tempfile::tempdir()?);
    let (beats, first) = (directory.path(), network.host(10)?);
    let server = format!("--server=https://{}:6443", first.address);
    let flags = ["--disable-agent".to_owned(), format!("--advertise-address={}", first.address)];
    let mut master = Machine::start(first, "server", "master-1", &flags)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 0)?;
    let token = format!("--token={}", token(&master.kubeconfig(), &["create"])?.trim());
    let _node = Machine::start(network.host(11)?, "agent", "lost", &[server, token, "--self-fence".to_owned()])?;
    ready_nodes(&kubectl, 1)?;
    let mut pinned = workload("StatefulSet", "db", beats);
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}});
    pinned["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim}]);
    let mounts = &mut pinned["spec"]["template"]["spec"]["containers"][0]["volumeMounts"];
    *mounts = json!([mounts[0], {"name": "data", "mountPath": "/data"}]);
    let spec = &workload("StatefulSet", "bare", beats)["spec"]["template"]["spec"];
    let bare = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": spec});
    for (name, object) in [("db", pinned), ("bare", bare)] {
        eventually("it is accepted", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", &object.to_string()))?;
        eventually("it runs", WAIT_TIMEOUT, || {
            ensure!(beat(beats, name, "lost")? > 0);
            Ok(())
        })?;
    }

    master.process.take().context("not running")?.stop()?;
    wait_until_stopped(beats, "bare")?;
    let before = beat(beats, "db", "lost")?;
    eventually("the database goes on", WAIT_TIMEOUT, || {
        ensure!(beat(beats, "db", "lost")? > before);
        Ok(())
    })?;
    master.spawn()?;
    eventually("the other pod is marked", WAIT_TIMEOUT, || {
        contains(&kubectl.run("get pod bare -o jsonpath={.status.conditions}")?, "DisruptionTarget")
    })?;
    ensure!(kubectl.run("get pod db-0 -o jsonpath={.status.containerStatuses[0].restartCount}")? == "0");
    Ok(())
}

#[test]
fn check_warns_of_a_missing_watchdog_only_if_the_node_is_to_fence_itself() -> Result<()> {
    let data_dir = tempfile::tempdir()?;
    for flags in [&["--self-fence"][..], &[]] {
        // Without its stand-in the sandbox has no watchdog, and the check never loads one.
        let mut check = Command::new(binary()?);
        check.args(["check", "server", "--data-dir"]).arg(data_dir.path()).args(flags).env_remove(STAND_IN);
        let printed = run(&mut check, "")?.stdout;
        ensure!(printed.contains("this node would not fence itself") != flags.is_empty(), "{printed}");
    }
    Ok(())
}
