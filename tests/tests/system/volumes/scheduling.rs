//! Tests the scheduling of pods with claims, with a real master, nodes that exist only as objects, and the test acting as the provisioner.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, contains, eventually};

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// Starts a cluster with the nodes `a` and `b`, and a StorageClass of each sort that the tests need.
fn cluster() -> Result<(Cluster, Kubectl)> {
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    for name in ["a", "b"] {
        let room = json!({"cpu": "8", "memory": "8Gi", "pods": "100"});
        create(
            &kubectl,
            json!({
                "apiVersion": "v1", "kind": "Node",
                "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
                "status": {"capacity": room, "allocatable": room},
            }),
        )?;
    }
    for (name, provisioner) in [("made", "disks.example"), ("found", "kubernetes.io/no-provisioner")] {
        create(
            &kubectl,
            json!({
                "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
                "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer",
            }),
        )?;
    }
    Ok((cluster, kubectl))
}

fn create(kubectl: &Kubectl, object: Value) -> Result<()> {
    kubectl.run_with("create -f -", &object.to_string()).map(drop)
}

fn get(kubectl: &Kubectl, what: &str) -> Result<Value> {
    Ok(serde_json::from_str(&kubectl.run(&format!("get {what} -o json"))?)?)
}

/// Creates a pod with a PersistentVolumeClaim of its own. The pod tolerates not-ready and unreachable nodes, so it can be scheduled
/// although the test's nodes have no agent.
fn pod_with_claim(kubectl: &Kubectl, name: &str, class: &str) -> Result<()> {
    let taints = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
    let tolerations = taints.map(|key| json!({"key": key, "operator": "Exists"}));
    create(
        kubectl,
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
            "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        }),
    )?;
    create(
        kubectl,
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {
                "containers": [{"name": "c", "image": "none:1"}],
                "tolerations": tolerations,
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}],
            },
        }),
    )
}

fn volume(name: &str, class: &str, node: &str) -> Value {
    let here = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
        "spec": {
            "storageClassName": class, "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"},
            "local": {"path": "/none"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
        },
    })
}

fn node_of(kubectl: &Kubectl, pod: &str) -> Result<String> {
    let pod = get(kubectl, &format!("pod {pod}"))?;
    let node = pod["spec"]["nodeName"].as_str();
    node.map(str::to_owned).with_context(|| format!("no node: {}", pod["status"]))
}

/// Returns the claim, and the node that the scheduler has selected for its volume.
fn wanted_on(kubectl: &Kubectl, claim: &str) -> Result<(Value, String)> {
    let claim = get(kubectl, &format!("pvc {claim}"))?;
    let node = claim["metadata"]["annotations"][SELECTED_NODE].as_str();
    let node = node.map(str::to_owned).context("no node is selected")?;
    Ok((claim, node))
}

#[test]
fn pod_waits_for_its_new_volume_and_is_scheduled_to_that_volumes_node() -> Result<()> {
    let (_cluster, kubectl) = cluster()?;
    pod_with_claim(&kubectl, "db", "made")?;
    let wanted = || eventually("the scheduler asks for a volume", WAIT_TIMEOUT, || wanted_on(&kubectl, "db"));
    let (_, first) = wanted()?;
    ensure!(node_of(&kubectl, "db").is_err(), "bound before its volume is there");

    // No capacity on that node, says the provisioner.
    kubectl.run(&format!("cordon {first}"))?;
    kubectl.run(&format!("annotate pvc db {SELECTED_NODE}-"))?;
    eventually("users are told", WAIT_TIMEOUT, || {
        let events = kubectl.run("get events --field-selector involvedObject.name=db")?;
        contains(&events, "binding volumes: provisioning failed for PVC \"db\"")
    })?;
    let (claim, second) = wanted()?;
    ensure!(first != second, "asked for {first} again");
    eventually("the pod says where it will run", WAIT_TIMEOUT, || {
        let pod = get(&kubectl, "pod db")?;
        ensure!(pod["status"]["nominatedNodeName"] == *second, "{pod}");
        Ok(())
    })?;

    let mut made = volume("made-for-db", "made", &second);
    made["spec"]["claimRef"] = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "default", "name": "db",
        "uid": claim["metadata"]["uid"],
    });
    create(&kubectl, made)?;
    let node = eventually("the pod is bound", WAIT_TIMEOUT, || node_of(&kubectl, "db"))?;
    ensure!(node == second, "{node} in place of {second}");
    Ok(())
}

#[test]
fn available_persistent_volumes_are_bound_to_one_claim_each() -> Result<()> {
    let (_cluster, kubectl) = cluster()?;
    for name in ["one", "two", "three"] {
        pod_with_claim(&kubectl, name, "found")?;
    }
    let none = "didn't find available persistent volumes to bind";
    for name in ["one", "two", "three"] {
        eventually("users are told", WAIT_TIMEOUT, || {
            let pod = get(&kubectl, &format!("pod {name}"))?;
            contains(&pod["status"]["conditions"].to_string(), none)
        })?;
    }
    create(&kubectl, volume("disk-a", "found", "a"))?;
    create(&kubectl, volume("disk-b", "found", "b"))?;
    let names = ["one", "two", "three"];
    let placed = || names.map(|name| node_of(&kubectl, name).ok());
    let nodes = eventually("two pods are bound", WAIT_TIMEOUT, || {
        let nodes: Vec<_> = placed().into_iter().flatten().collect();
        ensure!(nodes.len() == 2, "{nodes:?}");
        Ok(nodes)
    })?;
    ensure!(nodes[0] != nodes[1], "both on {}", nodes[0]);
    for name in ["disk-a", "disk-b"] {
        let disk = get(&kubectl, &format!("pv {name}"))?;
        ensure!(disk["status"]["phase"] == "Bound", "{disk}");
    }

    create(&kubectl, volume("disk-c", "found", "a"))?;
    eventually("the third is bound as well", WAIT_TIMEOUT, || {
        ensure!(placed().iter().all(Option::is_some));
        Ok(())
    })
}
