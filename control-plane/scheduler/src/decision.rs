//! The decision about one pod: filters rule nodes out, scores rank the rest, the best wins. Pure.

use crate::checks::{Checks, Refusals, Refused};
use crate::fit_error::FitError;
use crate::framework::{Cycle, Refusal, Task};
use crate::memo::{Class, Memo};
use crate::node_info::NodeInfo;
use crate::profile::Profile;
use crate::ranking;
use crate::wakes::Wakes;

/// Clusters up to this size are looked at whole.
const MIN_FEASIBLE_NODES: usize = 100;

/// What becomes of a pod that no node took.
#[derive(Default)]
pub struct Unplaced {
    pub error: FitError,
    /// The node where it will find room; an empty name where it has been promised one in vain.
    pub nominated: Option<String>,
    /// Makes that room.
    pub task: Option<Task>,
}

/// Finds the best node for the pod. `start` rotates the order in which nodes are looked at, so that all of them get their
/// turn: among equals, and in a large cluster, where not every node is looked at for every pod. Answers the next start with
/// the node.
pub fn schedule(
    cycle: Cycle<'_>,
    profile: &Profile,
    memo: &mut Memo,
    start: usize,
) -> Result<(String, usize), Box<Unplaced>> {
    let mut refusals = Refusals {
        total: cycle.cluster.nodes().len(),
        wakes: Wakes::NODE_ADDED,
        ..Refusals::default()
    };
    if refusals.total == 0 {
        return Err(Box::new(Unplaced {
            error: FitError::of(&refusals, None),
            ..Unplaced::default()
        }));
    }
    let checks = match Checks::prepare(cycle, profile) {
        Ok(checks) => checks,
        Err(Refused { by, refusal }) => {
            let whole = refusal.reasons.join(", ");
            refusals.note(cycle.pod, by);
            refusals.others = Some(refusal);
            let checks = Checks::default();
            return Err(make_room(cycle, profile, &checks, &refusals, Some(whole)));
        }
    };
    let class = match checks.only {
        Some(_) => memo.nothing(cycle.pod, &profile.args),
        None => memo.class(cycle.pod, &profile.args),
    };
    let (feasible, examined) = feasible_nodes(cycle, profile, &checks, class, start);
    if feasible.is_empty() {
        let is_simple = checks.are_local() && cycle.cluster.nominated.is_empty();
        if let Some(error) = class.hopeless(cycle.cluster).filter(|_| is_simple) {
            return Err(Box::new(Unplaced {
                error: error.clone(),
                ..Unplaced::default()
            }));
        }
        explain(cycle, &checks, &mut refusals);
        let unplaced = make_room(cycle, profile, &checks, &refusals, None);
        if is_simple && unplaced.task.is_none() {
            class.set_hopeless(cycle.cluster, &unplaced.error);
        }
        return Err(unplaced);
    }
    let best = ranking::best(cycle, profile, class, &feasible);
    // One more, or a cluster that is looked at whole would begin with the same node each time, which wins among equals.
    Ok((best.name.clone(), start.wrapping_add(examined + 1)))
}

/// How many feasible nodes are enough: all of a small cluster, 5 to 50 percent of a large one.
fn enough_nodes(total: usize, percentage: Option<usize>) -> usize {
    if total <= MIN_FEASIBLE_NODES {
        return total;
    }
    let adapted = || 50usize.saturating_sub(total / 125).max(5);
    (total * percentage.unwrap_or_else(adapted) / 100).max(MIN_FEASIBLE_NODES)
}

/// A copy of the node with the pods that have been promised room there and are not less important; none where there are
/// no such pods.
fn with_promised(cycle: Cycle<'_>, node: &NodeInfo) -> Option<NodeInfo> {
    let ahead = cycle.cluster.nominated.ahead_of(cycle.pod, &node.name);
    if ahead.is_empty() {
        return None;
    }
    let mut trial = node.trial();
    ahead.into_iter().for_each(|pod| trial.add_pod(pod));
    Some(trial)
}

