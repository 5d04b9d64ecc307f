//! Determines the Events to record when the Node changes, with the same reasons as the kubelet. It does no I/O.
//!
//! Upstream: `pkg/kubelet/nodestatus/setters.go`.

use k8s_openapi::api::core::v1::{NodeCondition, NodeStatus};

/// Returns the Event reasons for the conditions that have changed. A new Node that is not Ready yet causes no Event.
pub(in crate::node) fn changed_conditions(before: &NodeStatus, now: &NodeStatus) -> Vec<&'static str> {
    let reason = |condition: &NodeCondition| {
        let old = before.conditions.iter().flatten().find(|old| old.type_ == condition.type_);
        if old.is_some_and(|old| old.status == condition.status) {
            return None;
        }
        match (condition.type_.as_str(), condition.status.as_str()) {
            ("MemoryPressure", "False") => Some("NodeHasSufficientMemory"),
            ("MemoryPressure", _) => Some("NodeHasInsufficientMemory"),
            ("DiskPressure", "False") => Some("NodeHasNoDiskPressure"),
            ("DiskPressure", _) => Some("NodeHasDiskPressure"),
            ("PIDPressure", "False") => Some("NodeHasSufficientPID"),
            ("PIDPressure", _) => Some("NodeHasInsufficientPID"),
            ("Ready", "True") => Some("NodeReady"),
            ("Ready", _) => old.map(|_| "NodeNotReady"),
            _ => None,
        }
    };
    now.conditions.iter().flatten().filter_map(reason).collect()
}

/// Returns whether the status `before` was written during an earlier boot of the machine.
pub(in crate::node) fn was_rebooted(before: &NodeStatus, boot_id: &str) -> bool {
    let info = before.node_info.as_ref();
    info.is_some_and(|info| !info.boot_id.is_empty() && info.boot_id != boot_id)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn new_node_gets_no_rebooted_or_not_ready_event() {
        let status = |ready: &str| -> NodeStatus {
            let conditions = [json!({"type": "Ready", "status": ready})];
            serde_json::from_value(json!({"conditions": conditions, "nodeInfo": {"bootID": "1"}})).unwrap()
        };
        let (new, ready, not_ready) = (NodeStatus::default(), status("True"), status("False"));
        assert!(changed_conditions(&new, &not_ready).is_empty());
        assert!(changed_conditions(&ready, &ready).is_empty());
        assert_eq!(changed_conditions(&not_ready, &ready), ["NodeReady"]);
        assert_eq!(changed_conditions(&ready, &not_ready), ["NodeNotReady"]);
        assert!(was_rebooted(&ready, "2") && !was_rebooted(&ready, "1") && !was_rebooted(&new, "2"));
    }
}
