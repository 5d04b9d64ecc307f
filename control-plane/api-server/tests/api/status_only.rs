//! Tests that a controller's update of a status without the object's `spec` acts like an update with the whole object.

use api_client::{Client, Kind, User};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ReplicationController};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde::Serialize;
use serde_json::{Value, json};

use super::policies::{constraints, enforce};
use crate::cluster::Cluster;

/// Creates an object and writes its status. Returns the stored object without the metadata that is unique to each object, such as its name,
/// UID and timestamps, so that two results can be compared.
async fn with_status<K: Kind>(cluster: &Cluster, name: &str, spec: &Value, status: &Value) -> Value {
    let root = if K::GROUP.is_empty() { "api" } else { "apis" };
    let path = format!("/{root}/{}/namespaces/default/{}", K::API_VERSION, K::URL_PATH_SEGMENT);
    let metadata = json!({"name": name, "annotations": {"a": "b"}});
    let mut created = cluster.post(&path, &json!({"metadata": metadata, "spec": spec})).await;
    created["status"] = status.clone();
    let changed = K::from_json(created.to_string().as_bytes()).expect("an object of the kind");
    let status = serde_json::to_value(&changed).expect("JSON")["status"].take();
    let client = Client::new(cluster.server.backend(), User::api_server());
    if name == "whole" {
        client.replace(&changed, "status").await.expect("written");
    } else {
        client.send_status(&changed, &status).await.expect("written");
    }
    let stale = client.send_status(&changed, &status).await;
    assert!(stale.expect_err("it has changed").is_conflict());
    let mut stored = cluster.get(&format!("{path}/{name}")).await;
    for field in ["name", "uid", "resourceVersion", "creationTimestamp"] {
        stored["metadata"][field].take();
    }
    let managers = stored["metadata"]["managedFields"].as_array_mut();
    let managers = managers.expect("managers");
    managers.iter_mut().for_each(|entry| entry["time"] = Value::Null);
    managers.sort_by_key(Value::to_string);
    stored
}

/// Sets the status field `field` to `value` on three objects through `/status`, and asserts that the three results are equal. The request for
/// the first object includes the spec, and the requests for the other two leave it out. For the third, an admission policy that reads the
/// spec is in effect.
async fn compare<K: Kind>(cluster: &Cluster, spec: Value, field: &str, value: impl Serialize) {
    let status = json!({field: value});
    let whole = with_status::<K>(cluster, "whole", &spec, &status).await;
    assert_eq!(whole["status"][field], status[field]);
    assert_eq!(with_status::<K>(cluster, "part", &spec, &status).await, whole);
    let plural = K::URL_PATH_SEGMENT;
    let policy = json!({
        "matchConstraints": constraints(K::GROUP, &format!("{plural}/status")),
        "validations": [{"expression": "has(object.spec) && object.spec == oldObject.spec"}],
    });
    enforce(cluster, "validating", plural, policy, json!({})).await;
    assert_eq!(with_status::<K>(cluster, "admitted", &spec, &status).await, whole);
}

#[tokio::test]
async fn status_update_without_spec_is_stored_and_admitted_like_one_with_the_whole_object() {
    let cluster = Cluster::start().await;
    let labels = json!({"a": "b"});
    let selector = json!({"matchLabels": labels});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"replicas": 5, "selector": selector, "template": template});
    compare::<Deployment>(&cluster, spec.clone(), "replicas", 2).await;
    compare::<StatefulSet>(&cluster, spec.clone(), "replicas", 2).await;
    compare::<ReplicaSet>(&cluster, spec, "replicas", 2).await;
    let spec = json!({"replicas": 5, "template": template});
    compare::<ReplicationController>(&cluster, spec, "replicas", 2).await;
    let spec = json!({"selector": selector, "template": template});
    compare::<DaemonSet>(&cluster, spec, "numberReady", 2).await;
    let spec = json!({"selector": selector, "minAvailable": 1});
    compare::<PodDisruptionBudget>(&cluster, spec, "expectedPods", 2).await;
    let mut spec = json!({"manualSelector": true, "selector": selector, "template": template});
    spec["template"]["spec"]["restartPolicy"] = json!("Never");
    let job = json!({"spec": {"template": spec["template"]}});
    compare::<Job>(&cluster, spec, "active", 2).await;
    let spec = json!({"schedule": "@daily", "jobTemplate": job});
    compare::<CronJob>(&cluster, spec, "lastScheduleTime", "2030-01-01T00:00:00Z").await;
    let mut spec = template["spec"].clone();
    // The token's volume would get a random name.
    spec["automountServiceAccountToken"] = json!(false);
    compare::<Pod>(&cluster, spec, "message", "changed").await;
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "whole"});
    let spec = json!({"scaleTargetRef": target, "maxReplicas": 3});
    compare::<HorizontalPodAutoscaler>(&cluster, spec, "desiredReplicas", 2).await;
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    compare::<PersistentVolumeClaim>(&cluster, spec, "phase", "Lost").await;
}

/// Creates an object and updates its status in a request whose metadata holds only the name and namespace. Asserts that the metadata field
/// `field` keeps its value.
async fn keeps<K: Kind>(cluster: &Cluster, spec: &Value, field: &str) {
    let client = Client::new(cluster.server.backend(), User::api_server());
    let object = |spec: &Value| {
        let object = json!({"metadata": {"name": "a", "namespace": "default"}, "spec": spec});
        K::from_json(object.to_string().as_bytes()).expect("an object of the kind")
    };
    let created = client.create(Some("default"), &object(spec)).await;
    let updated = client.update_subresource(&object(&Value::Null), "status").await;
    let [before, after] = [created, updated].map(|written| json!(written.expect("written"))["metadata"][field].take());
    assert!(before.is_object(), "{}", K::KIND);
    assert_eq!(before, after, "{}", K::KIND);
}

#[tokio::test]
async fn status_update_keeps_the_metadata_that_is_derived_from_the_spec() {
    let cluster = Cluster::start().await;
    let labels = json!({"a": "b"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    keeps::<DaemonSet>(&cluster, &spec, "annotations").await;
    let mut spec = json!({"template": template});
    keeps::<ReplicationController>(&cluster, &spec, "labels").await;
    spec["template"]["spec"]["restartPolicy"] = json!("Never");
    keeps::<Job>(&cluster, &spec, "labels").await;
}
