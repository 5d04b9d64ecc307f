//! The equivalent of external-resizer: it expands volumes when their claims request more, and leaves the file system to the node.

use std::sync::Arc;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use kube::api::Api;
use serde_json::json;
use xebec_proto::csi::{CapacityRange, ControllerExpandVolumeRequest};

use super::{Sidecars, bytes, capability, merge, merge_status, quantity};

pub async fn grow(claim: Arc<PersistentVolumeClaim>, sidecars: Arc<Sidecars>) -> Result<()> {
    let spec = claim.spec.clone().unwrap_or_default();
    let status = claim.status.clone().unwrap_or_default();
    if status.phase.as_deref() != Some("Bound") {
        return Ok(());
    }
    let namespace = claim.namespace().unwrap_or_default();
    let volume = sidecars.volume_of(&namespace, &claim.name_any()).await?;
    let volume_spec = volume.spec.clone().unwrap_or_default();
    let source = volume_spec.csi.filter(|csi| csi.driver == sidecars.driver);
    let requests = spec.resources.as_ref().and_then(|r| r.requests.as_ref());
    let wanted = requests.and_then(|r| r.get("storage"));
    let capacity = volume_spec.capacity.as_ref().and_then(|c| c.get("storage"));
    let Some(source) = source else {
        return Ok(());
    };
    let required_bytes = bytes(wanted)?;
    if required_bytes <= bytes(capacity)? {
        return Ok(());
    }
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(sidecars.client.clone(), &namespace);
    let name = claim.name_any();
    let now = |state: &str, condition: &str| {
        let time = k8s_openapi::jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        json!({"allocatedResources": {"storage": wanted}, "allocatedResourceStatuses": {"storage": state},
            "conditions": [{"type": condition, "status": "True", "lastTransitionTime": time}]})
    };
    merge_status(&claims, &name, now("ControllerResizeInProgress", "Resizing")).await?;
    let request = ControllerExpandVolumeRequest {
        volume_id: source.volume_handle,
        capacity_range: Some(CapacityRange { required_bytes, limit_bytes: 0 }),
        volume_capability: Some(capability(spec.volume_mode.as_deref(), spec.access_modes.as_deref())),
        ..Default::default()
    };
    let response = sidecars.controller().controller_expand_volume(request).await?;
    let size = quantity(response.into_inner().capacity_bytes);
    let volumes: Api<PersistentVolume> = Api::all(sidecars.client.clone());
    let volume = volume.metadata.name.context("a volume")?;
    let grown = json!({"spec": {"capacity": {"storage": size}}});
    merge(&volumes, &volume, grown).await?;
    merge_status(&claims, &name, now("NodeResizePending", "FileSystemResizePending")).await
}
