//! Tests of workload rollouts and PodDisruptionBudgets whose outcome depends on timers, on the order of writes, or on other objects.

use std::time::Duration;

use api_client::Verb;
use features::{Features, Gate};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use crate::fixture::{Cluster, names, skip};
use crate::{selector, template};

fn workload(spec: Value) -> Value {
    let mut workload =
        json!({"metadata": {"name": "w"}, "spec": {"selector": selector("w"), "template": template("w", "one")}});
    json_patch::merge(&mut workload["spec"], &spec);
    workload
}

/// Waits until there are exactly `count` pods and all of them run `image`.
async fn running(cluster: &Cluster, count: usize, image: &str) {
    let runs = |pod: &Pod| {
        let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
        let found = pod.spec.as_ref().and_then(|s| s.containers[0].image.as_deref());
        (phase, found) == (Some("Running"), Some(image))
    };
    let all_run = |pods: &[Pod]| pods.len() == count && pods.iter().all(runs);
    cluster.eventually_list("default", all_run).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn daemon_set_surge_update_continues_once_the_new_pod_is_ready_for_min_ready_seconds() {
    let cluster = Cluster::start().await;
    let strategy = json!({"updateStrategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}});
    cluster.create_in::<DaemonSet>("default", workload(strategy)).await;
    running(&cluster, 1, "one").await;
    let old = names(&cluster.list::<Pod>("default").await).remove(0);
    let ready = json!([{"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}]);
    let status = json!({"status": {"conditions": ready}});
    cluster.merge_into::<Pod>("default", &old, "status", status).await;
    // The agent reports this time for every new pod, which is therefore available in two seconds.
    let ready_since: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
    let seconds = Timestamp::now().duration_since(ready_since).as_secs() + 2;
    let second = json!({"spec": {"minReadySeconds": seconds, "template": template("w", "two")}});
    cluster.merge::<DaemonSet>("default", "w", second).await;
    running(&cluster, 1, "two").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_set_restores_its_deleted_revision() {
    let cluster = Cluster::start().await;
    cluster.create_in::<DaemonSet>("default", workload(json!({}))).await;
    let is_ready = |set: &DaemonSet| set.status.as_ref().is_some_and(|s| s.number_ready == 1);
    cluster.eventually("default", "w", is_ready).await;
    let name = names(&cluster.list::<ControllerRevision>("default").await).remove(0);
    cluster.delete::<ControllerRevision>("default", &name, None).await;
    cluster.eventually_count::<ControllerRevision>("default", 1).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stateful_set_rolling_update_without_a_partition_replaces_pods_that_have_no_grace_period() {
    let cluster = Cluster::start().await;
    let spec = json!({"replicas": 2, "updateStrategy": {"type": "RollingUpdate"},
        "template": {"spec": {"terminationGracePeriodSeconds": 0}}});
    cluster.create_in::<StatefulSet>("default", workload(spec)).await;
    running(&cluster, 2, "one").await;
    let second = json!({"spec": {"template": template("w", "two")}});
    cluster.merge::<StatefulSet>("default", "w", second).await;
    running(&cluster, 2, "two").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deprecated_rollback_to_annotation_rolls_a_deployment_back() {
    let cluster = Cluster::start().await;
    cluster.create_in::<Deployment>("default", workload(json!({}))).await;
    running(&cluster, 1, "one").await;
    let second = json!({"spec": {"template": template("w", "two")}});
    cluster.merge::<Deployment>("default", "w", second).await;
    running(&cluster, 1, "two").await;
    let request = json!({"metadata": {"annotations": {"deprecated.deployment.rollback.to": "1"}}});
    cluster.merge::<Deployment>("default", "w", request).await;
    running(&cluster, 1, "one").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disruption_budget_status_reports_a_pod_owner_that_has_no_scale_subresource() {
    let cluster = Cluster::start().await;
    let spec = json!({"selector": null, "template": {"spec": {"restartPolicy": "Never"}}});
    cluster.create_in::<Job>("default", workload(spec)).await;
    let budget = json!({"metadata": {"name": "w"}, "spec": {"selector": selector("w"), "maxUnavailable": 1}});
    cluster.create_in::<PodDisruptionBudget>("default", budget).await;
    let says_why = |budget: &PodDisruptionBudget| {
        let mut conditions = budget.status.iter().flat_map(|s| &s.conditions).flatten();
        conditions.any(|c| c.message == "jobs.batch does not implement the scale subresource")
    };
    cluster.eventually("default", "w", says_why).await;
    cluster.stop().await;
}

#[tokio::test]
async fn equal_revisions_of_a_daemon_set_are_merged_without_replacing_its_pod() {
    let cluster = Cluster::start().await;
    cluster.create_in::<DaemonSet>("default", workload(json!({}))).await;
    running(&cluster, 1, "one").await;
    let pod = names(&cluster.list::<Pod>("default").await).remove(0);
    let first = cluster.list::<ControllerRevision>("default").await.remove(0);
    let labels = json!({"app": "w", "controller-revision-hash": "twin"});
    let metadata = json!({"name": "w-twin", "labels": labels, "ownerReferences": first.metadata.owner_references});
    let twin = json!({"metadata": metadata, "data": first.data, "revision": 2});
    cluster.create_in::<ControllerRevision>("default", twin).await;
    cluster.eventually_list::<ControllerRevision>("default", |all| names(all) == ["w-twin"]).await;
    let is_relabelled = |pod: &Pod| json!(pod.metadata.labels)["controller-revision-hash"] == "twin";
    cluster.eventually("default", &pod, is_relabelled).await;
    cluster.stop().await;
}

#[tokio::test]
async fn parallel_stateful_set_creates_its_other_pods_while_one_claim_is_being_deleted() {
    let cluster = Cluster::start().await;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let held = json!({"metadata": {"name": "data-w-1", "finalizers": ["example.com/hold"]}, "spec": claim});
    cluster.create_in::<PersistentVolumeClaim>("default", held).await;
    cluster.delete::<PersistentVolumeClaim>("default", "data-w-1", None).await;
    // Once its protection is removed, the controllers have seen the deletion.
    let is_seen = |held: &PersistentVolumeClaim| json!(held.metadata.finalizers) == json!(["example.com/hold"]);
    cluster.eventually("default", "data-w-1", is_seen).await;
    let spec = json!({"replicas": 3, "podManagementPolicy": "Parallel",
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}]});
    cluster.create_in::<StatefulSet>("default", workload(spec)).await;
    cluster.eventually_list::<Pod>("default", |all| names(all) == ["w-0", "w-2"]).await;
    cluster.stop().await;
}

#[tokio::test]
async fn stateful_set_without_pods_releases_its_claims_when_its_policy_becomes_retain() {
    let cluster = Cluster::start().await;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let spec = json!({"replicas": 0, "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}]});
    let set = cluster.create_in::<StatefulSet>("default", workload(spec)).await;
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "w", "uid": set.metadata.uid, "controller": true});
    let left = json!({"metadata": {"name": "data-w-0", "ownerReferences": [owner]}, "spec": claim});
    cluster.create_in::<PersistentVolumeClaim>("default", left).await;
    // Once its protection is restored, the controllers have seen the claim.
    cluster.merge::<PersistentVolumeClaim>("default", "data-w-0", json!({"metadata": {"finalizers": null}})).await;
    let is_seen = |left: &PersistentVolumeClaim| left.metadata.finalizers.is_some();
    cluster.eventually("default", "data-w-0", is_seen).await;
    let retain = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}}});
    cluster.merge::<StatefulSet>("default", "w", retain).await;
    let is_free = |left: &PersistentVolumeClaim| left.metadata.owner_references.as_ref().is_none_or(Vec::is_empty);
    cluster.eventually("default", "data-w-0", is_free).await;
    cluster.stop().await;
}

#[tokio::test]
async fn claim_stays_if_its_scale_down_is_undone_while_the_pod_terminates() {
    let cluster = Cluster::without_nodes().await;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let spec = json!({"replicas": 1, "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}]});
    cluster.create_in::<StatefulSet>("default", workload(spec)).await;
    cluster.eventually_count::<Pod>("default", 1).await;
    cluster.merge::<Pod>("default", "w-0", json!({"metadata": {"finalizers": ["example.com/hold"]}})).await;
    let is_owned = |claim: &PersistentVolumeClaim| claim.metadata.owner_references.iter().flatten().next().is_some();
    cluster.merge::<StatefulSet>("default", "w", json!({"spec": {"replicas": 0}})).await;
    cluster.eventually("default", "data-w-0", is_owned).await;
    cluster.eventually("default", "w-0", |pod: &Pod| pod.metadata.deletion_timestamp.is_some()).await;

    let back = json!({"spec": {"replicas": 1, "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Retain"}}});
    cluster.merge::<StatefulSet>("default", "w", back).await;
    cluster.eventually("default", "data-w-0", |claim| !is_owned(claim)).await;
    cluster.stop().await;
}

/// Waits until the controller has acted on the current spec of each StatefulSet.
async fn settle_stateful_sets(cluster: &Cluster) {
    let is_seen =
        |set: &StatefulSet| set.status.as_ref().and_then(|s| s.observed_generation) == set.metadata.generation;
    cluster.eventually_list::<StatefulSet>("default", |all| all.iter().all(is_seen)).await;
    skip(Duration::from_secs(5)).await;
}

#[tokio::test]
async fn claims_outlast_a_retaining_stateful_set_after_its_changes_in_any_order() {
    let cluster = Cluster::without_nodes().await;
    cluster.api().eventually("serviceaccounts/default", |_| true).await;
    let changes = [
        json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}}),
        json!({"replicas": 1}),
        json!({"ordinals": {"start": 5}}),
    ];
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let mut sets = Vec::new();
    for policy in ["Parallel", "OrderedReady"] {
        for order in [[0_usize, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let name = format!("w{}", sets.len());
            let spec = json!({"replicas": 2, "podManagementPolicy": policy, "selector": selector(&name),
                "template": template(&name, "one"), "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
                "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}]});
            cluster.create_in::<StatefulSet>("default", json!({"metadata": {"name": name}, "spec": spec})).await;
            sets.push((name, order));
        }
    }
    settle_stateful_sets(&cluster).await;
    for step in [0_usize, 1, 2] {
        for (name, order) in &sets {
            cluster.merge::<StatefulSet>("default", name, json!({"spec": changes[order[step]]})).await;
        }
        settle_stateful_sets(&cluster).await;
    }
    let before = names(&cluster.list::<PersistentVolumeClaim>("default").await);
    assert!(before.len() >= 2 * sets.len(), "{before:?}");
    for (name, _) in &sets {
        cluster.delete::<StatefulSet>("default", name, None).await;
    }
    cluster.eventually_count::<Pod>("default", 0).await;
    skip(Duration::from_secs(5)).await;
    let mut after = cluster.list::<PersistentVolumeClaim>("default").await;
    after.retain(|claim| claim.metadata.deletion_timestamp.is_none());
    assert_eq!(names(&after), before, "{sets:?}");
    cluster.stop().await;
}

#[tokio::test]
async fn recreated_stateful_set_has_no_new_pod_while_an_old_one_exists() {
    let cluster = Cluster::start().await;
    let api = cluster.api();
    let spec = json!({"replicas": 2, "podManagementPolicy": "Parallel", "updateStrategy": {"type": "Recreate"}});
    api.create("statefulsets", workload(spec)).await.expect("created");
    running(&cluster, 2, "one").await;
    api.merge("pods/w-1", json!({"metadata": {"finalizers": ["example.com/slow"]}})).await.expect("held");
    api.merge("statefulsets/w", json!({"spec": {"template": template("w", "two")}})).await.expect("changed");
    api.eventually_gone("pods/w-0").await;
    skip(Duration::from_secs(30)).await;
    assert_eq!(names(&cluster.list::<Pod>("default").await), ["w-1"]);
    api.merge("pods/w-1", json!({"metadata": {"finalizers": null}})).await.expect("released");
    running(&cluster, 2, "two").await;
    api.eventually("statefulsets/w", |set| set["status"]["conditions"][0]["reason"] == "RecreateCompleted").await;

    let cluster = cluster.restart_with(Features::NEWEST.with(Gate::StatefulSetRecreateStrategy, false)).await;
    let warns =
        |events: &Value| events["items"].as_array().into_iter().flatten().any(|e| e["reason"] == "UnknownStrategy");
    cluster.api().eventually("events", warns).await;
    cluster.stop().await;
}

#[tokio::test]
async fn deployment_that_cannot_scale_down_still_reports_its_status() {
    // A deadline runs only once the new ReplicaSet exists.
    for (strategy, expected) in
        [("RollingUpdate", "ProgressDeadlineExceeded"), ("Recreate", r#""observedGeneration":2"#)]
    {
        let cluster = Cluster::start().await;
        let api = cluster.api();
        let spec = json!({"progressDeadlineSeconds": 5, "strategy": {"type": strategy}});
        api.create("deployments", workload(spec)).await.expect("created");
        api.eventually("deployments/w", |now| now["status"]["availableReplicas"] == 1).await;
        let old = api.list("replicasets").await.expect("a list").remove(0);
        let path = format!("/replicasets/{}", old["metadata"]["name"].as_str().expect("a name"));
        let _fault = cluster.reject("Forbidden", 403, move |call| call.verb == Verb::Put && call.path.ends_with(&path));
        api.merge("deployments/w", json!({"spec": {"template": template("w", "two")}})).await.expect("changed");
        api.eventually("deployments/w", |now| now["status"].to_string().contains(expected)).await;
        cluster.stop().await;
    }
}

#[tokio::test]
async fn stateful_set_replaces_a_failed_pod_while_updates_of_its_claim_are_refused() {
    let cluster = Cluster::without_nodes().await;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let spec = json!({"replicas": 1, "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}]});
    cluster.create_in::<StatefulSet>("default", workload(spec)).await;
    let first = cluster.eventually("default", "w-0", |_: &Pod| true).await;
    let _fault = cluster.reject("Forbidden", 403, |call| call.verb == Verb::Put && call.path.ends_with("/data-w-0"));
    let delete = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}});
    cluster.merge::<StatefulSet>("default", "w", delete).await;
    let is_seen = |set: &StatefulSet| set.status.as_ref().is_some_and(|status| status.observed_generation == Some(2));
    cluster.eventually("default", "w", is_seen).await;
    cluster.merge_into::<Pod>("default", "w-0", "status", json!({"status": {"phase": "Failed"}})).await;
    cluster.eventually("default", "w-0", |pod: &Pod| pod.metadata.uid != first.metadata.uid).await;
    cluster.stop().await;
}
