//! InterPodAffinity: places pods in the same topology domain as certain other pods, or in a different one. The value of a node label
//! defines each domain.
//!
//! Upstream: `pkg/scheduler/framework/plugins/interpodaffinity`.

use std::collections::HashMap;
use std::sync::Arc;

use crate::affinity::Term;
use crate::cache::Cluster;
use crate::cluster_events::ClusterEvents;
use crate::framework::{Cycle, NodeScore, PreFilterResult, Rejection};
use crate::indexes::Group;
use crate::node_info::NodeInfo;
use crate::plugins::POD_AFFINITY_EVENTS;
use crate::pod_info::PodInfo;
use crate::selections::Counts;
use crate::topology::Topology;

/// The number of matching pods in each topology domain of an affinity term.
struct Domains {
    topology: Arc<Topology>,
    pods: Vec<i64>,
}

impl Domains {
    fn new(cluster: &Cluster, key: &str, counts: &Counts) -> Self {
        let topology = cluster.topology(key);
        let pods = counts.by_domain(&topology, |_| true);
        Self { topology, pods }
    }

    /// Returns the number of pods that match a pod affinity term in the topology domain of `node`, or `None` if the node lacks the term's
    /// topology label.
    fn state(&self, node: &NodeInfo) -> Option<i64> {
        Some(self.pods[self.topology.domain(node.id)?])
    }
}

/// The counts of existing pods that the InterPodAffinity filter computes once per pod.
struct PreFilterState<'a> {
    pod: &'a PodInfo,
    cluster: &'a Cluster,
    /// For each required affinity term of the incoming pod, the number of existing pods in each of the term's topology domains. An existing
    /// pod is counted only if it matches all of the required terms.
    near: Vec<Domains>,
    /// For each required anti-affinity term, the number of matching pods in each topology domain.
    far: Vec<Domains>,
    /// The required anti-affinity terms of existing pods that select the incoming pod. Each term comes with the number of existing pods
    /// that have it, per topology domain.
    unwelcome: Vec<(Term, Domains)>,
}

impl<'a> PreFilterState<'a> {
    fn new(pod: &'a PodInfo, cluster: &'a Cluster) -> Self {
        let group = |terms: &[Term]| Group {
            terms: terms.iter().map(|t| (t.scope(&cluster.namespaces), t.selector.clone())).collect(),
            with_terminating: true,
        };
        let near = (!pod.near.is_empty()).then(|| cluster.counts(&group(&pod.near)));
        let near = near.iter().flat_map(|counts| {
            let terms = pod.near.iter();
            terms.map(|term| Domains::new(cluster, &term.topology_key, counts))
        });
        let far = pod.anti_affinity.iter().map(|term| {
            let counts = cluster.counts(&group(std::slice::from_ref(term)));
            Domains::new(cluster, &term.topology_key, &counts)
        });
        let unwelcome = cluster.against(pod).into_iter().map(|(term, counts)| {
            let domains = Domains::new(cluster, &term.topology_key, &counts);
            (term, domains)
        });
        Self { pod, cluster, near: near.collect(), far: far.collect(), unwelcome: unwelcome.collect() }
    }

    fn can_skip(&self) -> bool {
        self.near.is_empty() && self.far.is_empty() && self.unwelcome.is_empty()
    }

    /// Returns whether the affinity term selects the pod.
    fn means(&self, term: &Term, pod: &PodInfo) -> bool {
        term.selects(pod, &self.cluster.namespaces)
    }

    /// Returns the net number of pods matching the predicate `counts` that were added to `node`, compared with the real node. It is nonzero
    /// only if `node` is a copy on which pods were added or removed for a simulation.
    fn change(&self, node: &NodeInfo, counts: impl Fn(&PodInfo) -> bool) -> i64 {
        let changes = node.changes().iter();
        let changes = changes.filter(|(_, other)| counts(other));
        changes.map(|(by, _)| by).sum()
    }

    fn satisfies_affinity(&self, node: &NodeInfo) -> bool {
        let terms = &self.pod.near;
        let matches = |pod: &PodInfo| terms.iter().all(|term| self.means(term, pod));
        let change = self.change(node, matches);
        let state: Option<Vec<i64>> = self.near.iter().map(|d| d.state(node)).collect();
        let Some(state) = state else {
            return false;
        };
        if state.iter().all(|pods| pods + change > 0) {
            return true;
        }
        // The first pod of a group that wants to be together may go wherever the labels are.
        let others = self.near.iter().flat_map(|domains| &domains.pods);
        others.sum::<i64>() + change * self.near.len() as i64 == 0 && matches(self.pod)
    }

