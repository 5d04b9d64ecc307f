//! Tests the controllers that run inside the API server: a ResourceQuota's status is updated when objects of any kind are deleted, and
//! ClusterRoles are aggregated.

use api_client::Verb;
use features::Features;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::json;

use crate::fixture::Cluster;
use crate::never;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_usage_drops_on_deletion_even_if_the_kind_was_defined_after_the_quota() {
    const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
    let cluster = Cluster::start().await;
    let keeping = tokio::spawn(admission::run_quota_controller(
        cluster.client.clone(),
        cluster.reader(),
        Features::NEWEST,
        Default::default(),
    ));
    let hard = json!({"count/cronjobs.batch": "5", "count/widgets.example.com": "5"});
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": hard}});
    cluster.create_in::<ResourceQuota>("default", quota).await;
    let uses = async |expect: [&str; 2]| {
        let holds = |quota: &ResourceQuota| {
            let used = quota.status.iter().flat_map(|s| s.used.iter().flatten());
            used.map(|(_, quantity)| quantity.0.as_str()).eq(expect)
        };
        cluster.eventually("default", "q", holds).await;
    };
    uses(["0", "0"]).await;

    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let crd = json!({"metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced",
        "names": {"kind": "Widget", "plural": "widgets"}, "versions": [version]}});
    cluster.create::<CustomResourceDefinition>(crd).await;
    let is_established = |crd: &CustomResourceDefinition| {
        let mut conditions = crd.status.iter().flat_map(|s| s.conditions.iter().flatten());
        conditions.any(|c| c.type_ == "Established" && c.status == "True")
    };
    cluster.eventually("", "widgets.example.com", is_established).await;
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}});
    let call = |verb, path: String, body: String| cluster.client.raw(verb, path, "application/json", body.into());
    call(Verb::Post, WIDGETS.into(), widget.to_string()).await.expect("created");
    cluster.create_in::<CronJob>("default", never()).await;
    uses(["1", "1"]).await;

    cluster.delete::<CronJob>("default", "never", None).await;
    uses(["0", "1"]).await;
    call(Verb::Delete, format!("{WIDGETS}/w"), String::new()).await.expect("deleted");
    uses(["0", "0"]).await;
    keeping.abort();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn view_role_can_read_metrics_without_the_cluster_role_that_metrics_server_installs() {
    let cluster = Cluster::start().await;
    let keeping = auth::rbac::aggregate_cluster_roles(cluster.client.clone(), cluster.reader(), Default::default());
    let keeping = tokio::spawn(keeping);
    let reads_metrics = |role: &ClusterRole| {
        let mut groups = role.rules.iter().flatten().flat_map(|r| r.api_groups.iter().flatten());
        groups.any(|group| group == "metrics.k8s.io")
    };
    cluster.eventually("", "view", reads_metrics).await;
    let theirs = cluster.client.get::<ClusterRole>(None, "system:aggregated-metrics-reader");
    assert!(theirs.await.is_err_and(|status| status.is_not_found()));
    keeping.abort();
    cluster.stop().await;
}
