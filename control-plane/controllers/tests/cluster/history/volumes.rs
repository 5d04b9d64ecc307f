//! Tests that an undo restores claims, and never deletes a volume's data.

use anyhow::Result;
use api_machinery::ObjectExt;
use history::api::{CHANGES, Query};
use serde_json::{Value, json};

use super::{MASTERS, conflicts, create_namespace, from_now, from_now_by, named, object, owned_by, says, undo, url};
use crate::fixture::{ADMIN, Cluster, fails};
use crate::{selector, template};

const CLAIMS: &str = "persistentvolumeclaims";
const CLAIM: &str = "persistentvolumeclaims/data";
const IN_USE: &[&str] = &["example.com/in-use"];

pub fn claim(finalizers: &[&str]) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": {"storage": "1Gi"}}});
    json!({"metadata": {"name": "data", "finalizers": finalizers}, "spec": spec})
}

fn finalizers(names: &[&str]) -> Value {
    json!({"metadata": {"finalizers": names}})
}

/// Returns a StatefulSet of three pods, whose claims are deleted by a scale-down.
pub fn stateful_set(name: &str, when_deleted: &str) -> Value {
    let spec = json!({
        "replicas": 3, "podManagementPolicy": "Parallel", "selector": selector(name), "template": template(name, "db"),
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": when_deleted, "whenScaled": "Delete"},
        "volumeClaimTemplates": [claim(&[])],
    });
    json!({"metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn undo_of_a_scale_down_restores_its_persistent_volume_claims() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    api.create("statefulsets", stateful_set("db", "Retain")).await?;
    api.eventually("pods", |pods| pods.list(&["items"]).len() == 3).await;
    let uids =
        |claims: Vec<Value>| Vec::from_iter(claims.iter().map(|one| (one.uid().to_owned(), one.is_being_deleted())));
    let before = uids(api.list(CLAIMS).await?);
    assert_eq!(before.len(), 3);
    // One pod is slow to stop, so its claim still exists at the undo.
    api.merge("pods/db-1", finalizers(IN_USE)).await?;
    api.merge("statefulsets/db/scale", json!({"spec": {"replicas": 1}})).await?;
    api.eventually_gone("persistentvolumeclaims/data-db-2").await;
    let plan = undo(api, &object("statefulset/db")).await?;
    says(&plan, "no longer deleted with its pod")?;
    api.merge("pods/db-1", finalizers(&[])).await?;
    for pod in ["pods/db-1", "pods/db-2"] {
        api.eventually(pod, |pod| !pod.is_being_deleted()).await;
    }
    assert_eq!(uids(api.list(CLAIMS).await?), before, "{plan:?}");
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn undo_restores_a_pvc_even_if_the_history_has_no_record_of_the_request_that_deleted_it() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let before = api.create(CLAIMS, claim(IN_USE)).await?;
    api.delete(CLAIM).await?;
    api.delete(&url(api, &object("pvc/data"), CHANGES)).await?;
    api.merge(CLAIM, finalizers(&[])).await?;
    undo(api, &object("pvc/data")).await?;
    let after = api.get(CLAIM).await?;
    assert!(after.uid() == before.uid() && !after.is_being_deleted(), "{after}");
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn undo_since_a_time_reverts_edits_to_a_recreated_object_but_never_deletes_volume_data() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    api.create(CLAIMS, claim(&[])).await?;

    let period = from_now();
    let only = |types| Query { objects: object(types).objects, ..period.clone() };
    let adopter = api.create("configmaps", named("adopter")).await?;
    let adoption = json!({"metadata": {"ownerReferences": owned_by(&adopter)}});
    api.as_user("operator", MASTERS).merge(CLAIM, adoption).await?;
    fails(undo(api, &only("configmaps")).await, "it owns claims")?;

    let spec = json!({"accessModes": ["ReadWriteMany"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/data"}});
    api.create("persistentvolumes", json!({"metadata": {"name": "data"}, "spec": spec})).await?;
    fails(undo(api, &only("pv")).await, "may hold data")?;

    api.create("configmaps", json!({"metadata": {"name": "settings"}, "data": {"own": "0"}})).await?;
    let period = from_now_by(ADMIN);
    let helm = api.as_user("system:serviceaccount:kube-system:helm-shop", MASTERS);
    helm.create("configmaps", named("of-a-chart")).await?;
    api.merge("configmaps/settings", json!({"data": {"own": "bad"}})).await?;
    api.remove("configmaps/settings").await?;
    undo(api, &object("configmap/settings")).await?;
    undo(api, &period).await?;
    assert_eq!(api.get("configmaps/settings").await?["data"]["own"], "0");
    api.get("configmaps/of-a-chart").await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn partial_undo_skips_a_terminating_claim_that_a_pod_uses_and_restores_the_rest() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    api.create(CLAIMS, claim(IN_USE)).await?;
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
    let spec = json!({"containers": [{"name": "db", "image": "db"}], "volumes": [volume]});
    api.create("pods", json!({"metadata": {"name": "db"}, "spec": spec})).await?;
    api.create("configmaps", named("settings")).await?;
    let period = Query { partial: true, ..from_now_by("intern") };
    for target in [CLAIM, "configmaps/settings"] {
        api.as_user("intern", MASTERS).delete(target).await?;
    }

    assert_eq!(conflicts(&undo(api, &period).await?), 1);
    api.get("configmaps/settings").await?;
    assert!(api.get(CLAIM).await?.is_being_deleted());
    cluster.stop().await;
    Ok(())
}

/// The operator saves a volume with the policy `Retain` after its claim was deleted by mistake. Somebody has also tried a Deployment and a
/// namespace meanwhile.
#[tokio::test]
async fn undo_of_a_period_keeps_a_rescued_volume_and_revives_nothing_that_came_and_went() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let volume = json!({
        "metadata": {"name": "disk", "annotations": {"pv.kubernetes.io/provisioned-by": "disk.example.com"}},
        "spec": {"storageClassName": "disk", "persistentVolumeReclaimPolicy": "Delete", "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"], "csi": {"driver": "disk.example.com", "volumeHandle": "1"}}});
    api.create("persistentvolumes", volume).await?;
    let mut claim = claim(IN_USE);
    claim["spec"]["storageClassName"] = "disk".into();
    claim["spec"]["volumeName"] = "disk".into();
    api.create(CLAIMS, claim).await?;
    let volume_is = async |phase: &str, policy: &str| {
        let holds = |volume: &Value| {
            volume["status"]["phase"] == phase && volume["spec"]["persistentVolumeReclaimPolicy"] == policy
        };
        api.eventually("persistentvolumes/disk", holds).await;
    };
    volume_is("Bound", "Delete").await;

    let period = from_now();
    create_namespace(api, "trial").await?;
    let spec = json!({"selector": selector("trial"), "template": template("trial", "none")});
    api.create("deployments", json!({"metadata": {"name": "trial"}, "spec": spec})).await?;
    api.eventually("replicasets", |sets| !sets.list(&["items"]).is_empty()).await;
    api.remove("deployments/trial").await?;
    api.remove("namespaces/trial").await?;
    api.delete(CLAIM).await?;
    api.merge("persistentvolumes/disk", json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}})).await?;
    api.merge(CLAIM, finalizers(&[])).await?;
    volume_is("Released", "Retain").await;
    api.eventually("replicasets", |sets| sets.list(&["items"]).is_empty()).await;

    let plan = undo(&api.in_namespace(""), &period).await?;
    says(&plan, "its data could be deleted")?;
    volume_is("Bound", "Retain").await;
    assert!(api.list("replicasets").await?.is_empty(), "{plan:?}");
    cluster.stop().await;
    Ok(())
}
