//! Chooses the node for one pod: filters rule nodes out, scores rank the rest, and the best node wins. It does no I/O, except for calling
//! extenders.
//!
//! Upstream: `pkg/scheduler/schedule_one.go`.

use crate::cluster_events::ClusterEvents;
use crate::equivalence_cache::{EquivalenceCache, EquivalenceClass};
use crate::extenders::{self, Filtered};
use crate::filters::{Diagnosis, Filters, PluginRejection};
use crate::fit_error::FitError;
use crate::framework::{Cycle, Rejection, Task};
use crate::metrics::Stopwatch;
use crate::node_info::NodeInfo;
use crate::plugins::runs_for;
use crate::profile::Profile;
use crate::ranking;

/// The number of nodes up to which all nodes of a cluster are evaluated for each pod.
const MIN_FEASIBLE_NODES: usize = 100;

/// The outcome of a scheduling attempt that found no feasible node.
#[derive(Default)]
pub struct Failure {
    pub error: FitError,
    /// The node that preemption nominates for the pod. An empty name clears the current nomination.
    pub nominated: Option<String>,
    /// The task that evicts the preemption victims or deallocates a claim, if any.
    pub task: Option<Task>,
}

/// Finds the best node for the pod. Returns the node's name and the value of `start` for the next call.
///
/// `start` is the position at which the evaluation of nodes begins. It advances so that the same nodes are not always chosen when scores
/// are equal, or in a large cluster, where not every node is evaluated for every pod.
pub fn schedule(
    cycle: Cycle<'_>,
    profile: &Profile,
    equivalence_cache: &mut EquivalenceCache,
    start: usize,
) -> Result<(String, usize), Box<Failure>> {
    let mut diagnosis =
        Diagnosis { total: cycle.cluster.nodes().len(), events: ClusterEvents::NODE_ADDED, ..Diagnosis::default() };
    if diagnosis.total == 0 {
        return Err(Box::new(Failure { error: FitError::of(&diagnosis, None), ..Failure::default() }));
    }
    let mut stopwatch = Stopwatch::start(cycle.pod);
    let filters = Filters::prepare(cycle, profile);
    stopwatch.lap("PreFilter", filters.is_ok());
    let filters = match filters {
        Ok(filters) => filters,
        Err(PluginRejection { by, rejection }) => {
            let whole = rejection.reasons.join(", ");
            diagnosis.add_plugin(cycle.pod, by);
            diagnosis.others = Some(rejection);
            let filters = Filters::default();
            return Err(run_post_filters(cycle, profile, &filters, &diagnosis, Some(whole)));
        }
    };
    let class = match filters.only {
        Some(_) => equivalence_cache.uncached(cycle.pod, &profile.args),
        None => equivalence_cache.class(cycle.pod, &profile.args),
    };
    let found = find_nodes(cycle, profile, &filters, class, start);
    stopwatch.lap("Filter", found.is_ok());
    let (Filtered { nodes: feasible, rejected }, examined) = found?;
    if feasible.is_empty() {
        let is_extended = extenders::may_reject(cycle);
        if is_extended {
            diagnosis.nodes = rejected;
            // Extenders give no queueing hints.
            diagnosis.events = ClusterEvents::ALL;
        }
        let is_simple = filters.are_local() && cycle.cluster.nominated.is_empty() && !is_extended;
        if let Some(error) = class.fit_error(cycle.cluster).filter(|_| is_simple) {
            return Err(Box::new(Failure { error: error.clone(), ..Failure::default() }));
        }
        explain(cycle, &filters, &mut diagnosis);
        let failure = run_post_filters(cycle, profile, &filters, &diagnosis, None);
        if is_simple && failure.task.is_none() {
            class.set_fit_error(cycle.cluster, &failure.error);
        }
        return Err(failure);
    }
    let best = ranking::best(cycle, profile, class, &feasible);
    stopwatch.lap("Score", true);
    // One more, or a cluster that is looked at whole would begin with the same node each time, which wins among equals.
    Ok((best.name.clone(), start.wrapping_add(examined + 1)))
}

/// Returns the number of feasible nodes after which the search stops: all nodes of a small cluster, 5 to 50 percent of a large one.
fn num_feasible_nodes_to_find(total: usize, percentage: Option<usize>) -> usize {
    if total <= MIN_FEASIBLE_NODES {
        return total;
    }
    let adapted = || 50usize.saturating_sub(total / 125).max(5);
    (total * percentage.unwrap_or_else(adapted) / 100).max(MIN_FEASIBLE_NODES)
}

/// Returns a copy of the node that includes the pods of equal or higher priority that are nominated for it, or `None` if there are no such
/// pods.
fn with_nominated_pods(cycle: Cycle<'_>, node: &NodeInfo) -> Option<NodeInfo> {
    let ahead = cycle.cluster.nominated.ahead_of(cycle.pod, &node.name);
    if ahead.is_empty() {
        return None;
    }
    let mut trial = node.trial();
    ahead.into_iter().for_each(|pod| trial.add_pod(pod));
    Some(trial)
}

