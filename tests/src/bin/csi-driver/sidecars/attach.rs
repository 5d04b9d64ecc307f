//! The equivalent of external-attacher: it executes VolumeAttachments.

use std::sync::Arc;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::{CSINode, VolumeAttachment};
use kube::ResourceExt;
use kube::api::Api;
use serde_json::json;
use xebec_proto::csi::{ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest};

use super::{Sidecars, capability, merge, merge_status, set_finalizer};

/// The annotation on an attachment that holds the driver's id for the node, because the Node may be gone when the volume is detached.
const NODE_ID: &str = "csi.alpha.kubernetes.io/node-id";

pub async fn settle(attachment: Arc<VolumeAttachment>, sidecars: Arc<Sidecars>) -> Result<()> {
    if attachment.spec.attacher != sidecars.driver {
        return Ok(());
    }
    let api: Api<VolumeAttachment> = Api::all(sidecars.client.clone());
    let finalizer = format!("external-attacher/{}", sidecars.driver.replace('.', "-"));
    let name = attachment.name_any();
    if attachment.metadata.deletion_timestamp.is_some() {
        if !attachment.finalizers().contains(&finalizer) {
            return Ok(());
        }
        if let Err(error) = detach(&attachment, &sidecars).await {
            let told = json!({"message": format!("{error:#}")});
            merge_status(&api, &name, json!({"detachError": told})).await?;
            return Err(error);
        }
        return set_finalizer(&api, &attachment, &finalizer, false).await;
    }
    if attachment.status.as_ref().is_some_and(|s| s.attached) {
        return Ok(());
    }
    set_finalizer(&api, &attachment, &finalizer, true).await?;
    match attach(&attachment, &sidecars, &api).await {
        Ok(status) => merge_status(&api, &name, status).await,
        Err(error) => {
            let told = json!({"message": format!("{error:#}")});
            merge_status(&api, &name, json!({"attachError": told})).await?;
            Err(error)
        }
    }
}

/// Returns the volume handle and the PersistentVolume that a VolumeAttachment refers to.
async fn volume(attachment: &VolumeAttachment, sidecars: &Sidecars) -> Result<(String, PersistentVolume)> {
    let volumes: Api<PersistentVolume> = Api::all(sidecars.client.clone());
    let name = attachment.spec.source.persistent_volume_name.as_deref();
    let volume = volumes.get(name.context("no volume")?).await?;
    let source = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    let handle = source.context("no CSI volume")?.volume_handle.clone();
    Ok((handle, volume))
}

async fn attach(
    attachment: &VolumeAttachment,
    sidecars: &Sidecars,
    api: &Api<VolumeAttachment>,
) -> Result<serde_json::Value> {
    let nodes: Api<CSINode> = Api::all(sidecars.client.clone());
    let node = nodes.get(&attachment.spec.node_name).await?;
    let mut drivers = node.spec.drivers.into_iter();
    let driver = drivers.find(|driver| driver.name == sidecars.driver);
    let node_id = driver.context("the node has no such driver")?.node_id;
    let annotation = json!({"metadata": {"annotations": {NODE_ID: node_id}}});
    merge(api, &attachment.name_any(), annotation).await?;
    let (volume_id, volume) = volume(attachment, sidecars).await?;
    let spec = volume.spec.unwrap_or_default();
    let request = ControllerPublishVolumeRequest {
        volume_id,
        node_id,
        volume_capability: Some(capability(spec.volume_mode.as_deref(), spec.access_modes.as_deref())),
        ..Default::default()
    };
    let response = sidecars.controller().controller_publish_volume(request).await?;
    let metadata = response.into_inner().publish_context;
    Ok(json!({"attached": true, "attachmentMetadata": metadata, "attachError": null}))
}

async fn detach(attachment: &VolumeAttachment, sidecars: &Sidecars) -> Result<()> {
    let Some(node_id) = attachment.annotations().get(NODE_ID) else {
        return Ok(());
    };
    let request = ControllerUnpublishVolumeRequest {
        volume_id: volume(attachment, sidecars).await?.0,
        node_id: node_id.clone(),
        ..Default::default()
    };
    let mut controller = sidecars.controller();
    controller.controller_unpublish_volume(request).await?;
    Ok(())
}
