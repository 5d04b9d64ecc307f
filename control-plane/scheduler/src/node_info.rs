//! A node with its assigned and assumed pods, and the resources that they use.
//!
//! Upstream: `pkg/scheduler/framework/types.go`.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::{ObjectKey, shrink};
use corev1_helpers::Labels;
use k8s_openapi::api::core::v1::{Node, Taint};

use crate::pod_info::{HostPort, PodInfo};
use crate::resources::Resources;
use crate::topology::NodeId;

static NO_LABELS: Labels = Labels::new();

/// A node, as the scheduler sees it.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    pub id: NodeId,
    /// A number that changes whenever the node or its pods change.
    pub version: u64,
    pub unschedulable: bool,
    pub taints: Vec<Taint>,
    pub allocatable: Resources,
    pub requested: Resources,
    pub scored: Resources,
    pub host_ports: Vec<HostPort>,
    pub name: String,
    /// The Node object, or `None` while only the node's pods are known.
    pub node: Option<Arc<Node>>,
    pub pods: HashMap<ObjectKey, Arc<PodInfo>>,
    /// If this is a copy of a node on which the scheduler tentatively adds or removes pods, the pods that were added (1) or removed (-1).
    /// It is `None` for the real node.
    changes: Option<Vec<(i64, Arc<PodInfo>)>>,
}

impl NodeInfo {
    pub fn new(name: &str, id: NodeId) -> Self {
        Self {
            id,
            version: 0,
            unschedulable: false,
            taints: Vec::new(),
            allocatable: Resources::default(),
            requested: Resources::default(),
            scored: Resources::default(),
            host_ports: Vec::new(),
            name: name.to_owned(),
            node: None,
            pods: HashMap::new(),
            changes: None,
        }
    }

    /// Returns a trial copy, on which pods can be added or removed to see how filters would evaluate the node.
    pub fn trial(&self) -> Self {
        Self { changes: Some(self.changes().to_vec()), ..self.clone() }
    }

    /// Returns the pods that were added (1) to or removed (-1) from this copy of a node since [`Self::trial`] made it. Filters that count
    /// pods across the cluster adjust their counts accordingly.
    pub fn changes(&self) -> &[(i64, Arc<PodInfo>)] {
        self.changes.as_deref().unwrap_or_default()
    }

    fn record_change(&mut self, change: i64, pod: &Arc<PodInfo>) {
        let Some(changes) = &mut self.changes else {
            return;
        };
        let opposite = |(other, p): &(i64, Arc<PodInfo>)| *other == -change && p.key == pod.key;
        match changes.iter().position(opposite) {
            Some(at) => drop(changes.swap_remove(at)),
            None => changes.push((change, pod.clone())),
        }
    }

    pub fn set_node(&mut self, node: Arc<Node>) {
        let allocatable = node.status.as_ref().and_then(|s| s.allocatable.as_ref());
        self.allocatable = allocatable.map(Resources::from_map).unwrap_or_default();
        let spec = node.spec.as_ref();
        self.unschedulable = spec.and_then(|s| s.unschedulable).unwrap_or(false);
        self.taints = spec.and_then(|s| s.taints.clone()).unwrap_or_default();
        self.node = Some(node);
    }

    /// Clears the Node object after the node was deleted.
    pub fn unset_node(&mut self) {
        self.node = None;
        self.allocatable = Resources::default();
    }

    pub fn labels(&self) -> &Labels {
        self.node.as_ref().and_then(|n| n.metadata.labels.as_ref()).unwrap_or(&NO_LABELS)
    }

    pub fn add_pod(&mut self, pod: Arc<PodInfo>) {
        self.remove_pod(&pod.key);
        self.record_change(1, &pod);
        self.requested.add(&pod.requests);
        self.scored.add(&pod.non_zero_requests);
        self.host_ports.extend(pod.host_ports.iter().cloned());
        self.pods.insert(pod.key.clone(), pod);
    }

    pub fn remove_pod(&mut self, key: &ObjectKey) -> Option<Arc<PodInfo>> {
        let pod = self.pods.remove(key)?;
        shrink(&mut self.pods);
        self.record_change(-1, &pod);
        if self.requested.is_saturated() || self.scored.is_saturated() {
            (self.requested, self.scored) = Default::default();
            for other in self.pods.values() {
                self.requested.add(&other.requests);
                self.scored.add(&other.non_zero_requests);
            }
        } else {
            self.requested.subtract(&pod.requests);
            self.scored.subtract(&pod.non_zero_requests);
        }
        if !pod.host_ports.is_empty() {
            let others = self.pods.values().flat_map(|other| &other.host_ports);
            self.host_ports = others.cloned().collect();
        }
        Some(pod)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn requests_of_a_node_are_right_again_after_a_pod_that_made_their_sum_overflow() {
        let mut node = NodeInfo::new("n", NodeId::default());
        for (name, memory) in [("small", "100"), ("huge", "8Ei")] {
            let container = json!({"name": "c", "resources": {"requests": {"memory": memory}}});
            let pod = json!({"metadata": {"namespace": "ns", "name": name}, "spec": {"containers": [container]}});
            node.add_pod(Arc::new(PodInfo::new(Arc::new(serde_json::from_value(pod).expect("a pod")))));
        }
        node.remove_pod(&ObjectKey::new("ns", "huge"));
        assert_eq!((node.requested.memory, node.scored.memory), (100, 100));
    }
}
