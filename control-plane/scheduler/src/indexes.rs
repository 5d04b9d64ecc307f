//! Indexes for the queries that plugins make about the whole cluster. Each index is computed once and then updated with every change, so
//! that no decision has to scan all pods.

use std::collections::HashMap;
use std::sync::Arc;

use corev1_helpers::Labels;

use crate::affinity::{Scope, Term, WeightedTerm};
use crate::pod_info::PodInfo;
use crate::selections::{Counts, Selections, Selects};
use crate::selector::Selector;
use crate::topology::{NodeId, Topology};

/// The maximum number of topology keys whose domains are cached.
const TOPOLOGIES_LIMIT: usize = 64;
/// The maximum number of pod sets ([`Group`]s), each defined by namespaces and label selectors, for which the number of pods on each node
/// is cached. The least recently used set is evicted first.
const GROUPS_LIMIT: usize = 1024;

/// A set of pods, defined by namespaces and selectors, that is counted per node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Group {
    /// The pairs of namespaces and label selector that define this group of pods. A pod must match all of them. There is at least one pair.
    pub terms: Vec<(Scope, Selector)>,
    /// Whether terminating pods count as members of this group of pods that label selectors define.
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

/// The scheduler's cluster-wide indexes of topology domains, of pod counts per selector, and of pod affinity terms. They are updated
/// incrementally.
#[derive(Debug, Default)]
pub struct Indexes {
    pub topologies: HashMap<String, Arc<Topology>>,
    pub groups: Selections<Group>,
    /// The required anti-affinity terms of the pods that are already placed on nodes.
    pub anti_affinity: Selections<Term>,
    /// The affinity terms that affect scoring, from the pods that are assigned to nodes. These are all their terms except required
    /// anti-affinity.
    pub weighted_terms: Selections<WeightedTerm>,
}

impl Indexes {
    /// Updates the indexes with a node's current labels. `None` means that the node was removed.
    pub fn set_labels(&mut self, node: NodeId, labels: Option<&Labels>) {
        for (key, topology) in &mut self.topologies {
            let value = labels.and_then(|labels| labels.get(key));
            let topology = Arc::make_mut(topology);
            topology.set(node, value.map(String::as_str));
        }
        // These are computed again when they are asked for.
        self.topologies.retain(|_, topology| !topology.is_outdated());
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

    /// Updates the scheduler's per-node counts of matching pods and of affinity terms. `by` is 1 if `pod` was added to `node`, and -1 if it
    /// was removed.
    pub fn count(&mut self, pod: &PodInfo, node: NodeId, by: i64) {
        self.groups.add_selected(pod.labels(), node, by, |group| group.contains(pod));
        for term in &pod.anti_affinity {
            self.anti_affinity.add(term, node, by);
        }
        for weighted in &pod.weighted_terms {
            self.weighted_terms.add(weighted, node, by);
        }
    }
}
