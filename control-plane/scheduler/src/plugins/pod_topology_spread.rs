//! PodTopologySpread: spreads pods by their own constraints, or by the default constraints if they have none.
//!
//! Upstream: `pkg/scheduler/framework/plugins/podtopologyspread`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use features::KubernetesVersion;

use crate::affinity::Scope;
use crate::cache::Cluster;
use crate::framework::{Cycle, NodeScore, PreFilterResult, Rejection};
use crate::indexes::Group;
use crate::node_info::NodeInfo;
use crate::plugins::{node_affinity, taint_toleration};
use crate::pod_info::PodInfo;
use crate::selections::Counts;
use crate::spread::Constraint;
use crate::topology::{NodeId, Topology};

const NOT_MATCHED: &str = "node(s) didn't match pod topology spread constraints";
const NO_LABEL: &str = "node(s) didn't match pod topology spread constraints (missing required label)";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// Returns the pod's hard topology spread constraints if `is_hard` is set, and otherwise its soft ones. A pod without any constraints gets
/// the defaults of its scheduling profile. Those apply to the pods that are selected by the pod's Services and by its owning controller.
fn constraints(cycle: Cycle<'_>, is_hard: bool) -> Vec<Cow<'_, Constraint>> {
    let Cycle { pod, cluster, args } = cycle;
    if !pod.spread.is_empty() {
        let own = pod.spread.iter().filter(|c| c.is_hard == is_hard);
        return own.map(Cow::Borrowed).collect();
    }
    let defaults = args.spread.defaults.iter().filter(|c| c.is_hard == is_hard);
    let defaults: Vec<_> = defaults.collect();
    if defaults.is_empty() {
        return Vec::new();
    }
    let Some(selector) = cluster.workloads.selector(pod) else {
        return Vec::new();
    };
    let with_selector = defaults
        .into_iter()
        .map(|constraint| Cow::Owned(Constraint { selector: selector.clone(), ..constraint.clone() }));
    with_selector.collect()
}

/// A topology spread constraint with the counts of the pods that it selects.
struct ConstraintState<'a> {
    constraint: Cow<'a, Constraint>,
    topology: Arc<Topology>,
    counts: Arc<Counts>,
    group: Group,
}

impl<'a> ConstraintState<'a> {
    fn new(constraint: Cow<'a, Constraint>, pod: &PodInfo, cluster: &Cluster) -> Self {
        let namespace = BTreeSet::from([pod.key.namespace.clone()]);
        let group =
            Group { terms: vec![(Scope::Named(namespace), constraint.selector.clone())], with_terminating: false };
        // In 1.36, as upstream has it, a selector for all pods counts none.
        let counts = if constraint.selector.selects_everything() && !cluster.features.since(KubernetesVersion::V1_37) {
            Arc::default()
        } else {
            cluster.counts(&group)
        };
        Self { topology: cluster.topology(&constraint.topology_key), constraint, counts, group }
    }

    /// Returns whether the pods on `node` count towards this topology spread constraint of `pod`, according to the constraint's node
    /// affinity and taint policies.
    fn includes(&self, pod: &PodInfo, node: &NodeInfo) -> bool {
        (!self.constraint.honors_affinity || node_affinity::suits(pod, node))
            && (!self.constraint.honors_taints || taint_toleration::suits(pod, node))
    }

    /// Returns whether the constraint's node inclusion policies may exclude some nodes for this pod.
    fn has_constraints(&self, pod: &PodInfo) -> bool {
        self.constraint.honors_taints || (self.constraint.honors_affinity && node_affinity::has_constraints(pod))
    }
}

/// The number of matching pods in each topology domain of a `DoNotSchedule` spread constraint. It is `None` for a domain without an
/// eligible node.
type Domains = Vec<Option<i64>>;

