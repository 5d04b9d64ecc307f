//! The protocol between this node and the controller that attaches volumes.
//!
//! The node reports a volume as in use before it touches it, and until it has released it. It proceeds once a single version of its Node
//! object shows both that it uses the volume and that the volume is attached. The controller detaches only volumes that are not in use. So
//! a volume is never detached under a pod, nor written by two nodes. The controller's responses are in the VolumeAttachment.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::Api;
use kube::api::{Patch, PatchParams};
use node_core::api;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::Claims;
use super::volume_data::VolumeData;
use super::volume_to_mount::failed;
use crate::driver::Context;
use crate::{FAILED_MOUNT, Failure};

/// How long to wait for a volume to be attached before an Event is recorded, as the kubelet's `podAttachAndMountTimeout`.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(123);
/// The retry delay after a failed write of the node's status.
const RETRY: Duration = Duration::from_secs(1);

/// Returns whether the Node's status lists the volume both as in use by the node and as attached by the controller.
fn is_attached(node: &Node, unique_name: &str) -> bool {
    let status = node.status.as_ref();
    let mut attached = status.and_then(|s| s.volumes_attached.as_ref()).into_iter().flatten();
    in_use(node).contains(unique_name) && attached.any(|volume| volume.name == unique_name)
}

fn in_use(node: &Node) -> BTreeSet<String> {
    let status = node.status.as_ref();
    let listed = status.and_then(|s| s.volumes_in_use.clone());
    listed.into_iter().flatten().collect()
}

impl Claims {
    /// Waits until the volume is attached, and returns the publish context that the driver needs.
    pub(super) async fn attached(&self, volume_data: &VolumeData) -> Result<Context, Failure> {
        let name = volume_data.unique_name();
        let mut node = self.node.clone();
        let attached = node.wait_for(|node| is_attached(node, &name));
        if tokio::time::timeout(ATTACH_TIMEOUT, attached).await.is_err() {
            let volume = &volume_data.volume;
            return Err(Failure::Other {
                reason: FAILED_MOUNT,
                message: format!(
                    "Unable to attach or mount volumes: unmounted volumes=[{volume}], unattached volumes=[{volume}], \
                     failed to process volumes=[]: context deadline exceeded"
                ),
            });
        }
        self.attachment(&volume_data.attachment, &volume_data.spec_name).await
    }

    /// Reads a VolumeAttachment, and returns the metadata that the controller got when it attached the volume.
    pub(super) async fn attachment(&self, name: &str, volume: &str) -> Result<Context, Failure> {
        let attachments: Api<VolumeAttachment> = Api::all(self.client.clone());
        let step = "MountVolume.WaitForAttach";
        let found = attachments.get(name).await;
        let found = found.map_err(|error| failed(step, volume, api::message(&error)))?;
        let status = found.status.unwrap_or_default();
        if status.attached {
            return Ok(status.attachment_metadata.unwrap_or_default());
        }
        let error = status.attach_error.and_then(|error| error.message);
        let why = error.unwrap_or_else(|| format!("volume attachment {name} is not attached"));
        Err(failed(step, volume, why))
    }

    /// Keeps the list of volumes in use in the node's status up to date.
    pub(crate) async fn report_volumes_in_use(self: Arc<Self>, stop: CancellationToken) {
        let (mut desired, mut node) = (self.records.in_use(), self.node.clone());
        let nodes: Api<Node> = Api::all(self.client.clone());
        loop {
            let volumes = desired.borrow_and_update().clone();
            let differs = in_use(&node.borrow_and_update()) != volumes;
            let update = async {
                if !differs {
                    return Ok(());
                }
                let list = (!volumes.is_empty()).then_some(&volumes);
                let patch = Patch::Strategic(json!({"status": {"volumesInUse": list}}));
                let name = self.node_name();
                let parameters = PatchParams::default();
                let patched = nodes.patch_status(&name, &parameters, &patch).await;
                patched.map(|_| ())
            };
            let next = async {
                if let Err(error) = update.await {
                    let error = api::message(&error);
                    tracing::warn!(error, "failed to update the Node's volumesInUse");
                    tokio::time::sleep(RETRY).await;
                    return true;
                }
                tokio::select! {
                    changed = desired.changed() => changed.is_ok(),
                    changed = node.changed() => changed.is_ok(),
                }
            };
            tokio::select! {
                true = next => {}
                () = stop.cancelled() => return,
                else => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn volume_is_attached_only_if_node_status_lists_it_in_volumes_in_use_and_volumes_attached() {
        let check = |status: Value, expect: bool| {
            let node = json!({"metadata": {}, "status": status});
            let node: Node = serde_json::from_value(node).expect("a node");
            assert_eq!(is_attached(&node, "a"), expect);
        };
        let attached = json!([{"name": "a", "devicePath": ""}]);
        check(json!({"volumesAttached": attached}), false);
        check(json!({"volumesInUse": ["a"]}), false);
        check(json!({"volumesInUse": ["b"], "volumesAttached": attached}), false);
        check(json!({"volumesInUse": ["b", "a"], "volumesAttached": attached}), true);
    }
}
