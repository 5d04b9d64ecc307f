//! Removes the nodes' promises of self-fencing from the data of a restore or reset. A node may have withdrawn its promise since, and its pods
//! would then run twice. Each agent promises again once it reaches the new cluster.

use anyhow::Result;
use bytes::Bytes;
use raft_store::{KeyRange, StoppedMember};
use serde_json::Value;

use crate::kubernetes_version::NODES;

/// Returns the key of each Node that has a promise, and its value without it.
pub(super) fn withdrawn(member: &StoppedMember) -> Result<Vec<(Bytes, Bytes)>> {
    let nodes = member.range(KeyRange::prefix(NODES))?.into_iter();
    Ok(nodes.filter_map(|node| Some((node.key, without_promise(&node.value)?))).collect())
}

fn without_promise(node: &[u8]) -> Option<Bytes> {
    let mut node: Value = serde_json::from_slice(node).ok()?;
    node.pointer_mut("/metadata/annotations")?.as_object_mut()?.shift_remove(self_fence::ANNOTATION)?;
    Some(node.to_string().into())
}
