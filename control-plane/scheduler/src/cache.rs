//! The scheduler's cache of the cluster: nodes, the pods on them, and assumed pods whose binding is not yet confirmed.
//!
//! It is pure bookkeeping without I/O. The scheduler feeds it from informers and asks it for decisions.
//!
//! Upstream: `pkg/scheduler/backend/cache`.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::sync::Arc;

use api_client::{LabelIndex, ObjectKey, shrink};
use features::Features;
use foldhash::HashMap;
use k8s_openapi::api::core::v1::Node;

use crate::affinity::{Scope, Term, WeightedTerm};
use crate::cluster_events::ClusterEvents;
use crate::devices::Devices;
use crate::images::Images;
use crate::indexes::{Group, Indexes};
use crate::namespaces::Namespaces;
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::preemption::{Budgets, Nominator, Priorities};
use crate::selections::Counts;
use crate::storage::Storage;
use crate::topology::{NodeId, Topology};
use crate::workloads::Workloads;

/// A pod and the name of the node that it is counted on.
type Placed = (Arc<PodInfo>, String);

/// An entry in the index of pods by label: a pod and its node. Entries are compared by the address of the pod's `Arc`.
#[derive(Clone, Debug)]
struct Indexed(Arc<PodInfo>, NodeId);

impl Ord for Indexed {
    fn cmp(&self, other: &Self) -> Ordering {
        Arc::as_ptr(&self.0).cmp(&Arc::as_ptr(&other.0))
    }
}

impl PartialOrd for Indexed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Indexed {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Indexed {}

/// The scheduler's view of the cluster: the nodes with their pods, and the other state that plugins need.
#[derive(Debug)]
pub struct Cluster {
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
    nodes: Vec<NodeInfo>,
    by_name: HashMap<String, usize>,
    by_id: HashMap<NodeId, usize>,
    /// The entries for nodes that have pods assigned but do not exist, because they were deleted or are not yet created.
    lost: HashMap<String, NodeInfo>,
    /// Indexes into `nodes`, in the order in which nodes are evaluated. It is cleared when nodes are added, removed or moved.
    order: Vec<usize>,
    /// The pods that are assigned to a node or assumed on one, each with that node's name, by namespace and pod name.
    placed: HashMap<String, HashMap<String, Placed>>,
    by_label: LabelIndex<Indexed>,
    indexes: RefCell<Indexes>,
    free_ids: Vec<NodeId>,
    next_id: NodeId,
    /// A counter that increases whenever a node changes.
    version: u64,
    pub images: Images,
    pub namespaces: Namespaces,
    pub workloads: Workloads,
    pub storage: Storage,
    pub devices: Devices,
    pub nominated: Nominator,
    pub budgets: Budgets,
    pub priorities: Priorities,
    /// The queued pods that may become schedulable through the cluster change that is being applied, each with the cluster events that
    /// concern it. That change causes no other pod to be retried.
    pub woken: Vec<(ObjectKey, ClusterEvents)>,
}

impl Cluster {
    /// Returns a cluster without nodes and pods.
    pub fn new(features: Features) -> Self {
        Self {
            features,
            nodes: Vec::new(),
            by_name: HashMap::default(),
            by_id: HashMap::default(),
            lost: HashMap::default(),
            order: Vec::new(),
            placed: HashMap::default(),
            by_label: LabelIndex::default(),
            indexes: RefCell::default(),
            free_ids: Vec::new(),
            next_id: NodeId::default(),
            version: 0,
            images: Images::default(),
            namespaces: Namespaces::default(),
            workloads: Workloads::default(),
            storage: Storage::default(),
            devices: Devices::default(),
            nominated: Nominator::default(),
            budgets: Budgets::default(),
            priorities: Priorities::default(),
            woken: Vec::new(),
        }
    }

    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &NodeInfo> + Clone {
        self.nodes.iter()
    }

    /// Computes the order in which nodes are evaluated: round-robin over the zones.
    pub fn arrange(&mut self) {
        if self.order.len() == self.nodes.len() {
            return;
        }
        let mut zones = HashMap::<_, usize>::default();
        let mut rounds: Vec<(usize, usize)> = Vec::with_capacity(self.nodes.len());
        for (at, node) in self.nodes.iter().enumerate() {
            let labels = node.labels();
            let label = |key: &str| labels.get(key).map(String::as_str);
            let region = label("topology.kubernetes.io/region");
            let zone = label("topology.kubernetes.io/zone");
            let round = zones.entry((region, zone)).or_default();
            rounds.push((*round, at));
            *round += 1;
        }
        rounds.sort_unstable();
        self.order = rounds.into_iter().map(|(_, at)| at).collect();
    }

