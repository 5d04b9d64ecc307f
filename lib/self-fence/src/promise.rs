//! A node's promise to stop its pods in time, which is an annotation of its Node.

use k8s_openapi::api::core::v1::{Node, Taint};

/// The annotation that has the value `true` while the node promises to stop its pods when it reaches no master.
pub const ANNOTATION: &str = "xebec.io/self-fence";
pub(crate) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

pub fn has_promise(node: &Node) -> bool {
    node.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION)).is_some_and(|value| value == "true")
}

fn taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec.iter().flat_map(|spec| &spec.taints).flatten()
}

/// Returns the taint that evicts the pods of an unreachable node.
pub(crate) fn evicting_taint(node: &Node) -> Option<&Taint> {
    taints(node).find(|taint| taint.key == UNREACHABLE && taint.effect == "NoExecute")
}

/// Returns whether the cluster has marked the Node unreachable.
pub fn is_lost(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions).flatten();
    taints(node).any(|taint| taint.key == UNREACHABLE)
        || conditions.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown")
}

/// Returns whether the masters count on this node to be stopping its pods.
pub fn is_fencing(node: &Node) -> bool {
    has_promise(node) && evicting_taint(node).is_some()
}

/// Returns whether this Node may have the promise. It must not gain it while it is marked unreachable, because the masters would conclude
/// that its pods have been fenced during that time.
pub fn may_promise(node: &Node) -> bool {
    !is_lost(node) || has_promise(node)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn unreachable_node_keeps_its_promise_but_gains_none() {
        let check = |annotations: Value, taint: &str| {
            let spec = json!({"taints": [{"key": taint, "effect": "NoExecute"}]});
            let node = json!({"metadata": {"annotations": annotations}, "spec": spec});
            may_promise(&serde_json::from_value(node).expect("a node"))
        };
        assert!(check(json!({}), "other"));
        assert!(check(json!({ANNOTATION: "true"}), UNREACHABLE));
        assert!(!check(json!({}), UNREACHABLE));
    }
}
