//! Tests of controllers that cannot reach their goal.

use std::time::Duration;

use api_client::Verb;
use api_client::storage::SELECTED_NODE;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ServiceAccount};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;
use tokio::time::Instant;

use crate::agent::NODE;
use crate::fixture::{Cluster, names};
use crate::{selector, template};

async fn create_deployment(cluster: &Cluster) {
    let spec = json!({"replicas": 0, "selector": selector("web"), "template": template("web", "one")});
    cluster.create_in::<Deployment>("default", json!({"metadata": {"name": "web"}, "spec": spec})).await;
}

#[tokio::test]
async fn deployment_whose_replica_sets_are_changed_by_admission_gets_one_and_reports_the_cause() {
    let cluster = Cluster::start().await;
    let rule =
        json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["replicasets"]});
    let patch = "[JSONPatch{op: 'add', path: '/spec/template/spec/hostname', value: 'x'}]";
    let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}]});
    for (plural, spec) in [("policies", policy), ("policybindings", json!({"policyName": "p"}))] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/mutatingadmission{plural}");
        let body = json!({"metadata": {"name": "p"}, "spec": spec}).to_string();
        cluster.client.raw(Verb::Post, path, "application/json", body.into()).await.expect("created");
    }
    create_deployment(&cluster).await;
    let reports = |deployment: &Deployment| json!(deployment.status).to_string().contains("changes its pod template");
    cluster.eventually("default", "web", reports).await;
    assert_eq!(cluster.list::<ReplicaSet>("default").await.len(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn deployment_whose_replica_set_was_edited_gets_another() {
    let cluster = Cluster::start().await;
    create_deployment(&cluster).await;
    cluster.eventually_count::<ReplicaSet>("default", 1).await;
    let name = names(&cluster.list::<ReplicaSet>("default").await).remove(0);
    cluster.merge::<ReplicaSet>("default", &name, json!({"spec": {"template": {"spec": {"hostname": "x"}}}})).await;
    cluster.eventually_count::<ReplicaSet>("default", 2).await;
    cluster.stop().await;
}

#[tokio::test]
async fn node_that_a_provisioner_has_rejected_is_selected_again_only_after_a_backoff() {
    let cluster = Cluster::start().await;
    let class = json!({"metadata": {"name": "late"}, "provisioner": "disk.example.com", "volumeBindingMode": "WaitForFirstConsumer"});
    cluster.create::<StorageClass>(class).await;
    let spec = json!({"storageClassName": "late", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    cluster.create_in::<PersistentVolumeClaim>("default", json!({"metadata": {"name": "data"}, "spec": spec})).await;
    cluster.eventually::<ServiceAccount>("default", "default", |_| true).await;
    let mut pod = template("db", "one");
    pod["metadata"]["name"] = "db".into();
    pod["spec"]["nodeName"] = NODE.into();
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    let start = Instant::now();
    cluster.create_in::<Pod>("default", pod).await;
    let has_node = |claim: &PersistentVolumeClaim| json!(claim.metadata.annotations)[SELECTED_NODE] == NODE;
    cluster.eventually("default", "data", has_node).await;
    let rejection = json!({"metadata": {"annotations": {SELECTED_NODE: null}}});
    cluster.merge::<PersistentVolumeClaim>("default", "data", rejection).await;
    cluster.eventually("default", "data", has_node).await;
    assert!(start.elapsed() >= Duration::from_secs(1));
    cluster.stop().await;
}