    /// Iterates over all nodes in evaluation order, beginning at position `start` and wrapping around.
    pub fn nodes_from(&self, start: usize) -> impl Iterator<Item = &NodeInfo> {
        debug_assert_eq!(self.order.len(), self.nodes.len(), "not arranged");
        let (first, last) = self.order.split_at(start % self.order.len().max(1));
        last.iter().chain(first).map(|at| &self.nodes[*at])
    }

    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.by_name.get(name).map(|at| &self.nodes[*at])
    }

    pub fn node_by_id(&self, id: NodeId) -> Option<&NodeInfo> {
        self.by_id.get(&id).map(|at| &self.nodes[*at])
    }

    /// Returns the pod with this key, if the cache counts it on a node.
    pub fn counted(&self, key: &ObjectKey) -> Option<&Arc<PodInfo>> {
        let (pod, _) = self.placed.get(&key.namespace)?.get(&key.name)?;
        Some(pod)
    }

    /// Returns whether the cache holds, on any node, a pod with the same namespace and name as `pod` but a different UID.
    pub fn has_successor(&self, pod: &PodInfo) -> bool {
        self.counted(&pod.key).is_some_and(|other| other.uid != pod.uid)
    }

    /// Returns the node to which the pod `key` is assigned in this cache. Returns `None` if the pod is not assigned or its node is unknown.
    pub fn node_of(&self, key: &ObjectKey) -> Option<&NodeInfo> {
        let (_, node) = self.placed.get(&key.namespace)?.get(&key.name)?;
        self.node(node)
    }

    /// Returns a number that changes whenever a node or its pods change.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Invalidates the cached results for every node, after a change that affects all of them.
    pub fn invalidate_nodes(&mut self) {
        self.version += 1;
        self.nodes.iter_mut().for_each(|node| node.version = self.version);
    }

    /// Returns the topology domains of the node label `key`.
    pub fn topology(&self, key: &str) -> Arc<Topology> {
        let mut indexes = self.indexes.borrow_mut();
        if let Some(topology) = indexes.topologies.get(key) {
            return topology.clone();
        }
        let mut topology = Topology::default();
        for node in &self.nodes {
            topology.set(node.id, node.labels().get(key).map(String::as_str));
        }
        let topology = Arc::new(topology);
        indexes.remember_topology(key, topology.clone());
        topology
    }

    /// Returns, for each node, the number of its pods that match the namespaces and selectors of `group`.
    pub fn counts(&self, group: &Group) -> Arc<Counts> {
        let mut indexes = self.indexes.borrow_mut();
        if let Some(counts) = indexes.groups.get(group) {
            return counts;
        }
        let mut counts = Counts::default();
        let (scope, selector) = &group.terms[0];
        let required = Vec::from_iter(selector.required());
        let count = |namespace: &String| {
            for Indexed(pod, node) in self.by_label.candidates(namespace, &required) {
                if group.contains(pod) {
                    counts.add(*node, 1);
                }
            }
        };
        match scope {
            Scope::All => self.placed.keys().for_each(count),
            Scope::Named(names) => names.iter().for_each(count),
        }
        let counts = Arc::new(counts);
        indexes.remember_group(group.clone(), counts.clone());
        counts
    }

    /// Returns the required anti-affinity terms of existing pods that match `pod`. Each term comes with the number of existing pods on each
    /// node that have this term.
    pub fn against(&self, pod: &PodInfo) -> Vec<(Term, Arc<Counts>)> {
        let indexes = self.indexes.borrow();
        let terms = indexes.anti_affinity.candidates(pod.labels());
        let terms = terms.filter(|(term, _)| term.selects(pod, &self.namespaces));
        terms.map(|(t, counts)| (t.clone(), counts.clone())).collect()
    }

    /// Returns the weighted pod affinity terms of existing pods that match `pod`. Each term comes with the number of existing pods on each
    /// node that have this term.
    pub fn weighted_terms(&self, pod: &PodInfo) -> Vec<(WeightedTerm, Arc<Counts>)> {
        let indexes = self.indexes.borrow();
        let weighted_terms = indexes.weighted_terms.candidates(pod.labels());
        let weighted_terms = weighted_terms.filter(|(weighted, _)| weighted.term.selects(pod, &self.namespaces));
        weighted_terms.map(|(w, counts)| (w.clone(), counts.clone())).collect()
    }

