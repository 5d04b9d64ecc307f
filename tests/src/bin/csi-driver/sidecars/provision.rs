//! The equivalent of external-provisioner: it creates the volumes of claims, and deletes them after their claims.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{StorageClass, VolumeAttachment};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, PostParams};
use serde_json::json;
use xebec_proto::csi::volume_content_source::{SnapshotSource, Type, VolumeSource};
use xebec_proto::csi::{CapacityRange, CreateVolumeRequest, DeleteVolumeRequest, VolumeContentSource};

use super::{Sidecars, bytes, capability, quantity, set_finalizer};

const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";

pub async fn make(claim: Arc<PersistentVolumeClaim>, sidecars: Arc<Sidecars>) -> Result<()> {
    let spec = claim.spec.clone().unwrap_or_default();
    let is_ours = claim.annotations().get(PROVISIONER) == Some(&sidecars.driver);
    if !is_ours || spec.volume_name.is_some() || claim.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    let classes: Api<StorageClass> = Api::all(sidecars.client.clone());
    let class = spec.storage_class_name.as_deref().context("no class")?;
    let class = classes.get(class).await?;
    let waits = class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer");
    if waits && !claim.annotations().contains_key(SELECTED_NODE) {
        return Ok(());
    }
    let name = format!("pvc-{}", claim.uid().context("no uid")?);
    let requests = spec.resources.as_ref().and_then(|r| r.requests.as_ref());
    let request = CreateVolumeRequest {
        name: name.clone(),
        capacity_range: Some(CapacityRange {
            required_bytes: bytes(requests.and_then(|r| r.get("storage")))?,
            limit_bytes: 0,
        }),
        volume_capabilities: vec![capability(spec.volume_mode.as_deref(), spec.access_modes.as_deref())],
        parameters: class.parameters.clone().unwrap_or_default(),
        volume_content_source: source(&claim, &sidecars).await?,
        ..Default::default()
    };
    let made = sidecars.controller().create_volume(request).await?;
    let made = made.into_inner().volume.context("no volume")?;
    let volume = json!({
        "metadata": {"name": name, "finalizers": [FINALIZER], "annotations": {PROVISIONED_BY: sidecars.driver}},
        "spec": {
            "accessModes": spec.access_modes, "volumeMode": spec.volume_mode,
            "capacity": {"storage": quantity(made.capacity_bytes)},
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.namespace(),
                "name": claim.name_any(), "uid": claim.uid(), "resourceVersion": claim.resource_version()},
            "csi": {"driver": sidecars.driver, "volumeHandle": made.volume_id, "volumeAttributes": made.volume_context},
            "mountOptions": class.mount_options, "storageClassName": class.name_any(),
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
        },
    });
    let volumes: Api<PersistentVolume> = Api::all(sidecars.client.clone());
    let volume = serde_json::from_value(volume)?;
    match volumes.create(&PostParams::default(), &volume).await {
        Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(()),
        response => Ok(response.map(drop)?),
    }
}

/// Returns the snapshot or claim from which a claim's new volume is populated.
async fn source(claim: &PersistentVolumeClaim, sidecars: &Sidecars) -> Result<Option<VolumeContentSource>> {
    let source = claim.spec.as_ref().and_then(|s| s.data_source.as_ref());
    let Some(source) = source else {
        return Ok(None);
    };
    let namespace = claim.namespace().unwrap_or_default();
    let from = if source.kind == "VolumeSnapshot" {
        let snapshots = sidecars.snapshots("VolumeSnapshot", Some(&namespace));
        let status = snapshots.get(&source.name).await?.data["status"].take();
        ensure!(status["readyToUse"] == true, "the snapshot is not ready");
        let content = status["boundVolumeSnapshotContentName"].as_str();
        let contents = sidecars.snapshots("VolumeSnapshotContent", None);
        let content = contents.get(content.context("no content")?).await?;
        let handle: Option<&str> = content.data["status"]["snapshotHandle"].as_str();
        Type::Snapshot(SnapshotSource { snapshot_id: handle.context("no handle")?.into() })
    } else {
        let volume = sidecars.volume_of(&namespace, &source.name).await?;
        let source = volume.spec.and_then(|spec| spec.csi);
        Type::Volume(VolumeSource { volume_id: source.context("no CSI volume")?.volume_handle })
    };
    Ok(Some(VolumeContentSource { r#type: Some(from) }))
}

pub async fn remove(volume: Arc<PersistentVolume>, sidecars: Arc<Sidecars>) -> Result<()> {
    let spec = volume.spec.clone().unwrap_or_default();
    let phase = volume.status.as_ref().and_then(|s| s.phase.as_deref());
    let is_ours = volume.annotations().get(PROVISIONED_BY) == Some(&sidecars.driver);
    let is_done = phase == Some("Released") && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
    let volumes: Api<PersistentVolume> = Api::all(sidecars.client.clone());
    if is_ours && is_done {
        let name = volume.name_any();
        let attachments: Api<VolumeAttachment> = Api::all(sidecars.client.clone());
        for attachment in attachments.list(&Default::default()).await? {
            let attached = attachment.spec.source.persistent_volume_name;
            ensure!(attached.as_ref() != Some(&name), "the volume is still attached");
        }
        let volume_id = spec.csi.context("no CSI volume")?.volume_handle;
        let request = DeleteVolumeRequest { volume_id, ..Default::default() };
        sidecars.controller().delete_volume(request).await?;
        if volume.metadata.deletion_timestamp.is_none() {
            volumes.delete(&name, &DeleteParams::default()).await?;
        }
    }
    // One that is kept may go from the API without its data.
    if is_ours && volume.metadata.deletion_timestamp.is_some() {
        return set_finalizer(&volumes, &volume, FINALIZER, false).await;
    }
    Ok(())
}