    fn satisfies_anti_affinity(&self, node: &NodeInfo) -> bool {
        let mut terms = self.pod.anti_affinity.iter().zip(&self.far);
        terms.all(|(term, domains)| {
            let change = self.change(node, |pod| self.means(term, pod));
            domains.state(node).is_none_or(|pods| pods + change <= 0)
        })
    }

    fn satisfies_existing_anti_affinity(&self, node: &NodeInfo) -> bool {
        let known = self.unwelcome.iter().all(|(term, domains)| {
            let change = self.change(node, |pod| pod.anti_affinity.contains(term));
            domains.state(node).is_none_or(|pods| pods + change <= 0)
        });
        let mut added = node.changes().iter().filter(|(by, _)| *by > 0);
        known
            && added.all(|(_, other)| {
                let mut terms = other.anti_affinity.iter();
                terms.all(|term| !node.labels().contains_key(&term.topology_key) || !self.means(term, self.pod))
            })
    }

    fn check(&self, node: &NodeInfo) -> Result<(), Rejection> {
        if !self.near.is_empty() && !self.satisfies_affinity(node) {
            return Err(Rejection::unresolvable("node(s) didn't match pod affinity rules"));
        }
        if !self.satisfies_anti_affinity(node) {
            return Err(Rejection::unschedulable("node(s) didn't match pod anti-affinity rules"));
        }
        if !self.satisfies_existing_anti_affinity(node) {
            return Err(Rejection::unschedulable("node(s) didn't satisfy existing pods anti-affinity rules"));
        }
        Ok(())
    }
}

pub fn events(pod: &PodInfo) -> ClusterEvents {
    // Who only wants to be far from others is not helped by new ones.
    let company = if pod.near.is_empty() { ClusterEvents::NONE } else { ClusterEvents::POD_ASSIGNED };
    POD_AFFINITY_EVENTS.or(ClusterEvents::NAMESPACE).or(company)
}

pub fn filter(Cycle { pod, cluster, .. }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let state = PreFilterState::new(pod, cluster);
    // Pods that wait for a node may come to trial copies, and may not want this one near them.
    if state.can_skip() && cluster.nominated.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    Ok(PreFilterResult::each(move |node| state.check(node)))
}

/// Scores a node by the weights of the preferred affinity terms that match in its topology domains. Both directions count: the incoming
/// pod's terms that select existing pods, and the existing pods' terms that select the incoming pod. Anti-affinity counts negatively.
pub fn score<'a>(Cycle { pod, cluster, args, .. }: Cycle<'a>, _: &[&'a NodeInfo]) -> Option<NodeScore<'a>> {
    let own = pod.weighted_terms.iter().filter_map(|weighted| Some((weighted, weighted.weight?)));
    let own: Vec<_> = own.collect();
    let mut weights = HashMap::<String, Domains>::new();
    let mut add = |key: &str, counts: &Counts, weight: i64| {
        let domains = Domains::new(cluster, key, counts);
        match weights.get_mut(key) {
            Some(sum) => {
                let sums = sum.pods.iter_mut().zip(domains.pods);
                sums.for_each(|(sum, pods)| *sum += pods * weight);
            }
            None => {
                let pods = domains.pods.iter().map(|pods| pods * weight).collect();
                weights.insert(key.to_owned(), Domains { pods, ..domains });
            }
        }
    };
    for (weighted, weight) in &own {
        let term = &weighted.term;
        let scope = term.scope(&cluster.namespaces);
        let group = Group { terms: vec![(scope, term.selector.clone())], with_terminating: true };
        add(&term.topology_key, &cluster.counts(&group), *weight);
    }
    let args = &args.pod_affinity;
    if !own.is_empty() || !args.ignores_wishes_of_others {
        for (weighted, counts) in cluster.weighted_terms(pod) {
            let weight = weighted.weight.unwrap_or(args.hard_weight);
            add(&weighted.term.topology_key, &counts, weight);
        }
    }
    if weights.is_empty() {
        return None;
    }
    let weights: Vec<Domains> = weights.into_values().collect();
    Some(Box::new(move |node| weights.iter().filter_map(|domains| domains.state(node)).sum()))
}
