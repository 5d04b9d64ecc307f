//! Tracks the pods that have preempted other pods and are nominated for a node, while the preempted pods on that node are still
//! terminating.
//!
//! Upstream: `pkg/scheduler/backend/queue/nominator.go`.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::ObjectKey;

use crate::pod_info::PodInfo;

/// The pods that are nominated for each node.
#[derive(Debug, Default)]
pub struct Nominator {
    by_node: HashMap<String, HashMap<ObjectKey, Arc<PodInfo>>>,
    nodes: HashMap<ObjectKey, String>,
}

impl Nominator {
    /// Nominates the pod for `node`. An empty name clears its nomination.
    pub fn set(&mut self, pod: Arc<PodInfo>, node: &str) {
        self.remove(&pod.key);
        if node.is_empty() {
            return;
        }
        self.nodes.insert(pod.key.clone(), node.to_owned());
        let there = self.by_node.entry(node.to_owned()).or_default();
        there.insert(pod.key.clone(), pod);
    }

    /// Clears the pod's nomination, and returns whether it had one.
    pub fn remove(&mut self, key: &ObjectKey) -> bool {
        let Some(node) = self.nodes.remove(key) else {
            return false;
        };
        if let Some(there) = self.by_node.get_mut(&node) {
            there.remove(key);
            if there.is_empty() {
                self.by_node.remove(&node);
            }
        }
        true
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the node that the pod is nominated for.
    pub fn node_of(&self, key: &ObjectKey) -> Option<&str> {
        self.nodes.get(key).map(String::as_str)
    }

    /// Returns the other pods that are nominated for the node and whose priority is at least that of `pod`. The resources that they need
    /// there are not available to `pod`.
    pub fn ahead_of(&self, pod: &PodInfo, node: &str) -> Vec<Arc<PodInfo>> {
        let there = self.by_node.get(node).into_iter().flatten();
        let ahead = there.filter(|(key, p)| **key != pod.key && p.priority >= pod.priority);
        ahead.map(|(_, p)| p.clone()).collect()
    }

    /// Returns the pods of lower priority that are nominated for the node. They lose their nomination when `pod` preempts there.
    pub fn behind(&self, pod: &PodInfo, node: &str) -> Vec<ObjectKey> {
        let there = self.by_node.get(node).into_iter().flatten();
        let behind = there.filter(|(_, p)| p.priority < pod.priority);
        behind.map(|(key, _)| key.clone()).collect()
    }
}
