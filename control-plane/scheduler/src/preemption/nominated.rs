//! Pods that are nominated for a node whose victims are still terminating.
//!
//! Upstream: `pkg/scheduler/backend/queue/nominator.go`.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::ObjectKey;

use crate::pod_info::PodInfo;

/// Which pods wait for which node.
#[derive(Debug, Default)]
pub struct Nominator {
    by_node: HashMap<String, HashMap<ObjectKey, Arc<PodInfo>>>,
    nodes: HashMap<ObjectKey, String>,
}

impl Nominator {
    /// An empty name says that the pod waits for no node any more.
    pub fn set(&mut self, pod: Arc<PodInfo>, node: &str) {
        self.remove(&pod.key);
        if node.is_empty() {
            return;
        }
        self.nodes.insert(pod.key.clone(), node.to_owned());
        let there = self.by_node.entry(node.to_owned()).or_default();
        there.insert(pod.key.clone(), pod);
    }

    /// Returns whether the pod waited for a node.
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

    /// The node that the pod waits for.
    pub fn node_of(&self, key: &ObjectKey) -> Option<&str> {
        self.nodes.get(key).map(String::as_str)
    }

    /// Pods at least as important as `pod` that wait for the node: the pod must not take their resources.
    pub fn ahead_of(&self, pod: &PodInfo, node: &str) -> Vec<Arc<PodInfo>> {
        let there = self.by_node.get(node).into_iter().flatten();
        let ahead = there.filter(|(key, p)| **key != pod.key && p.priority >= pod.priority);
        ahead.map(|(_, p)| p.clone()).collect()
    }

    /// Less important pods that wait for the node: they lose their nomination.
    pub fn behind(&self, pod: &PodInfo, node: &str) -> Vec<ObjectKey> {
        let there = self.by_node.get(node).into_iter().flatten();
        let behind = there.filter(|(_, p)| p.priority < pod.priority);
        behind.map(|(key, _)| key.clone()).collect()
    }
}
