//! Tests a node whose pods reference so many objects that their watches exceed the HTTP/2 stream limit of one connection to a master. Needs
//! root.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Kubectl, Machine, Network, binary, contains, eventually, ready_nodes, token};

/// The timeout for one step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const PODS: usize = 4;
/// The number of ConfigMaps, and of Secrets, that each pod uses. That makes 400 watches in all.
const OBJECTS_PER_POD: usize = 50;

/// A pod with its own ConfigMaps and Secrets, each of which is a file below `/objects`.
fn pod_with_objects(pod: usize) -> Vec<Value> {
    let (mut items, mut sources) = (Vec::new(), Vec::new());
    for name in (0..OBJECTS_PER_POD).map(|number| format!("o{pod}-{number}")) {
        for (kind, source, field) in [("ConfigMap", "configMap", "data"), ("Secret", "secret", "stringData")] {
            let data = json!({format!("{source}-{name}"): "first"});
            items.push(json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, field: data}));
            sources.push(json!({source: {"name": name}}));
        }
    }
    items.push(json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("p{pod}")},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "main", "image": "xebec-example:1", "command": ["sleep", "3600"],
                "volumeMounts": [{"name": "objects", "mountPath": "/objects"}],
            }],
            "volumes": [{"name": "objects", "projected": {"sources": sources}}],
        },
    }));
    items
}

/// Checks that the node keeps renewing its Lease, and that each pod sees the new content after one of its mounted Secrets is set to
/// `value`.
fn node_follows(kubectl: &Kubectl, value: &str) -> Result<()> {
    let renewed = || kubectl.run("get lease worker -n kube-node-lease -o jsonpath={.spec.renewTime}");
    let before = renewed()?;
    for pod in 0..PODS {
        let name = format!("o{pod}-{}", OBJECTS_PER_POD - 1);
        let patch = json!({"stringData": {format!("secret-{name}"): value}});
        kubectl.run(&format!("patch secret {name} -p {patch}"))?;
        eventually("the pod sees the change", TIMEOUT, || {
            contains(&kubectl.run(&format!("exec p{pod} -- cat /objects/secret-{name}"))?, value)
        })?;
    }
    eventually("the Lease is renewed", TIMEOUT, || {
        ensure!(renewed()? != before);
        Ok(())
    })?;
    ready_nodes(kubectl, 1)
}

#[test]
#[ignore = "slow"]
fn hundreds_of_watched_objects_delay_neither_pods_nor_heartbeats() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(10)?;
    let flags = ["--disable-agent".to_owned(), format!("--advertise-address={}", host.address)];
    let mut master = Machine::start(host, "server", "master", &flags)?;
    let kubectl = master.kubectl()?;
    eventually("pods can be created", TIMEOUT, || kubectl.run("get serviceaccount default"))?;
    let flags = [
        format!("--server=https://{}:6443", master.host.address),
        format!("--token={}", token(&master.kubeconfig(), &["create"])?.trim()),
    ];
    let mut worker = Machine::start(network.host(11)?, "agent", "worker", &flags)?;
    ready_nodes(&kubectl, 1)?;
    let items: Vec<Value> = (0..PODS).flat_map(pod_with_objects).collect();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    kubectl.run_with("create --validate=false -f -", &list.to_string())?;
    node_follows(&kubectl, "started")?;

    // All watches begin at once, and then lose their connections at once.
    worker.upgrade(binary()?)?;
    node_follows(&kubectl, "agent-restarted")?;
    master.upgrade(binary()?)?;
    eventually("the master is back", TIMEOUT, || kubectl.run("get --raw /readyz"))?;
    node_follows(&kubectl, "master-restarted")?;
    let restarts = kubectl.run("get pods -o jsonpath={..restartCount}")?;
    ensure!(restarts.split_whitespace().eq(["0"; PODS]), "{restarts}");
    Ok(())
}
