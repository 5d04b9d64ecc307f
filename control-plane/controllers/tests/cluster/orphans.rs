//! Tests owners that are recreated after `kubectl delete --cascade=orphan`: they adopt the orphans, and restart no pod.

use std::collections::BTreeMap;

use api_client::Kind;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::fixture::Cluster;
use crate::{selector, template};

/// Returns the UID and the first owner's UID of every object of kind `K` in the namespace `default`, by object name.
async fn owned<K: Kind>(cluster: &Cluster) -> BTreeMap<String, (String, String)> {
    let all = cluster.list::<K>("default").await;
    let entry = |object: &K| {
        let metadata = object.metadata();
        let owner = metadata.owner_references.iter().flatten().next();
        let owner = owner.map_or(String::new(), |owner| owner.uid.clone());
        let uid = metadata.uid.clone().unwrap_or_default();
        (metadata.name.clone().unwrap_or_default(), (uid, owner))
    };
    all.iter().map(entry).collect()
}

fn uids(all: &BTreeMap<String, (String, String)>) -> Vec<(&String, &String)> {
    all.iter().map(|(name, (uid, _))| (name, uid)).collect()
}

/// Checks that dependents survive and are adopted when `owner` is deleted with the `Orphan` policy and then created again. `D` is the kind
/// that it owns directly, other than pods.
async fn survive<O: Kind, D: Kind>(owner: Value, settled: fn(&O) -> bool, owns_pods: bool) {
    let cluster = Cluster::start().await;
    let former = cluster.create_in::<O>("default", owner.clone()).await;
    let name = former.metadata().name.clone().expect("a name");
    cluster.eventually::<O>("default", &name, settled).await;
    let (pods, dependents) = (owned::<Pod>(&cluster).await, owned::<D>(&cluster).await);
    assert!(!pods.is_empty() && dependents.len() == 1, "{dependents:?}");
    cluster.delete::<O>("default", &name, Some("Orphan")).await;
    cluster.eventually_gone::<O>("default", &name).await;
    let new = cluster.create_in::<O>("default", owner).await;
    cluster.eventually::<O>("default", &name, settled).await;
    let uid = new.metadata().uid.clone().expect("a uid");
    cluster
        .eventually_list::<D>("default", |all| {
            let owners = |d: &D| d.metadata().owner_references.clone().unwrap_or_default();
            all.iter().all(|d| owners(d).iter().any(|o| o.uid == uid))
        })
        .await;
    let after = owned::<Pod>(&cluster).await;
    assert_eq!(uids(&after), uids(&pods), "no pod was replaced");
    assert!(!owns_pods || after.values().all(|(_, owner)| *owner == uid));
    let after = owned::<D>(&cluster).await;
    assert_eq!(uids(&after), uids(&dependents), "none was made beside it");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_stateful_set_adopts_its_pods_and_revisions() {
    let spec =
        json!({"replicas": 2, "serviceName": "db", "selector": selector("db"), "template": template("db", "one")});
    let settled = |set: &StatefulSet| {
        let status = set.status.clone().unwrap_or_default();
        status.ready_replicas == Some(2) && status.updated_replicas == Some(2)
    };
    let set = json!({"metadata": {"name": "db"}, "spec": spec});
    survive::<StatefulSet, ControllerRevision>(set, settled, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_daemon_set_adopts_its_pods_and_revisions() {
    let spec = json!({"selector": selector("logs"), "template": template("logs", "one")});
    let settled = |set: &DaemonSet| {
        let status = set.status.clone().unwrap_or_default();
        status.number_ready == 1 && status.updated_number_scheduled == Some(1)
    };
    let set = json!({"metadata": {"name": "logs"}, "spec": spec});
    survive::<DaemonSet, ControllerRevision>(set, settled, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_deployment_adopts_its_replica_set() {
    let spec = json!({"replicas": 2, "selector": selector("web"), "template": template("web", "one")});
    let settled = |deployment: &Deployment| {
        let status = deployment.status.clone().unwrap_or_default();
        status.available_replicas == Some(2) && status.updated_replicas == Some(2)
    };
    let deployment = json!({"metadata": {"name": "web"}, "spec": spec});
    survive::<Deployment, ReplicaSet>(deployment, settled, false).await;
}

#[tokio::test]
async fn orphan_that_still_names_its_owner_is_adopted_only_once() {
    let cluster = Cluster::start().await;
    let spec = json!({"replicas": 0, "selector": selector("web"), "template": template("web", "one")});
    cluster.create_in::<Deployment>("default", json!({"metadata": {"name": "web"}, "spec": spec})).await;
    cluster.eventually_count::<ReplicaSet>("default", 1).await;
    let before = cluster.list::<ReplicaSet>("default").await.remove(0).metadata;
    let name = before.name.as_deref().expect("a name");
    let mut references = json!(before.owner_references);
    references[0]["controller"] = false.into();
    cluster.merge::<ReplicaSet>("default", name, json!({"metadata": {"ownerReferences": references}})).await;
    let is_adopted = |set: &ReplicaSet| set.metadata.owner_references == before.owner_references;
    cluster.eventually("default", name, is_adopted).await;
    // This change reaches the set only after the reconciliation that adopted it has ended.
    cluster.merge::<Deployment>("default", "web", json!({"spec": {"minReadySeconds": 1}})).await;
    let after = cluster.eventually("default", name, |set: &ReplicaSet| json!(set.spec)["minReadySeconds"] == 1).await;
    assert_eq!(after.metadata.annotations, before.annotations);
    cluster.stop().await;
}
