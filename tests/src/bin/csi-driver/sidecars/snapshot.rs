//! The equivalent of external-snapshotter: it takes, binds and deletes snapshots.

use std::sync::Arc;

use anyhow::{Context, Result};
use kube::ResourceExt;
use kube::api::{DeleteParams, DynamicObject, PostParams};
use serde_json::{Value, json};
use xebec_proto::csi::{CreateSnapshotRequest, DeleteSnapshotRequest};

use super::{Sidecars, merge_status, quantity, set_finalizer};

const FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshot-bound-protection";

pub async fn settle(snapshot: Arc<DynamicObject>, sidecars: Arc<Sidecars>) -> Result<()> {
    let namespace = snapshot.namespace().unwrap_or_default();
    let api = sidecars.snapshots("VolumeSnapshot", Some(&namespace));
    let contents = sidecars.snapshots("VolumeSnapshotContent", None);
    let uid = snapshot.uid().context("no uid")?;
    let (handle, content) = (format!("snapshot-{uid}"), format!("snapcontent-{uid}"));
    if snapshot.metadata.deletion_timestamp.is_some() {
        if !snapshot.finalizers().iter().any(|one| one == FINALIZER) {
            return Ok(());
        }
        let request = DeleteSnapshotRequest { snapshot_id: handle, ..Default::default() };
        sidecars.controller().delete_snapshot(request).await?;
        match contents.delete(&content, &DeleteParams::default()).await {
            Err(kube::Error::Api(status)) if status.is_not_found() => {}
            response => drop(response?),
        }
        return set_finalizer(&api, &snapshot, FINALIZER, false).await;
    }
    if snapshot.data["status"]["readyToUse"] == true {
        return Ok(());
    }
    set_finalizer(&api, &snapshot, FINALIZER, true).await?;
    let claim = snapshot.data["spec"]["source"]["persistentVolumeClaimName"].as_str();
    let volume = sidecars.volume_of(&namespace, claim.context("no claim")?).await?;
    let source = volume.spec.and_then(|spec| spec.csi).context("no CSI volume")?;
    let request =
        CreateSnapshotRequest { source_volume_id: source.volume_handle.clone(), name: handle, ..Default::default() };
    let taken = sidecars.controller().create_snapshot(request).await?;
    let taken = taken.into_inner().snapshot.context("no snapshot")?;
    let class: &Value = &snapshot.data["spec"]["volumeSnapshotClassName"];
    let object = json!({
        "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshotContent",
        "metadata": {"name": content},
        "spec": {"deletionPolicy": "Delete", "driver": sidecars.driver, "source": {"volumeHandle": source.volume_handle},
            "volumeSnapshotClassName": class, "volumeSnapshotRef": {"apiVersion": "snapshot.storage.k8s.io/v1",
                "kind": "VolumeSnapshot", "namespace": namespace, "name": snapshot.name_any(), "uid": uid}},
    });
    let object = serde_json::from_value(object)?;
    match contents.create(&PostParams::default(), &object).await {
        Err(kube::Error::Api(status)) if status.is_already_exists() => {}
        response => drop(response?),
    }
    let status = json!({"snapshotHandle": taken.snapshot_id, "readyToUse": true, "restoreSize": taken.size_bytes});
    merge_status(&contents, &content, status).await?;
    let size = quantity(taken.size_bytes);
    let status = json!({"boundVolumeSnapshotContentName": content, "readyToUse": true, "restoreSize": size});
    merge_status(&api, &snapshot.name_any(), status).await
}