/// Why the node does not take the pod together with those that have been promised room there, or alone. The node may be a
/// trial copy.
pub fn refusal_of(cycle: Cycle<'_>, checks: &Checks<'_>, node: &NodeInfo) -> Option<Refused> {
    let trial = with_promised(cycle, node);
    let refused = trial.and_then(|trial| checks.refusal(&trial));
    refused.or_else(|| checks.refusal(node))
}

/// Whether the node takes the pod, with and without those that it has been promised to.
fn fits(cycle: Cycle<'_>, checks: &Checks<'_>, class: &mut Class, node: &NodeInfo) -> bool {
    class.fits(node, || checks.local_pass(node))
        && checks.others_pass(node)
        && (cycle.cluster.nominated.is_empty()
            || with_promised(cycle, node).is_none_or(|trial| checks.refusal(&trial).is_none()))
}

/// Looks at nodes until enough of them fit; answers these, and how many it has looked at.
fn feasible_nodes<'a>(
    cycle: Cycle<'a>,
    profile: &Profile,
    checks: &Checks<'a>,
    class: &mut Class,
    start: usize,
) -> (Vec<&'a NodeInfo>, usize) {
    let cluster = cycle.cluster;
    let promised = cluster.nominated.node_of(&cycle.pod.key);
    if let Some(node) = promised.and_then(|name| cluster.node(name))
        && checks.only.as_ref().is_none_or(|o| o.contains(&node.name))
        && fits(cycle, checks, class, node)
    {
        return (vec![node], 0);
    }
    if let Some(names) = &checks.only {
        let named = names.iter().filter_map(|name| cluster.node(name));
        let fitting = named.filter(|node| fits(cycle, checks, class, node));
        return (fitting.collect(), names.len());
    }
    let enough = enough_nodes(cluster.nodes().len(), profile.percentage);
    let mut feasible = Vec::with_capacity(enough);
    let mut examined = 0;
    for node in cluster.nodes_from(start) {
        examined += 1;
        if fits(cycle, checks, class, node) {
            feasible.push(node);
        }
        if feasible.len() >= enough {
            break;
        }
    }
    (feasible, examined)
}

/// Asks again why each node refused.
fn explain<'a>(cycle: Cycle<'a>, checks: &Checks<'a>, refusals: &mut Refusals<'a>) {
    let mut ask = |node: &'a NodeInfo| {
        if let Some(refused) = refusal_of(cycle, checks, node) {
            refusals.add(cycle.pod, node, refused);
        }
    };
    match &checks.only {
        None => cycle.cluster.nodes().for_each(ask),
        Some(names) => {
            let named = names.iter().filter_map(|name| cycle.cluster.node(name));
            named.for_each(&mut ask);
            let by: Vec<_> = checks.narrowed_by.iter().copied().collect();
            let reason = format!("node(s) didn't satisfy plugin(s) [{}]", by.join(" "));
            refusals.others = Some(Refusal::by_node(reason));
            refusals.by.extend(by);
            refusals.wakes = refusals.wakes.or(Wakes::NODE);
        }
    }
}

/// No node took the pod: post filters may make room on one.
fn make_room<'a>(
    cycle: Cycle<'a>,
    profile: &Profile,
    checks: &Checks<'a>,
    refusals: &Refusals<'a>,
    whole: Option<String>,
) -> Box<Unplaced> {
    let mut unplaced = Box::new(Unplaced {
        error: FitError::of(refusals, whole),
        ..Unplaced::default()
    });
    for row in &profile.post_filters {
        let result = (row.run)(cycle, checks, refusals);
        unplaced.error.post_filter = result.message;
        unplaced.nominated = result.nominated;
        unplaced.task = result.task;
        if unplaced.nominated.as_ref().is_some_and(|n| !n.is_empty()) {
            break;
        }
    }
    unplaced
}
