//! Tests that a controller's update of a status without the object's `spec` acts like an update with the whole object.

use api_client::{Client, Kind, User};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::ReplicationController;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::{Value, json};

use super::policies::{constraints, enforce};
use crate::cluster::Cluster;

/// Creates an object and writes its status. Returns the stored object without the metadata that is unique to each object, such as its name,
/// UID and timestamps, so that two results can be compared.
async fn with_status<K: Kind>(
    cluster: &Cluster,
    name: &str,
    spec: &Value,
    status: &Value,
) -> Value {
    let root = if K::GROUP.is_empty() { "api" } else { "apis" };
    let path = format!(
        "/{root}/{}/namespaces/default/{}",
        K::API_VERSION,
        K::URL_PATH_SEGMENT
    );
    let metadata = json!({"name": name, "annotations": {"a": "b"}});
    let mut created = cluster
        .post(&path, &json!({"metadata": metadata, "spec": spec}))
        .await;
    created["status"] = status.clone();
    let changed: K = serde_json::from_value(created).expect("an object of the kind");
    let status = serde_json::to_value(&changed).expect("JSON")["status"].take();
    let client = Client::new(cluster.server.backend(), User::api_server());
    if name == "whole" {
        client.replace(&changed, "status").await.expect("written");
    } else {
        client
            .replace_status(&changed, &status)
            .await
            .expect("written");
    }
    let stale = client.replace_status(&changed, &status).await;
    assert!(stale.expect_err("it has changed").is_conflict());
    let mut stored = cluster.get(&format!("{path}/{name}")).await;
    for field in ["name", "uid", "resourceVersion", "creationTimestamp"] {
        stored["metadata"][field].take();
    }
    let managers = stored["metadata"]["managedFields"].as_array_mut();
    let managers = managers.expect("managers");
    managers
        .iter_mut()
        .for_each(|entry| entry["time"] = Value::Null);
    managers.sort_by_key(Value::to_string);
    stored
}

/// Sets the status field named `count` on three objects through `/status`, and asserts that the three results are equal. The request for
/// the first object includes the spec, and the requests for the other two leave it out. For the third, an admission policy that reads the
/// spec is in effect.
async fn compare<K: Kind>(cluster: &Cluster, spec: Value, count: &str) {
    let status = json!({count: 2});
    let whole = with_status::<K>(cluster, "whole", &spec, &status).await;
    assert_eq!(whole["status"][count], 2);
    assert_eq!(
        with_status::<K>(cluster, "part", &spec, &status).await,
        whole
    );
    let plural = K::URL_PATH_SEGMENT;
    let policy = json!({
        "matchConstraints": constraints(K::GROUP, &format!("{plural}/status")),
        "validations": [{"expression": "has(object.spec.selector) && object.spec == oldObject.spec"}],
    });
    enforce(cluster, "validating", plural, policy, json!({})).await;
    assert_eq!(
        with_status::<K>(cluster, "admitted", &spec, &status).await,
        whole
    );
}

#[tokio::test]
async fn status_update_without_spec_is_stored_and_admitted_like_one_with_the_whole_object() {
    let cluster = Cluster::start().await;
    let labels = json!({"a": "b"});
    let selector = json!({"matchLabels": labels});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"replicas": 5, "selector": selector, "template": template});
    compare::<Deployment>(&cluster, spec.clone(), "replicas").await;
    compare::<ReplicaSet>(&cluster, spec, "replicas").await;
    let spec = json!({"replicas": 5, "template": template});
    compare::<ReplicationController>(&cluster, spec, "replicas").await;
    let spec = json!({"selector": selector, "template": template});
    compare::<DaemonSet>(&cluster, spec, "numberReady").await;
    let spec = json!({"selector": selector, "minAvailable": 1});
    compare::<PodDisruptionBudget>(&cluster, spec, "expectedPods").await;
}