    fn id_of(&self, name: &str) -> Option<NodeId> {
        let lost = || self.lost.get(name);
        self.node(name).or_else(lost).map(|node| node.id)
    }

    pub fn set_node(&mut self, node: Arc<Node>) {
        let name = node.metadata.name.clone().unwrap_or_default();
        let at = match self.by_name.get(&name) {
            Some(at) => *at,
            None => {
                let lost = self.lost.remove(&name);
                let info = lost.unwrap_or_else(|| self.new_node(&name));
                self.by_name.insert(name, self.nodes.len());
                self.by_id.insert(info.id, self.nodes.len());
                self.nodes.push(info);
                self.nodes.len() - 1
            }
        };
        self.version += 1;
        let info = &mut self.nodes[at];
        let old = info.node.replace(node.clone());
        let labels = &node.metadata.labels;
        if old.as_ref().is_none_or(|o| o.metadata.labels != *labels) {
            self.order.clear();
            let mut indexes = self.indexes.borrow_mut();
            indexes.set_labels(info.id, labels.as_ref());
        }
        self.images.change(info.id, old.as_deref(), Some(&node));
        info.set_node(node);
        info.version = self.version;
    }

    fn new_node(&mut self, name: &str) -> NodeInfo {
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.next_id += 1;
            self.next_id - 1
        });
        NodeInfo::new(name, id)
    }

    /// Removes a deleted node. Its pods are still counted until they are deleted as well.
    pub fn remove_node(&mut self, name: &str) {
        let Some(at) = self.by_name.remove(name) else {
            return;
        };
        self.order.clear();
        self.version += 1;
        let mut info = self.nodes.swap_remove(at);
        self.by_id.remove(&info.id);
        if let Some(moved) = self.nodes.get(at) {
            self.by_name.insert(moved.name.clone(), at);
            self.by_id.insert(moved.id, at);
        }
        self.indexes.borrow_mut().set_labels(info.id, None);
        self.images.change(info.id, info.node.as_deref(), None);
        if info.pods.is_empty() {
            self.free_ids.push(info.id);
        } else {
            info.unset_node();
            self.lost.insert(name.to_owned(), info);
        }
    }

    /// Records in the scheduler's cache that the pod is assigned to `node`. If the cache had the pod on another node, the pod is removed
    /// from there.
    pub fn add_pod(&mut self, pod: Arc<PodInfo>, node: &str) {
        self.remove_pod(&pod.key);
        if self.id_of(node).is_none() {
            let info = self.new_node(node);
            self.lost.insert(node.to_owned(), info);
        }
        let there = self.placed.entry(pod.key.namespace.clone()).or_default();
        there.insert(pod.key.name.clone(), (pod.clone(), node.to_owned()));
        self.storage.add_pod(&pod, node);
        self.priorities.add(pod.priority);
        self.version += 1;
        let info = match self.by_name.get(node) {
            Some(at) => &mut self.nodes[*at],
            None => self.lost.get_mut(node).expect("made above"),
        };
        self.indexes.borrow_mut().count(&pod, info.id, 1);
        let indexed = Indexed(pod.clone(), info.id);
        self.by_label.insert(&pod.key.namespace, pod.labels(), &indexed);
        info.add_pod(pod);
        info.version = self.version;
    }

    /// Removes the pod from its node, and returns whether it was counted on any.
    pub fn remove_pod(&mut self, key: &ObjectKey) -> bool {
        let Some(there) = self.placed.get_mut(&key.namespace) else {
            return false;
        };
        let Some((pod, node)) = there.remove(&key.name) else {
            return false;
        };
        shrink(there);
        if there.is_empty() {
            self.placed.remove(&key.namespace);
        }
        self.storage.remove(&pod, &node);
        self.priorities.remove(pod.priority);
        self.version += 1;
        let info = match self.by_name.get(&node) {
            Some(at) => &mut self.nodes[*at],
            None => self.lost.get_mut(&node).expect("a pod's node is known"),
        };
        info.remove_pod(key);
        info.version = self.version;
        self.indexes.borrow_mut().count(&pod, info.id, -1);
        let indexed = Indexed(pod.clone(), info.id);
        self.by_label.remove(&key.namespace, pod.labels(), &indexed);
        if info.node.is_none() && info.pods.is_empty() {
            self.free_ids.push(info.id);
            self.lost.remove(&node);
        }
        true
    }
}