/// Returns why the node rejects the pod, or `None` if the pod fits. The pod must fit both with and without the pods that are nominated for
/// the node. `node` may be a modified copy of a real node.
pub fn rejection_of(cycle: Cycle<'_>, filters: &Filters<'_>, node: &NodeInfo) -> Option<PluginRejection> {
    let trial = with_nominated_pods(cycle, node);
    let rejected = trial.and_then(|trial| filters.rejection(&trial));
    rejected.or_else(|| filters.rejection(node))
}

/// Returns whether the pod fits on the node, both with and without the pods that are nominated for the node.
fn fits(cycle: Cycle<'_>, filters: &Filters<'_>, class: &mut EquivalenceClass, node: &NodeInfo) -> bool {
    class.fits(node, || filters.local_pass(node))
        && filters.others_pass(node)
        && (cycle.cluster.nominated.is_empty()
            || with_nominated_pods(cycle, node).is_none_or(|trial| filters.rejection(&trial).is_none()))
}

/// Returns the nodes that filters and extenders accept, and the number of nodes evaluated. The pod's nominated node is tried first, on its
/// own.
fn find_nodes<'a>(
    cycle: Cycle<'a>,
    profile: &Profile,
    filters: &Filters<'a>,
    class: &mut EquivalenceClass,
    start: usize,
) -> Result<(Filtered<'a>, usize), Box<Failure>> {
    let aborted =
        |error: &dyn std::fmt::Display| Box::new(Failure { error: FitError::aborted(error), ..Failure::default() });
    let extended = |nodes| match filters.error() {
        Some(error) => Err(aborted(&error)),
        None => extenders::filter(cycle, nodes).map_err(|error| aborted(&error)),
    };
    let nominated_node = cycle.cluster.nominated.node_of(&cycle.pod.key);
    if let Some(node) = nominated_node.and_then(|name| cycle.cluster.node(name))
        && filters.only.as_ref().is_none_or(|o| o.contains(&node.name))
        && fits(cycle, filters, class, node)
        && let Ok(found) = extended(vec![node])
        && !found.nodes.is_empty()
    {
        return Ok((found, 0));
    }
    let (feasible, examined) = feasible_nodes(cycle, profile, filters, class, start);
    Ok((extended(feasible)?, examined))
}

/// Runs the filters on the nodes, beginning at position `start`, until enough nodes fit the pod. Returns the feasible nodes and the number
/// of nodes that were evaluated.
fn feasible_nodes<'a>(
    cycle: Cycle<'a>,
    profile: &Profile,
    filters: &Filters<'a>,
    class: &mut EquivalenceClass,
    start: usize,
) -> (Vec<&'a NodeInfo>, usize) {
    let cluster = cycle.cluster;
    if let Some(names) = &filters.only {
        let named = names.iter().filter_map(|name| cluster.node(name));
        let fitting = named.filter(|node| fits(cycle, filters, class, node));
        return (fitting.collect(), names.len());
    }
    let enough = num_feasible_nodes_to_find(cluster.nodes().len(), profile.percentage);
    let mut feasible = Vec::with_capacity(enough);
    let mut examined = 0;
    for node in cluster.nodes_from(start) {
        examined += 1;
        if fits(cycle, filters, class, node) {
            feasible.push(node);
        }
        if feasible.len() >= enough {
            break;
        }
    }
    (feasible, examined)
}

/// Runs the filters again to record in `diagnosis` why each node rejected the pod.
fn explain<'a>(cycle: Cycle<'a>, filters: &Filters<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut ask = |node: &'a NodeInfo| {
        if let Some(rejected) = rejection_of(cycle, filters, node) {
            diagnosis.add(cycle.pod, node, rejected);
        }
    };
    match &filters.only {
        None => cycle.cluster.nodes().for_each(ask),
        Some(names) => {
            let named = names.iter().filter_map(|name| cycle.cluster.node(name));
            named.for_each(&mut ask);
            let by: Vec<_> = filters.narrowed_by.iter().copied().collect();
            let reason = format!("node(s) didn't satisfy plugin(s) [{}]", by.join(" "));
            diagnosis.others = Some(Rejection::unresolvable(reason));
            diagnosis.by.extend(by);
            diagnosis.events = diagnosis.events.or(ClusterEvents::NODE);
        }
    }
}

/// Runs the PostFilter plugins for a pod that fits on no node. They may deallocate its claims or preempt other pods.
pub fn run_post_filters<'a>(
    cycle: Cycle<'a>,
    profile: &Profile,
    filters: &Filters<'a>,
    diagnosis: &Diagnosis<'a>,
    whole: Option<String>,
) -> Box<Failure> {
    let mut failure = Box::new(Failure { error: FitError::of(diagnosis, whole), ..Failure::default() });
    let mut stopwatch = Stopwatch::start(cycle.pod);
    for row in profile.post_filters.iter().filter(|row| runs_for(row.name, cycle.pod)) {
        let result = (row.run)(cycle, filters, diagnosis);
        let message = &mut failure.error.post_filter;
        if !message.is_empty() && !result.message.is_empty() {
            message.push_str(", ");
        }
        message.push_str(&result.message);
        failure.nominated = result.nominated;
        failure.task = result.task;
        if failure.task.is_some() {
            break;
        }
    }
    stopwatch.lap("PostFilter", failure.task.is_some());
    failure
}
