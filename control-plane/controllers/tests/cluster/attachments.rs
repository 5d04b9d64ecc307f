//! Tests that volumes are attached to the nodes of their pods. The tests themselves play the roles of the CSI driver and of the nodes.

use api_client::Patch;
use k8s_openapi::api::core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use serde_json::{Value, json};

use crate::agent::{NODE, registered_node};
use crate::fixture::Cluster;

const DRIVER: &str = "disks.example";
const BOUND: &str = "pv.kubernetes.io/bind-completed";

/// Creates a claim named `name` that is bound to a volume of the same name.
async fn bound(cluster: &Cluster, name: &str, driver: &str) {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": name,
        "resources": {"requests": {"storage": "1Gi"}}});
    let metadata = json!({"name": name, "annotations": {BOUND: "yes"}});
    let claim = json!({"metadata": metadata, "spec": spec});
    let claim: PersistentVolumeClaim = cluster.create_in("default", claim).await;
    let reference = json!({"kind": "PersistentVolumeClaim", "apiVersion": "v1", "namespace": "default",
        "name": name, "uid": claim.metadata.uid});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "claimRef": reference,
        "persistentVolumeReclaimPolicy": "Retain", "csi": {"driver": driver, "volumeHandle": format!("{name}-handle")}});
    let volume = json!({"metadata": {"name": name}, "spec": spec});
    cluster.create::<PersistentVolume>(volume).await;
}

fn user(name: &str, claim: &str, node: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]}})
}

async fn status<K: api_client::Kind>(cluster: &Cluster, name: &str, status: Value) {
    let patch = Patch::Merge(json!({"status": status}));
    let patched = cluster.client.patch::<K>(None, name, "status", &patch);
    patched.await.expect("patched");
}

/// Waits until the volume has one attachment, to this node, and returns its name.
async fn attachment(cluster: &Cluster, volume: &str, node: &str) -> String {
    let of_volume = |a: &&VolumeAttachment| a.spec.source.persistent_volume_name.as_deref() == Some(volume);
    let is_there = |all: &[VolumeAttachment]| {
        let nodes: Vec<&str> = all.iter().filter(of_volume).map(|a| a.spec.node_name.as_str()).collect();
        nodes == [node]
    };
    cluster.eventually_list::<VolumeAttachment>("", is_there).await;
    let all = cluster.list::<VolumeAttachment>("").await;
    let name = all.iter().find(of_volume).and_then(|a| a.metadata.name.clone());
    name.expect("it was there")
}

/// Waits until the node's status lists `count` attached volumes, and returns their names.
async fn reported(cluster: &Cluster, node: &str, count: usize) -> Vec<String> {
    let names = |node: &Node| -> Vec<String> {
        let status = node.status.as_ref().and_then(|s| s.volumes_attached.as_ref());
        status.into_iter().flatten().map(|v| v.name.clone()).collect()
    };
    let node = cluster.eventually::<Node>("", node, |node| names(node).len() == count);
    names(&node.await)
}

async fn event(cluster: &Cluster, pod: &str, message: &str) {
    let is_it =
        |event: &Event| event.involved_object.name.as_deref() == Some(pod) && event.message.as_deref() == Some(message);
    cluster.eventually_list::<Event>("default", |all| all.iter().any(is_it)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volume_is_attached_to_another_node_once_the_first_node_no_longer_uses_it() {
    let cluster = Cluster::start().await;
    let other = registered_node("node-2");
    cluster.create::<Node>(other).await;
    bound(&cluster, "disk", DRIVER).await;
    cluster.create_in::<Pod>("default", user("first", "disk", NODE)).await;

    let first = attachment(&cluster, "disk", NODE).await;
    assert!(reported(&cluster, NODE, 0).await.is_empty(), "the driver has not answered");
    status::<VolumeAttachment>(&cluster, &first, json!({"attached": true})).await;
    let names = reported(&cluster, NODE, 1).await;
    assert_eq!(names, ["kubernetes.io/csi/disks.example^disk-handle"]);
    event(&cluster, "first", "AttachVolume.Attach succeeded for volume \"disk\" ").await;
    status::<Node>(&cluster, NODE, json!({"volumesInUse": names})).await;

    cluster.create_in::<Pod>("default", user("second", "disk", "node-2")).await;
    let why = "Multi-Attach error for volume \"disk\" Volume is already used by pod(s) first";
    event(&cluster, "second", why).await;
    cluster.delete::<Pod>("default", "first", None).await;
    cluster.eventually_gone::<Pod>("default", "first").await;
    assert_eq!(attachment(&cluster, "disk", NODE).await, first, "it is mounted");

    status::<Node>(&cluster, NODE, json!({"volumesInUse": null})).await;
    let second = attachment(&cluster, "disk", "node-2").await;
    reported(&cluster, NODE, 0).await;
    let error = json!({"message": "no such disk", "time": "2026-01-01T00:00:00Z"});
    status::<VolumeAttachment>(&cluster, &second, json!({"attached": false, "attachError": error})).await;
    event(&cluster, "second", "AttachVolume.Attach failed for volume \"disk\" : no such disk").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_volumes_whose_driver_requires_it_are_attached() {
    let cluster = Cluster::start().await;
    let driver = json!({"metadata": {"name": "folders.example"}, "spec": {"attachRequired": false}});
    cluster.create::<CSIDriver>(driver).await;
    for (name, driver) in [("folder", "folders.example"), ("disk", DRIVER)] {
        bound(&cluster, name, driver).await;
        cluster.create_in::<Pod>("default", user(name, name, NODE)).await;
    }
    // One that a user made by hand, with a name of its own.
    let spec = json!({"attacher": DRIVER, "nodeName": NODE, "source": {"persistentVolumeName": "folder"}});
    let own = json!({"metadata": {"name": "own"}, "spec": spec});
    cluster.create::<VolumeAttachment>(own).await;
    let name = attachment(&cluster, "disk", NODE).await;
    status::<VolumeAttachment>(&cluster, &name, json!({"attached": true})).await;
    reported(&cluster, NODE, 1).await;
    cluster.delete::<Pod>("default", "disk", None).await;
    cluster.eventually_gone::<VolumeAttachment>("", &name).await;
    assert_eq!(attachment(&cluster, "folder", NODE).await, "own");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volumes_are_detached_from_a_node_that_is_out_of_service() {
    let cluster = Cluster::start().await;
    bound(&cluster, "disk", DRIVER).await;
    cluster.create::<Node>(registered_node("lost")).await;
    cluster.create_in::<Pod>("default", user("user", "disk", "lost")).await;
    let name = attachment(&cluster, "disk", "lost").await;
    status::<VolumeAttachment>(&cluster, &name, json!({"attached": true})).await;
    let names = reported(&cluster, "lost", 1).await;
    status::<Node>(&cluster, "lost", json!({"volumesInUse": names})).await;
    let taint = json!({"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"});
    cluster.merge::<Node>("", "lost", json!({"spec": {"taints": [taint]}})).await;
    cluster.eventually_gone::<Pod>("default", "user").await;
    cluster.eventually_gone::<VolumeAttachment>("", &name).await;
    cluster.stop().await;
}
