//! What the cluster has decided about this node, kept on disk: the pod network comes up before a master responds.
//!
//! Upstream: `pkg/proxy/node.go`.

use std::path::Path;

use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

/// In the agent's directory.
const FILE: &str = "node.json";
/// The zone that a node is in.
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The cluster autoscaler marks nodes with it that it is about to remove.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

/// The part of the node's object that others decide.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LocalNode {
    /// The node's share of pod addresses, once it has one.
    pub pod_cidr: Option<String>,
    /// Empty if it is in none.
    pub zone: String,
    /// Whether load balancers may send new connections here.
    pub eligible: bool,
}

impl Default for LocalNode {
    fn default() -> LocalNode {
        LocalNode {
            pod_cidr: None,
            zone: String::new(),
            eligible: true,
        }
    }
}

impl LocalNode {
    fn of(node: &Node) -> LocalNode {
        let (metadata, spec) = (&node.metadata, node.spec.as_ref());
        let zone = metadata.labels.as_ref().and_then(|l| l.get(ZONE_LABEL));
        let mut taints = spec.and_then(|s| s.taints.as_ref()).into_iter().flatten();
        LocalNode {
            pod_cidr: spec.and_then(|s| s.pod_cidr.clone()),
            zone: zone.cloned().unwrap_or_default(),
            eligible: metadata.deletion_timestamp.is_none()
                && !taints.any(|t| t.key == TO_BE_DELETED),
        }
    }

    /// The range stays until there is another one: pods have addresses from it.
    pub fn updated(&self, node: &Node) -> LocalNode {
        let mut now = LocalNode::of(node);
        now.pod_cidr = now.pod_cidr.or_else(|| self.pod_cidr.clone());
        now
    }

    /// What cannot be read is as if nothing had been known.
    pub fn load(agent_dir: &Path) -> LocalNode {
        let text = std::fs::read(agent_dir.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Writes the file if it says something else. On a full disk that is left to the next call.
    pub fn save(&self, agent_dir: &Path) {
        if LocalNode::load(agent_dir) == *self {
            return;
        }
        let text = serde_json::to_vec(self).expect("texts are JSON");
        if let Err(error) = atomic_file::write(&agent_dir.join(FILE), text, 0o600) {
            let error = health::describe(&error);
            tracing::warn!(error, "failed to save the node's pod CIDR");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_range_outlasts_a_restart_and_a_node_without_one() {
        let directory = tempfile::tempdir().unwrap();
        let node = |cidr: Option<&str>| -> Node {
            serde_json::from_value(json!({"metadata": {}, "spec": {"podCIDR": cidr}})).unwrap()
        };
        let first = LocalNode::load(directory.path()).updated(&node(Some("10.42.1.0/24")));
        first.save(directory.path());
        let again = LocalNode::load(directory.path());
        assert_eq!(again.updated(&node(None)), first);
        let moved = again.updated(&node(Some("10.42.2.0/24")));
        assert_eq!(moved.pod_cidr.as_deref(), Some("10.42.2.0/24"));
    }

    #[test]
    fn what_others_decide_is_read() {
        let own = |node: serde_json::Value| {
            let node = serde_json::from_value(node).expect("a node");
            LocalNode::of(&node)
        };
        let node = json!({
            "metadata": {"labels": {"topology.kubernetes.io/zone": "north"}},
            "spec": {"podCIDR": "10.42.1.0/24", "taints": [{"key": "other", "effect": "NoSchedule"}]},
        });
        let expect = LocalNode {
            pod_cidr: Some("10.42.1.0/24".into()),
            zone: "north".into(),
            eligible: true,
        };
        assert_eq!(own(node), expect);
        let taints = json!([{"key": TO_BE_DELETED, "effect": "NoSchedule"}]);
        assert!(!own(json!({"metadata": {}, "spec": {"taints": taints}})).eligible);
        assert_eq!(own(json!({"metadata": {}})), LocalNode::default());
    }
}
