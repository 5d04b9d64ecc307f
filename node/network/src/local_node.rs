//! The fields of this node's Node object that the cluster sets. They are kept on disk, so that the pod network comes up before a master
//! responds.
//!
//! Upstream: `pkg/proxy/node.go`.

use std::path::Path;

use corev1_helpers::{Labels, k3s_load_balancer};
use file_util::atomic_file;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

/// The name of the file in the agent's directory that stores the `LocalNode`.
const FILE: &str = "node.json";
/// The label that names a node's zone.
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The label that excludes a node from external load balancers.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The node label that, with the value `true`, makes the node serve LoadBalancer Services at all its addresses, as a node of k3s does.
const ALL_ADDRESSES: &str = "xebec.io/load-balancer-all-addresses";
/// The taint with which the cluster autoscaler marks nodes that it is about to remove.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

/// The settings that the node's network reads from this node's Node object, such as its pod CIDRs and its zone. Other components write them
/// to the Node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct LocalNode {
    /// The node's pod CIDRs, once they are assigned: one for each IP family, the primary first.
    pub pod_cidrs: Vec<IpNet>,
    /// The node's zone, or empty if it has none.
    pub zone: String,
    /// Whether load balancers may send new connections to this node.
    pub eligible: bool,
    /// Whether the node is labelled not to announce the addresses of load balancers.
    pub excluded: bool,
    /// Whether the node is labelled to serve load balancers at all its addresses.
    pub serves_all_addresses: bool,
    /// The labels by which a load balancer chooses its nodes.
    pub balancer_labels: Labels,
}

impl Default for LocalNode {
    fn default() -> LocalNode {
        LocalNode {
            pod_cidrs: Vec::new(),
            zone: String::new(),
            eligible: true,
            excluded: false,
            serves_all_addresses: false,
            balancer_labels: Labels::new(),
        }
    }
}

/// The format of `node.json`. A file that version 0.2 wrote has only `podCidr`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Stored {
    pod_cidr: Option<String>,
    pod_cidrs: Vec<String>,
    zone: String,
    eligible: Option<bool>,
    excluded: bool,
    serves_all_addresses: bool,
    balancer_labels: Labels,
}

impl From<Stored> for LocalNode {
    fn from(stored: Stored) -> LocalNode {
        LocalNode {
            pod_cidrs: pod_cidrs(&stored.pod_cidrs, &stored.pod_cidr),
            zone: stored.zone,
            excluded: stored.excluded,
            serves_all_addresses: stored.serves_all_addresses,
            balancer_labels: stored.balancer_labels,
            eligible: stored.eligible.unwrap_or(true),
        }
    }
}

impl From<LocalNode> for Stored {
    fn from(node: LocalNode) -> Stored {
        Stored {
            pod_cidr: node.pod_cidrs.first().map(IpNet::to_string),
            pod_cidrs: node.pod_cidrs.iter().map(IpNet::to_string).collect(),
            zone: node.zone,
            excluded: node.excluded,
            serves_all_addresses: node.serves_all_addresses,
            balancer_labels: node.balancer_labels,
            eligible: Some(node.eligible),
        }
    }
}

/// Parses the list of pod CIDRs, or the single pod CIDR if the list is empty.
fn pod_cidrs(list: &[String], single: &Option<String>) -> Vec<IpNet> {
    let texts = if list.is_empty() { single.as_slice() } else { list };
    texts.iter().filter_map(|text| text.parse().ok()).collect()
}

impl LocalNode {
    /// Returns the node's pod CIDRs joined by commas, as the container runtime expects them, or `None` if the node has none.
    pub fn pod_cidr_text(&self) -> Option<String> {
        let texts: Vec<_> = self.pod_cidrs.iter().map(IpNet::to_string).collect();
        (!texts.is_empty()).then(|| texts.join(","))
    }

