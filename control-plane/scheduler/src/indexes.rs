//! What plugins ask about the whole cluster. Each index is computed once, and then kept current with every change, so
//! that no decision has to look at all pods.

use std::collections::HashMap;
use std::sync::Arc;

use corev1_helpers::Labels;

use crate::affinity::{Scope, Term, WeightedTerm};
use crate::pod_info::PodInfo;
use crate::selections::{Counts, Selections, Selects};
use crate::selector::Selector;
use crate::topology::{NodeId, Topology};

/// Labels whose domains are remembered.
const TOPOLOGIES_LIMIT: usize = 64;
/// Groups whose pods are counted; the one unused for the longest goes first.
const GROUPS_LIMIT: usize = 1024;

/// Pods that are counted together.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Group {
    /// All of them must hold; at least one.
    pub terms: Vec<(Scope, Selector)>,
    /// Whether pods that are being deleted count.
    pub with_terminating: bool,
}

impl Group {
    pub fn contains(&self, pod: &PodInfo) -> bool {
        let holds = |(scope, selector): &(Scope, Selector)| {
            scope.contains(&pod.key.namespace) && selector.matches(pod.labels())
        };
        (self.with_terminating || !pod.is_terminating()) && self.terms.iter().all(holds)
    }
}

impl Selects for Group {
    fn selector(&self) -> &Selector {
        &self.terms[0].1
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct Indexes {
    pub topologies: HashMap<String, Arc<Topology>>,
    pub groups: Selections<Group>,
    /// Required anti-affinity of the pods on nodes.
    pub anti_affinity: Selections<Term>,
    /// The other affinity terms of the pods on nodes.
    pub weighted_terms: Selections<WeightedTerm>,
}

impl Indexes {
    /// The node has these labels now, or is gone.
    pub fn set_labels(&mut self, node: NodeId, labels: Option<&Labels>) {
        for (key, topology) in &mut self.topologies {
            let value = labels.and_then(|labels| labels.get(key));
            let topology = Arc::make_mut(topology);
            topology.set(node, value.map(String::as_str));
        }
        // These are computed again when they are asked for.
        self.topologies
            .retain(|_, topology| !topology.is_outdated());
    }

    pub fn remember_topology(&mut self, key: &str, topology: Arc<Topology>) {
        if self.topologies.len() >= TOPOLOGIES_LIMIT {
            self.topologies.clear();
        }
        self.topologies.insert(key.to_owned(), topology);
    }

    pub fn remember_group(&mut self, group: Group, counts: Arc<Counts>) {
        if self.groups.len() >= GROUPS_LIMIT {
            self.groups.remove_oldest();
        }
        self.groups.insert(group, counts);
    }

    /// The pod came to the node (`by` 1) or left it (-1).
    pub fn count(&mut self, pod: &PodInfo, node: NodeId, by: i64) {
        self.groups
            .add_selected(pod.labels(), node, by, |group| group.contains(pod));
        for term in &pod.anti_affinity {
            self.anti_affinity.add(term, node, by);
        }
        for weighted in &pod.weighted_terms {
            self.weighted_terms.add(weighted, node, by);
        }
    }
}
