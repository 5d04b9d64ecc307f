//! Tests that a cut-off node with `--self-fence` stops its replaceable pods before their replacements run. Needs root.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Machine, Network, contains, eventually, ready_nodes, token};

/// The timeout of each wait in this test. A node counts as lost after 50 s without a heartbeat, and the control plane treats the pods of a
/// self-fencing node as stopped 40 s after that.
const WAIT_TIMEOUT: Duration = Duration::from_secs(200);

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
        let object = workload(kind, name, beats).to_string();
        kubectl.run_with("apply -f -", &object)?;
    }
    for name in ["db", "web", "everywhere"] {
        eventually("they run", WAIT_TIMEOUT, || {
            ensure!(beat(beats, name, "lost")? > 0);
            Ok(())
        })?;
    }
    let _other = Machine::start(network.host(12)?, "agent", "other", &join)?;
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
    Ok(())
}
