//! Labels the node on a master's machine with the control-plane role, as kubeadm and k3s do. A node may not give itself a role.
//!
//! Upstream: `cmd/kubeadm/app/phases/markcontrolplane`.

use std::sync::Arc;

use api_client::{Backend, Client, ObjectKey, Pacer, Patch, RawEvent};
use api_machinery::scan;
use futures::StreamExt;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

/// The label that `kubectl get nodes` shows in the column ROLES.
const ROLE: &str = "node-role.kubernetes.io/control-plane";

/// Labels the node `name` with the control-plane role whenever it appears without it. Runs until the future is dropped.
pub async fn keep_role(backend: Arc<dyn Backend>, client: Client, name: String, pacer: Pacer) {
    let mut nodes = match backend.watch("", "nodes") {
        Ok(nodes) => nodes,
        Err(status) => return tracing::error!(%status, "failed to watch nodes"),
    };
    while let Some(event) = nodes.next().await {
        let RawEvent::Applied { json } = event else {
            continue;
        };
        if scan::metadata_text(&json, "name").as_deref() != Some(&name)
            || scan::find(&json, &["metadata", "labels", ROLE]).is_some()
        {
            continue;
        }
        let patch = Patch::Merge(json!({"metadata": {"labels": {ROLE: "true"}}}));
        let write = client.patch::<Node>(None, &name, "", &patch);
        if let Err(status) = pacer.run(ObjectKey::new("", &name), write).await {
            tracing::warn!(%status, node = name, "failed to set the node's role label");
        }
    }
}
