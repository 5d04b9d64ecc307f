//! Tests that the deletion of claims, volumes and VolumeAttributesClasses completes once nothing uses them any more.

use crate::agent::NODE;
use crate::fixture::Cluster;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use serde_json::{Value, json};

fn claim(name: &str, class: Option<&str>) -> Value {
    json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "none",
        "volumeAttributesClassName": class, "resources": {"requests": {"storage": "1Gi"}}}})
}

fn user_of(claim: &str) -> Value {
    json!({"metadata": {"name": "user"}, "spec": {"nodeName": NODE, "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_of_a_claim_in_use_completes_only_after_its_pod_is_gone() {
    let cluster = Cluster::start().await;
    for name in ["free", "used"] {
        cluster.create_in::<PersistentVolumeClaim>("default", claim(name, None)).await;
    }
    cluster.create_in::<Pod>("default", user_of("used")).await;
    let runs = |pod: &Pod| json!(pod.status)["phase"] == "Running";
    cluster.eventually::<Pod>("default", "user", runs).await;
    for name in ["used", "free"] {
        cluster.delete::<PersistentVolumeClaim>("default", name, None).await;
    }
    cluster.eventually_gone::<PersistentVolumeClaim>("default", "free").await;
    let used: PersistentVolumeClaim = cluster.client.get(Some("default"), "used").await.expect("its pod is there");
    assert!(used.metadata.deletion_timestamp.is_some());
    cluster.delete::<Pod>("default", "user", None).await;
    cluster.eventually_gone::<PersistentVolumeClaim>("default", "used").await;
    cluster.stop().await;
}

#[tokio::test]
async fn deleting_a_namespace_that_has_claims_completes() {
    let cluster = Cluster::start().await;
    cluster.create::<Namespace>(json!({"metadata": {"name": "team"}})).await;
    for n in 0..20 {
        cluster.create_in::<PersistentVolumeClaim>("team", claim(&format!("data-{n}"), None)).await;
    }
    cluster.create_in::<Pod>("team", user_of("data-0")).await;
    cluster.delete::<Namespace>("", "team", None).await;
    cluster.eventually_gone::<Namespace>("", "team").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_of_a_volume_or_volume_attributes_class_completes_only_once_it_is_unused() {
    let cluster = Cluster::start().await;
    let spec = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/data"}});
    cluster.create::<PersistentVolume>(json!({"metadata": {"name": "disk"}, "spec": spec})).await;
    cluster
        .create::<VolumeAttributesClass>(
            json!({"metadata": {"name": "fast"}, "driverName": "d", "parameters": {"iops": "1"}}),
        )
        .await;
    cluster.create_in::<PersistentVolumeClaim>("default", claim("data", Some("fast"))).await;
    cluster.delete::<PersistentVolume>("", "disk", None).await;
    cluster.eventually_gone::<PersistentVolume>("", "disk").await;
    cluster.delete::<VolumeAttributesClass>("", "fast", None).await;
    let class: VolumeAttributesClass = cluster.client.get(None, "fast").await.expect("in use");
    assert!(class.metadata.deletion_timestamp.is_some());
    cluster.delete::<PersistentVolumeClaim>("default", "data", None).await;
    cluster.eventually_gone::<VolumeAttributesClass>("", "fast").await;
    cluster.stop().await;
}

#[tokio::test]
async fn bound_claim_has_the_unused_condition_true_only_while_no_pod_refers_to_it() {
    let cluster = Cluster::without_nodes().await;
    let spec = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "none", "hostPath": {"path": "/data"}});
    cluster.create::<PersistentVolume>(json!({"metadata": {"name": "data"}, "spec": spec})).await;
    cluster.create_in::<PersistentVolumeClaim>("default", claim("data", None)).await;
    let unused_is = async |status: &str| {
        let holds = |claim: &PersistentVolumeClaim| {
            let mut conditions = claim.status.iter().flat_map(|status| &status.conditions).flatten();
            conditions.any(|condition| condition.type_ == "Unused" && condition.status == status)
        };
        cluster.eventually("default", "data", holds).await;
    };
    unused_is("True").await;
    let mut pending = user_of("data");
    pending["spec"]["nodeName"].take();
    cluster.create_in::<Pod>("default", pending).await;
    unused_is("False").await;
    cluster.delete::<Pod>("default", "user", None).await;
    unused_is("True").await;
    cluster.stop().await;
}
