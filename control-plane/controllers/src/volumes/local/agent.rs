//! Sends requests for local volumes to a node's agent through the API's node proxy, and interprets the agent's rejections.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use api_client::{Client, Verb, storage};
use api_machinery::Status;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{handle_of, node_of};
use crate::support::{Meta, is_ready_node};

/// The timeout of a call to a node agent. It is long, because some disks must write all the space that is reserved for a volume, which is
/// slow.
const LIMIT: Duration = Duration::from_secs(120);

/// The request with which an agent is asked to create a claim's volume.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CreateVolumeRequest {
    pub(super) handle: String,
    pub(super) bytes: u64,
    pub(super) fs_type: String,
    pub(super) block: bool,
    pub(super) claim: String,
}

/// A volume that an agent has created.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct CreatedVolume {
    /// The handle that identifies the local volume on its node.
    pub(super) handle: String,
    pub(super) bytes: i64,
    /// The file system type, or `None` for a raw block device.
    pub(super) fs_type: Option<String>,
    pub(super) path: String,
    /// Whether an expanded volume's new size is usable at once, without mounting the volume again.
    pub(super) ready: bool,
}

/// The reason why an agent did not provide a volume.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct AgentError {
    message: String,
    is_of_the_node: bool,
}

impl AgentError {
    /// Creates an error for a volume operation that failed for a reason specific to one node, so it may succeed on another node.
    pub(super) fn of_the_node(message: impl Into<String>) -> AgentError {
        AgentError { message: message.into(), is_of_the_node: true }
    }

    /// Creates an error after which the operation is not retried on another node. It is used when no node could succeed now, or when it is
    /// unknown whether the operation succeeded on this node.
    pub(super) fn of_all(message: impl Into<String>) -> AgentError {
        AgentError { message: message.into(), is_of_the_node: false }
    }

    pub(super) fn is_of_the_node(&self) -> bool {
        self.is_of_the_node
    }

    fn new(node: &Node, status: &Status) -> AgentError {
        let name = node.name();
        match status.code {
            404 => AgentError::of_the_node(format!("the agent of node {name} is too old to make volumes: upgrade it")),
            // It lacks space, or a program.
            507 | 409 => AgentError::of_the_node(format!("node {name}: {}", status.message)),
            400 => AgentError::of_all(status.message.clone()),
            // If it made the volume all the same, that is found when the node is back: see `unused`.
            _ if !is_ready_node(node) => {
                AgentError::of_the_node(format!("node {name} is not ready: {}", status.message))
            }
            _ => AgentError::of_all(format!("node {name}: {}", status.message)),
        }
    }
}

impl Display for AgentError {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

pub(super) async fn create(
    client: &Client,
    node: &Node,
    wanted: &CreateVolumeRequest,
) -> Result<CreatedVolume, AgentError> {
    let made = call(client, node.name(), "create", &json!(wanted)).await;
    made.map_err(|status| AgentError::new(node, &status))
}

pub(super) async fn delete(client: &Client, node: &Node, handle: &str) -> Result<(), AgentError> {
    let deleted = call(client, node.name(), "delete", &json!({"handle": handle})).await;
    deleted.map(|_: Value| ()).map_err(|status| AgentError::new(node, &status))
}

/// Asks the node's agent to delete a volume but keep its data for `seconds`. Returns the time until which the data is kept, or `None` if it
/// is not kept.
pub(super) async fn delete_keeping(
    client: &Client,
    node: &Node,
    volume: &PersistentVolume,
    seconds: u64,
) -> Result<Option<String>, AgentError> {
    let claim = storage::claim_key(volume).map(|key| key.to_string());
    let uid = storage::claim_ref(volume).and_then(|claim| claim.uid.as_deref());
    let asked = json!({"handle": handle_of(volume), "keepSeconds": seconds,
        "claim": claim.unwrap_or_default(), "claimUid": uid.unwrap_or_default()});
    let deleted = call::<Value>(client, node.name(), "delete", &asked).await;
    let deleted = deleted.map_err(|status| AgentError::new(node, &status))?;
    Ok(deleted["keptUntil"].as_str().map(str::to_owned))
}

/// Asks the node's agent to restore the deleted volume of the claim with the UID `claim_uid`.
pub(super) async fn restore(client: &Client, node: &Node, claim_uid: &str) -> Result<CreatedVolume, AgentError> {
    let name = node.name();
    let restored = call(client, name, "restore", &json!({"claimUid": claim_uid})).await;
    restored.map_err(|status| match status.code {
        404 | 410 => AgentError::of_all(format!(
            "node {name} keeps no deleted volume of this claim: create its PersistentVolume, or replace the claim to get an empty volume"
        )),
        _ => AgentError::new(node, &status),
    })
}

/// Asks the agent to expand a volume to at least `bytes`.
pub(super) async fn expand(client: &Client, volume: &PersistentVolume, bytes: u64) -> Result<CreatedVolume, Status> {
    let node = node_of(volume).unwrap_or_default();
    let asked = json!({"handle": handle_of(volume), "bytes": bytes});
    call(client, node, "expand", &asked).await
}

async fn call<T: for<'a> Deserialize<'a>>(client: &Client, node: &str, name: &str, body: &Value) -> Result<T, Status> {
    let path = format!("/api/v1/nodes/{node}/proxy/volumes/{name}");
    let asked = client.raw(Verb::Post, path, "application/json", body.to_string().into());
    let result = tokio::time::timeout(LIMIT, asked)
        .await
        .unwrap_or_else(|_| Err(Status::service_unavailable("timed out waiting for the node's agent")))?;
    serde_json::from_slice(&result).map_err(|error| Status::internal_error(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_machinery::Reason;

    #[test]
    fn local_volume_provisioner_tries_another_node_only_after_an_error_specific_to_one_node() {
        let check = |ready: &str, code: u16, expect: (bool, &str)| {
            let condition = json!({"type": "Ready", "status": ready, "lastTransitionTime": null});
            let node = json!({"metadata": {"name": "n"}, "status": {"conditions": [condition]}});
            let node = serde_json::from_value(node).expect("a node");
            let failure = AgentError::new(&node, &Status::new(code, Reason::Unknown, "why".to_owned()));
            assert_eq!((failure.is_of_the_node(), failure.to_string().as_str()), expect);
        };
        check("True", 507, (true, "node n: why"));
        check("True", 409, (true, "node n: why"));
        check("True", 400, (false, "why"));
        check("True", 503, (false, "node n: why"));
        check("Unknown", 503, (true, "node n is not ready: why"));
        check("True", 404, (true, "the agent of node n is too old to make volumes: upgrade it"));
    }
}
