//! Refuses a master that would join with the name of another machine's Node, before it is given the cluster's keys.

use api_machinery::{Reason, Status};
use k8s_openapi::api::core::v1::Node;
use raft_store::{KeyRange, RangeRequest, Store};

/// The HTTP header in which a joining master that also runs a node sends that node's public key, which identifies its machine.
pub const HEADER: &str = "xebec-node-key";

/// Returns whether `node` belongs to another machine than the one with the public `key`.
pub fn is_taken(node: &Node, key: &str) -> bool {
    match node::NodeKey::of(node) {
        Some(owner) => key != owner,
        None => corev1_helpers::is_node_ready(node),
    }
}

/// Reads the Node with this name.
pub async fn find(store: &Store, name: &str) -> Result<Option<Node>, Status> {
    let request = RangeRequest {
        range: KeyRange::single(bytes::Bytes::from(format!("/registry/minions/{name}"))),
        ..RangeRequest::default()
    };
    let found = store.range(request).await;
    let found = found.map_err(|error| Status::service_unavailable(error.to_string()))?;
    let node = found.kvs.first().map(|stored| serde_json::from_slice(&stored.value));
    node.transpose().map_err(Status::internal_error)
}

/// Rejects a joining master whose `name` is that of a Node that belongs to another machine. `key` is the master's public node key, or
/// `None` for a master that runs no node, which always passes.
pub async fn check(store: &Store, name: &str, key: Option<&str>) -> Result<(), Status> {
    let Some(key) = key else {
        return Ok(());
    };
    if !find(store, name).await?.is_some_and(|node| is_taken(&node, key)) {
        return Ok(());
    }
    let message = node::NameTaken(name.to_owned()).to_string();
    tracing::warn!(name, "refused a master: {message}");
    Err(Status::new(409, Reason::Conflict, message))
}
