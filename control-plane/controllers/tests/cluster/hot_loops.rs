//! Tests of controllers that cannot reach their goal.

use std::sync::Arc;
use std::time::Duration;

use api_client::fake::{Calls, Objects};
use api_client::storage::SELECTED_NODE;
use api_client::{Backend, Call, Client, RawEvent, User, Verb, WatchStream};
use api_machinery::Status;
use bytes::Bytes;
use dyn_async::dyn_async;
use features::Features;
use futures::{StreamExt, stream};
use health::Health;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ServiceAccount};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::agent::NODE;
use crate::fixture::{Cluster, names, skip, until};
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

/// An API whose writes have no effect, and whose quotas and ClusterRoles change 40 times a second.
#[derive(Default)]
struct Undoing(Calls);

#[dyn_async]
impl Backend for Undoing {
    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        self.0.call(call).await
    }

    fn watch(&self, _: &str, plural: &str) -> Result<WatchStream, Status> {
        if !["resourcequotas", "clusterroles"].contains(&plural) {
            return Ok(stream::pending().boxed());
        }
        let change = |()| async {
            sleep(Duration::from_millis(25)).await;
            RawEvent::Deleted { json: Bytes::from_static(br#"{"metadata": {"namespace": "shop"}}"#) }
        };
        Ok(stream::repeat(()).then(change).boxed())
    }
}

#[tokio::test(start_paused = true)]
async fn quota_and_role_whose_writes_are_undone_are_paced_and_reported_but_a_busy_quota_is_only_paced() {
    let objects = Arc::new(Objects::default());
    let pods = json!({"pods": "1"});
    for (name, status) in [("undone", json!({})), ("busy", json!({"hard": pods, "used": pods}))] {
        let quota = json!({"metadata": {"namespace": "shop", "name": name}, "spec": {"hard": pods}, "status": status});
        objects.put("", "resourcequotas", quota);
    }
    let role = json!({"metadata": {"name": "sum"}, "aggregationRule": {"clusterRoleSelectors": [{}]},
        "rules": [{"verbs": ["get"]}]});
    objects.put("rbac.authorization.k8s.io", "clusterroles", role);
    let api = Arc::new(Undoing::default());
    let client = Client::new(api.clone(), User::api_server());
    let health = Health::default();
    tokio::spawn(admission::run_quota_controller(client.clone(), objects.clone(), Features::NEWEST, health.clone()));
    tokio::spawn(auth::rbac::aggregate_cluster_roles(client, objects, health.clone()));
    sleep(Duration::from_secs(135)).await;
    let calls = api.0.take();
    for name in ["/undone/", "/busy/", "/sum?"] {
        let writes = calls.iter().filter(|(path, _)| path.contains(name)).count();
        assert!((3650..=3701).contains(&writes), "{name}: {writes}");
    }
    let cause = |key| format!("keeps repeating a write for {key}, and is rate-limited; see what undoes it");
    let causes = Vec::from_iter(health.problems().into_iter().map(|problem| problem.cause));
    assert_eq!(causes, ["shop/undone", "sum"].map(cause));
}

#[tokio::test]
async fn scheduler_whose_bindings_all_fail_reports_that_until_one_succeeds() {
    let cluster = Cluster::start().await;
    let fault = cluster.fail(Verb::Post, "/binding");
    cluster.eventually::<ServiceAccount>("default", "default", |_| true).await;
    let mut pod = template("db", "one");
    pod["metadata"]["name"] = "db".into();
    cluster.create_in::<Pod>("default", pod).await;
    until_bindings_are_reported(&cluster, true).await;
    drop(fault);
    until_bindings_are_reported(&cluster, false).await;
    cluster.stop().await;
}

async fn until_bindings_are_reported(cluster: &Cluster, expected: bool) {
    let attempt = async || {
        skip(Duration::from_secs(2)).await;
        let problems = cluster.scheduler_health.problems();
        let is_reported = problems.iter().any(|problem| problem.cause.contains("default/db"));
        anyhow::ensure!(is_reported == expected, "{problems:?}");
        Ok(())
    };
    until("the scheduler's health check", attempt).await;
}
