//! Selects the preemption victims on a node, and rates the harm of evicting them.

use std::cmp::Reverse;
use std::sync::Arc;

use api_client::ObjectKey;
use k8s_openapi::jiff::Timestamp;

use crate::decision::rejection_of;
use crate::extenders;
use crate::filters::Filters;
use crate::framework::{Cycle, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

/// A node on which the pod would fit after preempting some other pods.
pub struct Candidate<'a> {
    pub node: &'a NodeInfo,
    /// The pods to preempt, the most important first. There are none only while an extender has yet to name them.
    pub victims: Vec<Arc<PodInfo>>,
    /// The number of victims whose eviction violates a PodDisruptionBudget.
    pub broken_budgets: usize,
}

/// A sort key for a pod's start time. A pod that has not started counts as the youngest.
type Age = (bool, Option<Timestamp>);

fn age(pod: &PodInfo) -> Age {
    let started = pod.started.get().copied();
    (started.is_none(), started)
}

impl<'a> Candidate<'a> {
    pub fn new(node: &'a NodeInfo, mut victims: Vec<Arc<PodInfo>>, broken_budgets: usize) -> Self {
        victims.sort_by(|a, b| importance(a).cmp(&importance(b)));
        Self { node, victims, broken_budgets }
    }

    /// Returns the key by which the candidate nodes for a preemption are compared. The node with the lowest key is preferred.
    ///
    /// The key consists of the number of violated PodDisruptionBudgets, the highest victim priority, the sum of the victims' priorities,
    /// the number of victims, and the start time of the most important victim. For the start time, later is better.
    pub fn harm(&self) -> (usize, i32, i64, usize, Reverse<Age>) {
        let first = &self.victims[0];
        // Counted from the lowest priority that there is, or many pods below 0 would weigh less than few.
        let weight = |pod: &Arc<PodInfo>| i64::from(pod.priority) - i64::from(i32::MIN);
        (
            self.broken_budgets,
            first.priority,
            self.victims.iter().map(weight).sum(),
            self.victims.len(),
            Reverse(age(first)),
        )
    }
}

/// Selects the fewest and least important pods whose eviction lets the pod fit on the node.
pub fn select<'a>(cycle: Cycle<'a>, filters: &Filters<'a>, node: &'a NodeInfo) -> Result<Candidate<'a>, Rejection> {
    let no_victims = match cycle.pod.resize {
        Some(_) => "No preemption victims found for pod resize",
        None => "No preemption victims found for incoming pod",
    };
    if !cycle.cluster.priorities.any_below(cycle.pod.priority) {
        return Err(Rejection::unresolvable(no_victims));
    }
    let pods = node.pods.values();
    let below = pods.filter(|p| p.priority < cycle.pod.priority);
    let mut below: Vec<Arc<PodInfo>> = below.cloned().collect();
    if below.is_empty() {
        return Err(Rejection::unresolvable(no_victims));
    }
    let mut trial = node.trial();
    for pod in &below {
        trial.remove_pod(&pod.key);
    }
    if let Some(rejected) = rejection_of(cycle, filters, &trial) {
        return Err(rejected.rejection);
    }
    below.sort_by(|a, b| importance(a).cmp(&importance(b)));
    // Who may come back does so, those with a budget first.
    let (protected, others) = cycle.cluster.budgets.part(below);
    let mut victims = Vec::new();
    let mut spare = |pod: Arc<PodInfo>| {
        trial.add_pod(pod.clone());
        let fits = rejection_of(cycle, filters, &trial).is_none();
        if !fits {
            trial.remove_pod(&pod.key);
            victims.push(pod);
        }
        fits
    };
    let broken_budgets = protected.into_iter().filter(|p| !spare(p.clone())).count();
    for pod in others {
        spare(pod);
    }
    if victims.is_empty() && !extenders::may_add_victims(cycle) {
        let name = &node.name;
        return Err(Rejection::unresolvable(format!("expected at least one victim pod on node \"{name}\"")));
    }
    Ok(Candidate::new(node, victims, broken_budgets))
}

/// Returns a sort key that puts the most important pod first: by priority, then by age. The name makes the order deterministic.
fn importance(pod: &PodInfo) -> (Reverse<i32>, Age, &ObjectKey) {
    (Reverse(pod.priority), age(pod), &pod.key)
}
