//! Tests that a controller's update of a status without the object's `spec` acts like an update with the whole object.

use api_client::{Client, User};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus};
use serde_json::{Value, json};

use super::policies::{constraints, enforce};
use crate::cluster::Cluster;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// Creates a Deployment and writes its status. Returns the stored object without what differs between two such objects.
async fn with_status(cluster: &Cluster, name: &str, sends_spec: bool) -> Value {
    let labels = json!({"a": "b"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"replicas": 5, "selector": {"matchLabels": labels}, "template": template});
    let metadata = json!({"name": name, "annotations": labels});
    cluster
        .post(DEPLOYMENTS, &json!({"metadata": metadata, "spec": spec}))
        .await;
    let client = Client::new(cluster.server.backend(), User::api_server());
    let mut read: Deployment = client.get(Some("default"), name).await.expect("read");
    let status = DeploymentStatus {
        replicas: Some(2),
        ..DeploymentStatus::default()
    };
    if sends_spec {
        read.status = Some(status.clone());
        client.replace(&read, "status").await.expect("written");
    } else {
        let written = client.replace_status(&read, &status).await;
        written.expect("written");
    }
    let stale = client.replace_status(&read, &status).await;
    assert!(stale.expect_err("it has changed").is_conflict());
    let mut stored = cluster.get(&format!("{DEPLOYMENTS}/{name}")).await;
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

#[tokio::test]
async fn a_status_without_spec_is_stored_and_admitted_like_the_whole_object() {
    let cluster = Cluster::start().await;
    let whole = with_status(&cluster, "whole", true).await;
    assert_eq!(whole["status"]["replicas"], 2);
    assert_eq!(with_status(&cluster, "part", false).await, whole);
    let spec = json!({
        "matchConstraints": constraints("apps", "deployments/status"),
        "validations": [{"expression": "object.spec.replicas == 5 && object.spec.template.spec.containers[0].image == 'i'"}],
    });
    enforce(&cluster, "validating", "spec", spec, json!({})).await;
    assert_eq!(with_status(&cluster, "admitted", false).await, whole);
}