/// Returns a predicate that says whether a node's pods count towards the topology spread constraint `known[at]`. If `all_labels` is set, a
/// node counts only if it has the topology labels of all constraints in `known`.
fn included(known: &[ConstraintState<'_>], at: usize, cycle: Cycle<'_>, all_labels: bool) -> impl Fn(NodeId) -> bool {
    let has_constraints = known[at].has_constraints(cycle.pod);
    move |id| {
        let suits = |node| known[at].includes(cycle.pod, node);
        (!all_labels || known.iter().all(|k| k.topology.domain(id).is_some()))
            && (!has_constraints || cycle.cluster.node_by_id(id).is_some_and(suits))
    }
}

fn domains(known: &[ConstraintState<'_>], at: usize, cycle: Cycle<'_>) -> Domains {
    let included = included(known, at, cycle, true);
    let topology = &known[at].topology;
    let pods = known[at].counts.by_domain(topology, &included);
    let mut domains = vec![None; topology.len()];
    for (node, domain) in topology.nodes() {
        if domains[domain].is_none() && included(node) {
            domains[domain] = Some(pods[domain]);
        }
    }
    domains
}

/// Returns the net number of matching pods that were hypothetically added to (positive) or removed from (negative) this copy of a node. The
/// pod count of the node's topology domain must be adjusted by that number.
fn change(known: &ConstraintState<'_>, pod: &PodInfo, node: &NodeInfo) -> i64 {
    if node.changes().is_empty() || !known.includes(pod, node) {
        return 0;
    }
    let changes = node.changes().iter();
    let changes = changes.filter(|(_, other)| known.group.contains(other));
    changes.map(|(by, _)| by).sum()
}

pub fn filter(cycle: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let Cycle { pod, cluster, .. } = cycle;
    let constraints = constraints(cycle, true);
    if constraints.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    let known = constraints.into_iter().map(|c| ConstraintState::new(c, pod, cluster));
    let known: Vec<_> = known.collect();
    let domains: Vec<Domains> = (0..known.len()).map(|at| domains(&known, at, cycle)).collect();
    // For each constraint: the fewest pods that a domain has, and whether there are too few domains to compare.
    let fewest = domains.iter().zip(&known).map(|(domains, known)| {
        let counted = domains.iter().flatten();
        let few = (counted.clone().count() as i64) < known.constraint.min_domains;
        (counted.min().copied().unwrap_or(0), few)
    });
    let fewest: Vec<(i64, bool)> = fewest.collect();
    let itself = known.iter().map(|k| k.constraint.selector.matches(pod.labels()));
    let itself: Vec<i64> = itself.map(i64::from).collect();
    Ok(PreFilterResult::each(move |node| {
        for (at, known) in known.iter().enumerate() {
            let (constraint, domains) = (&known.constraint, &domains[at]);
            let Some(here) = known.topology.domain(node.id) else {
                return Err(Rejection::unresolvable(NO_LABEL));
            };
            let change = change(known, pod, node);
            let fewest = match (fewest[at], change) {
                ((_, true), _) => 0,
                ((fewest, _), 0) => fewest,
                _ => {
                    let changed = domains.iter().enumerate();
                    let changed =
                        changed.filter_map(
                            |(domain, pods)| {
                                if domain == here { pods.map(|pods| pods + change) } else { *pods }
                            },
                        );
                    changed.min().unwrap_or(0)
                }
            };
            let skew = domains[here].unwrap_or(0) + change + itself[at] - fewest;
            if skew > constraint.max_skew {
                return Err(Rejection::unschedulable(NOT_MATCHED));
            }
        }
        Ok(())
    }))
}

/// Returns a function that scores a node by the number of matching pods in the node's topology domains, where fewer is better. Topology
/// keys with many values weigh more, since each of their domains has few pods. A node that is ignored because it lacks a topology label
/// gets a negative score.
pub fn score<'a>(cycle: Cycle<'a>, feasible: &[&'a NodeInfo]) -> Option<NodeScore<'a>> {
    let Cycle { pod, cluster, args } = cycle;
    let constraints = constraints(cycle, false);
    if constraints.is_empty() {
        return None;
    }
    let all_labels = !pod.spread.is_empty() || !args.spread.some_labels_suffice;
    let known = constraints.into_iter().map(|c| ConstraintState::new(c, pod, cluster));
    let known: Vec<_> = known.collect();
    let is_ranked = move |known: &[ConstraintState<'_>], node: &NodeInfo| {
        let mut labels = known.iter().map(|k| k.topology.domain(node.id));
        !all_labels || labels.all(|domain| domain.is_some())
    };
    let ranked: Vec<_> = feasible.iter().filter(|node| is_ranked(&known, node)).collect();
    // Pods by domain, which are not summed for host names, and their weight.
    let terms: Vec<(Vec<i64>, f64)> = (0..known.len())
        .map(|at| {
            let ConstraintState { constraint, topology, counts, .. } = &known[at];
            if constraint.topology_key == HOSTNAME {
                return (Vec::new(), ((ranked.len() + 2) as f64).ln());
            }
            // The last stands for nodes without the label.
            let mut seen = vec![false; topology.len() + 1];
            for node in &ranked {
                seen[topology.domain(node.id).unwrap_or(topology.len())] = true;
            }
            let domains = seen.iter().filter(|seen| **seen).count();
            let included = included(&known, at, cycle, all_labels);
            let pods = counts.by_domain(topology, &included);
            (pods, ((domains + 2) as f64).ln())
        })
        .collect();
    Some(Box::new(move |node| {
        if !is_ranked(&known, node) {
            return -1;
        }
        let scores = known.iter().zip(&terms).filter_map(|(known, (pods, weight))| {
            let domain = known.topology.domain(node.id)?;
            let pods = if pods.is_empty() { known.counts.on(node.id) } else { pods[domain] };
            Some(pods as f64 * weight + (known.constraint.max_skew - 1) as f64)
        });
        // Rounds, since it is not negative; `round` is a library call.
        (scores.sum::<f64>() + 0.5) as i64
    }))
}
