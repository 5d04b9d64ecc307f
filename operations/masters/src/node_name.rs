//! Refuses a master that would join with the name of another machine's Node, before it is given the cluster's keys.

use api_machinery::{Reason, Status};
use http::HeaderMap;
use k8s_openapi::api::core::v1::Node;
use raft_store::{KeyRange, RangeRequest, Store};

/// The HTTP header that holds the node key of a joining master that runs a node.
pub const HEADER: &str = "xebec-node-key";

/// Returns whether `node` belongs to another machine than the one with the public `key`.
pub fn is_taken(node: &Node, key: &str) -> bool {
    match node::NodeKey::of(node) {
        Some(owner) => key != owner,
        None => corev1_helpers::is_node_ready(node),
    }
}

pub async fn check(store: &Store, name: &str, headers: &HeaderMap) -> Result<(), Status> {
    let Some(key) = headers.get(HEADER) else {
        return Ok(());
    };
    let request = RangeRequest {
        range: KeyRange::single(bytes::Bytes::from(format!("/registry/minions/{name}"))),
        ..RangeRequest::default()
    };
    let found = store.range(request).await;
    let found = found.map_err(|error| Status::service_unavailable(error.to_string()))?;
    let Some(stored) = found.kvs.first() else {
        return Ok(());
    };
    let node: Node = serde_json::from_slice(&stored.value).map_err(Status::internal_error)?;
    if !is_taken(&node, key.to_str().unwrap_or_default()) {
        return Ok(());
    }
    let message = node::NameTaken(name.to_owned()).to_string();
    tracing::warn!(name, "refused a master: {message}");
    Err(Status::new(409, Reason::Conflict, message))
}
