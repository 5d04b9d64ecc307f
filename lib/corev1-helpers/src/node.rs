//! Helpers that check whether a node is ready.
//!
//! Upstream: `IsNodeReady` in `pkg/util/node`.

use k8s_openapi::api::core::v1::{Node, NodeStatus};

/// Whether the node's condition `Ready` is `True`.
pub fn is_node_ready(node: &Node) -> bool {
    node.status.as_ref().is_some_and(is_node_status_ready)
}

/// Like [`is_node_ready`], for a status that is not part of a Node.
pub fn is_node_status_ready(status: &NodeStatus) -> bool {
    let mut conditions = status.conditions.iter().flatten();
    conditions.any(|c| c.type_ == "Ready" && c.status == "True")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_is_ready_only_if_its_ready_condition_is_true() {
        for (kind, status, expected) in [
            ("Ready", "True", true),
            ("Ready", "False", false),
            ("Ready", "Unknown", false),
            ("DiskPressure", "True", false),
        ] {
            let node = json!({"status": {"conditions": [{"type": kind, "status": status}]}});
            let node: Node = serde_json::from_value(node).expect("a node");
            assert_eq!(is_node_ready(&node), expected, "{kind} {status}");
        }
        assert!(!is_node_ready(&Node::default()));
    }
}