    fn of(node: &Node) -> LocalNode {
        let (metadata, spec) = (&node.metadata, node.spec.as_ref());
        let zone = metadata.labels.as_ref().and_then(|l| l.get(ZONE_LABEL));
        let mut taints = spec.and_then(|s| s.taints.as_ref()).into_iter().flatten();
        LocalNode {
            pod_cidrs: spec
                .map_or_else(Vec::new, |s| pod_cidrs(s.pod_cidrs.as_deref().unwrap_or_default(), &s.pod_cidr)),
            zone: zone.cloned().unwrap_or_default(),
            excluded: metadata.labels.iter().any(|l| l.contains_key(EXCLUDED)),
            serves_all_addresses: metadata
                .labels
                .iter()
                .any(|l| l.get(ALL_ADDRESSES).is_some_and(|value| value == "true")),
            balancer_labels: metadata.labels.as_ref().map(k3s_load_balancer::node_labels).unwrap_or_default(),
            eligible: metadata.deletion_timestamp.is_none() && !taints.any(|t| t.key == TO_BE_DELETED),
        }
    }

    /// Returns the `LocalNode` for a newer Node object. If that object has no pod CIDRs, the current CIDRs are kept, since running pods
    /// have addresses from them.
    pub fn updated(&self, node: &Node) -> LocalNode {
        let mut now = LocalNode::of(node);
        if now.pod_cidrs.is_empty() {
            now.pod_cidrs.clone_from(&self.pod_cidrs);
        }
        now
    }

    /// Loads the saved state. A missing or unreadable file is treated as if nothing were known.
    pub fn load(agent_dir: &Path) -> LocalNode {
        let text = std::fs::read(agent_dir.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Saves these Node fields to their file in `agent_dir`, unless the file already has them. If the disk is full, the next call tries
    /// again.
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
    fn saved_pod_cidr_is_kept_across_a_restart_even_if_the_node_object_no_longer_has_one() {
        let directory = tempfile::tempdir().unwrap();
        let node = |cidr: Option<&str>| -> Node {
            serde_json::from_value(json!({"metadata": {}, "spec": {"podCIDR": cidr}})).unwrap()
        };
        let first = LocalNode::load(directory.path()).updated(&node(Some("10.42.1.0/24")));
        first.save(directory.path());
        let again = LocalNode::load(directory.path());
        assert_eq!(again.updated(&node(None)), first);
        let moved = again.updated(&node(Some("10.42.2.0/24")));
        assert_eq!(moved.pod_cidr_text().as_deref(), Some("10.42.2.0/24"));
    }

    #[test]
    fn pod_cidr_zone_and_load_balancer_eligibility_are_read_from_the_node_object() {
        let own = |node: serde_json::Value| {
            let node = serde_json::from_value(node).expect("a node");
            LocalNode::of(&node)
        };
        let node = json!({
            "metadata": {"labels": {"topology.kubernetes.io/zone": "north"}},
            "spec": {"podCIDR": "10.42.1.0/24", "taints": [{"key": "other", "effect": "NoSchedule"}]},
        });
        let expect = LocalNode {
            pod_cidrs: vec!["10.42.1.0/24".parse().unwrap()],
            zone: "north".into(),
            eligible: true,
            excluded: false,
            serves_all_addresses: false,
            balancer_labels: Labels::new(),
        };
        assert_eq!(own(node), expect);
        let taints = json!([{"key": TO_BE_DELETED, "effect": "NoSchedule"}]);
        assert!(!own(json!({"metadata": {}, "spec": {"taints": taints}})).eligible);
        assert_eq!(own(json!({"metadata": {}})), LocalNode::default());
    }

    #[test]
    fn saved_node_state_is_compatible_with_versions_that_support_only_one_pod_cidr() {
        let old = json!({"podCidr": "10.42.1.0/24", "zone": "north", "eligible": false});
        let mut node: LocalNode = serde_json::from_value(old).unwrap();
        assert_eq!(node.pod_cidr_text().as_deref(), Some("10.42.1.0/24"));
        assert!(!node.eligible);
        node.pod_cidrs.push("fd42:0:0:1::/64".parse().unwrap());
        let new = serde_json::to_value(&node).unwrap();
        assert_eq!(new["podCidr"], "10.42.1.0/24");
        assert_eq!(serde_json::from_value::<LocalNode>(new).unwrap(), node);
    }
}
