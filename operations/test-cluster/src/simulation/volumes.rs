//! The StorageClass `simulated`: each claim gets a PersistentVolume that exists only as an object.

use api_client::storage::{IS_DEFAULT_CLASS, PROVISIONED_BY, STORAGE_PROVISIONER, is_default_class};
use api_client::{Client, DeleteOptions, Informers, ObjectKey, WorkQueue};
use api_machinery::{ObjectExt, Status};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use super::ensure;
use crate::reconcile::reconcile;

const PROVISIONER: &str = "simulated.xebec.io";

pub(super) async fn create_class(client: &Client) -> Result<(), Status> {
    let is_default = !client.list::<StorageClass>(None).await?.iter().any(is_default_class);
    let metadata = json!({"name": "simulated", "annotations": {IS_DEFAULT_CLASS: is_default.to_string()}});
    ensure::<StorageClass>(client, json!({"metadata": metadata, "provisioner": PROVISIONER})).await
}

pub(super) async fn run(client: &Client, informers: &Informers) {
    tokio::join!(
        reconcile(informers.get::<PersistentVolumeClaim>(), WorkQueue::<ObjectKey>::new(), |claim| provision(
            client, claim
        )),
        reconcile(informers.get::<PersistentVolume>(), WorkQueue::new(), |volume| reclaim(client, volume)),
    );
}

async fn provision(client: &Client, claim: Value) -> Result<(), Status> {
    let spec = &claim["spec"];
    if claim["metadata"]["annotations"][STORAGE_PROVISIONER] != PROVISIONER || !spec.text(&["volumeName"]).is_empty() {
        return Ok(());
    }
    let class = client.get::<StorageClass>(None, spec.text(&["storageClassName"])).await?;
    let volume = json!({
        "metadata": {"name": format!("pvc-{}", claim.uid()), "annotations": {PROVISIONED_BY: PROVISIONER}},
        "spec": {
            "capacity": {"storage": spec["resources"]["requests"]["storage"]},
            "accessModes": spec["accessModes"], "volumeMode": spec["volumeMode"], "storageClassName": spec["storageClassName"],
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.namespace(), "name": claim.name(), "uid": claim.uid()},
            // A source that no controller attaches, and that a real node would refuse to mount.
            "flexVolume": {"driver": PROVISIONER},
        },
    });
    ensure::<PersistentVolume>(client, volume).await
}

async fn reclaim(client: &Client, volume: Value) -> Result<(), Status> {
    if volume["metadata"]["annotations"][PROVISIONED_BY] != PROVISIONER
        || volume["status"]["phase"] != "Released"
        || volume["spec"]["persistentVolumeReclaimPolicy"] != "Delete"
    {
        return Ok(());
    }
    client.delete::<PersistentVolume>(None, volume.name(), &DeleteOptions::default()).await
}
