//! Preemption (DefaultPreemption): a pod that fits on no node may evict pods of lower priority. This module does no I/O, except for the
//! calls to extenders and the final eviction.
//!
//! Upstream: `pkg/scheduler/framework/preemption`.

mod budgets;
mod eviction;
mod nominated;
mod priorities;
#[cfg(test)]
mod tests;
mod victims;

pub use budgets::{Budgets, watch};
pub use nominated::Nominator;
pub use priorities::Priorities;
pub use victims::Candidate;

use features::{Features, KubernetesVersion};

use crate::args::PreemptionArgs;
use crate::filters::{Diagnosis, Filters};
use crate::fit_error::FitError;
use crate::framework::{Cycle, PostFilterResult, Rejection};
use crate::metrics::{PREEMPTIONS, RESIZE_PREEMPTIONS, RESIZE_VICTIMS, VICTIMS};
use crate::node_info::NodeInfo;

/// Runs preemption for a pod that fits on no node. Returns the best node on which evicting other pods makes room, with the task that evicts
/// them, or else a message that says why preemption does not help.
pub fn run<'a>(cycle: Cycle<'a>, filters: &Filters<'a>, diagnosis: &Diagnosis<'a>) -> PostFilterResult {
    let is_resize = cycle.pod.resize.is_some();
    let (attempts, victims) = if is_resize { (&RESIZE_PREEMPTIONS, &RESIZE_VICTIMS) } else { (&PREEMPTIONS, &VICTIMS) };
    attempts.with([]).inc();
    if let Some(why) = not_eligible(cycle, diagnosis) {
        return PostFilterResult { message: format!("preemption: {why}"), ..PostFilterResult::default() };
    }
    let count = |best: &Candidate<'_>| victims.with([]).observe(best.victims.len() as f64);
    match choose(cycle, filters, diagnosis).inspect(count) {
        Ok(best) => PostFilterResult {
            message: placement_message(&best, is_resize, cycle.cluster.features),
            nominated: Some(best.node.name.clone()),
            task: Some(eviction::task(cycle, best)),
        },
        Err(why) => PostFilterResult {
            message: format!("preemption: {why}"),
            // An earlier nomination is cleared.
            nominated: Some(String::new()),
            task: None,
        },
    }
}

fn placement_message(best: &Candidate<'_>, is_resize: bool, features: Features) -> String {
    if !features.since(KubernetesVersion::V1_37) {
        return String::new();
    }
    let (node, victims) = (&best.node.name, best.victims.len());
    let found = if is_resize { "potential victims for pod resize" } else { "a potential placement for pod" };
    format!("preemption: found {found} on node {node}, preempting {victims} victims")
}

/// Returns the reason why the pod may not preempt other pods now, or `None` if it may.
fn not_eligible(cycle: Cycle<'_>, diagnosis: &Diagnosis<'_>) -> Option<&'static str> {
    let policy = cycle.pod.spec().and_then(|s| s.preemption_policy.as_deref());
    if policy == Some("Never") {
        return Some("not eligible due to preemptionPolicy=Never.");
    }
    let has_victim =
        |node: &NodeInfo| node.pods.values().any(|p| p.priority < cycle.pod.priority && p.is_being_preempted());
    if cycle.pod.resize.is_some() {
        let waits = has_victim(cycle.cluster.node_of(&cycle.pod.key)?);
        return waits.then_some("not eligible due to a terminating pod on the assigned node.");
    }
    let nominated = cycle.cluster.nominated.node_of(&cycle.pod.key)?;
    let node = cycle.cluster.node(nominated)?;
    let still_suits = diagnosis.candidates().any(|n| n.name == node.name);
    (still_suits && has_victim(node)).then_some("not eligible due to a terminating pod on the nominated node.")
}

/// Chooses the best node on which preempting lower-priority pods makes room for the pod, or returns why there is none.
fn choose<'a>(cycle: Cycle<'a>, filters: &Filters<'a>, diagnosis: &Diagnosis<'a>) -> Result<Candidate<'a>, FitError> {
    let purpose = if cycle.pod.resize.is_some() { "pod resize" } else { "scheduling" };
    let mut why_not = Diagnosis {
        others: Some(Rejection::unresolvable(format!("Preemption is not helpful for {purpose}"))),
        total: diagnosis.total,
        ..Diagnosis::default()
    };
    let nodes: Vec<&NodeInfo> = diagnosis.candidates().collect();
    let mut found = Vec::new();
    let mut harmless = false;
    for node in from_offset(&nodes, &cycle.pod.uid) {
        match victims::select(cycle, filters, node) {
            Ok(candidate) => {
                harmless |= candidate.broken_budgets == 0;
                found.push(candidate);
            }
            Err(rejection) => why_not.nodes.push((node, rejection)),
        }
        // One that breaks no budget is worth a longer search.
        if harmless && found.len() >= enough(nodes.len(), &cycle.args.preemption) {
            break;
        }
    }
    if cycle.pod.resize.is_none() {
        found = crate::extenders::review_victims(cycle, found).map_err(|error| FitError::aborted(&error))?;
    }
    let best = found.into_iter().min_by_key(Candidate::harm);
    best.ok_or_else(|| FitError::of(&why_not, None))
}

/// Returns the number of preemption candidates to find among `nodes` nodes before choosing one.
fn enough(nodes: usize, args: &PreemptionArgs) -> usize {
    let part = nodes * args.min_candidate_nodes_percentage / 100;
    part.max(args.min_candidate_nodes_absolute)
}

/// Iterates over the nodes from an offset derived from the pod's `uid`, so that pods do not all preempt on the same nodes.
fn from_offset<'a>(nodes: &[&'a NodeInfo], uid: &str) -> impl Iterator<Item = &'a NodeInfo> {
    let sum = uid.bytes().fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
    let (first, last) = nodes.split_at(sum % nodes.len().max(1));
    last.iter().chain(first).copied()
}
