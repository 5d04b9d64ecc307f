//! Deletes local volumes that a node has created but that have no PersistentVolume. That happens if the leader went down before it wrote
//! the PersistentVolume, or if the node timed out and the claim was provisioned on another node. Agents list only volumes that no pod has
//! ever used, so no data can be lost.

use std::sync::Arc;

use api_client::{Client, Informer, storage};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};

use super::{agent, node_of};
use crate::error::{Error, Outcome};
use crate::support::{Meta, is_ready_node};

/// The Node annotation in which an agent lists its never-used volumes, separated by commas.
const UNUSED: &str = "local.xebec.io/unused-volumes";
/// The prefix of the handles of volumes that were created for claims.
const PREFIX: &str = "pvc-";

/// Asks the node's agent to delete its local volumes that no pod has ever used, that no claim is waiting for, and that have no
/// PersistentVolume.
pub(super) async fn clear(client: &Client, node: &Node, claims: &Informer<PersistentVolumeClaim>) -> Outcome {
    let named = node.annotation(UNUSED).unwrap_or_default().split(',');
    let handles: Vec<&str> = named.filter(|name| name.starts_with(PREFIX)).collect();
    // A dead node would only keep others waiting. When it is back, it has changed.
    if handles.is_empty() || !is_ready_node(node) {
        return Ok(());
    }
    let claims = claims.list();
    for handle in handles {
        if is_awaited(handle, node.name(), &claims) {
            continue;
        }
        // Not what an informer shows: it may be behind.
        match client.get::<PersistentVolume>(None, handle).await {
            Ok(volume) if node_of(&volume) == Some(node.name()) => continue,
            Ok(_) => {}
            Err(status) if !status.is_not_found() => return Err(status.into()),
            // The claim may be newer, too: a new leader hears of nodes and of claims by different streams.
            Err(_) => {
                let now = client.list::<PersistentVolumeClaim>(None).await?;
                let now: Vec<_> = now.into_iter().map(Arc::new).collect();
                let has_it = |claim: &Arc<PersistentVolumeClaim>| storage::volume_name(claim) == Some(handle);
                if is_awaited(handle, node.name(), &now) || now.iter().any(has_it) {
                    continue;
                }
            }
        }
        let deleted = agent::delete(client, node, handle).await;
        deleted.map_err(|failure| Error::NotReady(failure.to_string()))?;
        tracing::info!(node = node.name(), handle, "deleted a local volume that has no claim or PersistentVolume");
    }
    Ok(())
}

/// Returns whether the claim for which the volume `handle` was created on `node` is still unbound, and may yet be bound to it.
fn is_awaited(handle: &str, node: &str, claims: &[Arc<PersistentVolumeClaim>]) -> bool {
    let uid = handle.strip_prefix(PREFIX).unwrap_or_default();
    let claim = claims.iter().find(|claim| claim.uid() == uid);
    claim.is_some_and(|claim| {
        let chosen = claim.annotation(storage::SELECTED_NODE);
        storage::volume_name(claim).is_none() && chosen.is_none_or(|chosen| chosen == node)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn unused_local_volume_is_kept_while_its_claim_is_unbound_and_has_not_selected_another_node() {
        let check = |uid: &str, node: Value, volume: Value, expect: bool| {
            let claim = json!({
                "metadata": {"name": "c", "uid": uid, "annotations": {storage::SELECTED_NODE: node}},
                "spec": {"volumeName": volume},
            });
            let mut claim = claim;
            if node.is_null() {
                claim["metadata"]["annotations"] = json!({});
            }
            let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
            assert_eq!(is_awaited("pvc-u", "n", &[claim]), expect, "{uid} {node} {volume}");
        };
        check("u", json!("n"), json!(null), true);
        check("u", json!(null), json!(null), true);
        check("u", json!("other"), json!(null), false);
        check("u", json!("n"), json!("pvc-u"), false);
        check("other", json!("n"), json!(null), false);
    }
}
