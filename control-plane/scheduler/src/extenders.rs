//! Extenders: HTTP servers that filter and score nodes, review preemptions, and bind pods.
//!
//! As upstream, a decision waits for their responses, so one slow extender delays all pods by its `httpTimeout`.
//!
//! Upstream: `pkg/scheduler/extender.go`.

mod messages;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

use features::KubernetesVersion;
use futures::executor::block_on;
use futures::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use webhook_client::{CallError, ExtenderClient};

use crate::args::Args;
use crate::framework::{Cycle, MAX_SCORE, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::preemption::Candidate;
use messages::{
    BindingArgs, BindingResult, FilterResult, HostPriority, MetaPod, MetaVictims, NodeArgs, PreemptionArgs,
    PreemptionResult,
};

/// The highest score that an extender gives a node.
const MAX_EXTENDER_SCORE: i64 = 10;

#[derive(Clone, Debug)]
pub struct Extender {
    /// The extender's `urlPrefix`, which serves as its name.
    pub name: String,
    pub client: ExtenderClient,
    pub verbs: Verbs,
    pub weight: i64,
    /// Whether the extender caches the nodes itself, and so is sent only their names.
    pub has_node_cache: bool,
    /// The resources that the extender manages. If there are any, it is called only for pods that request one of them.
    pub managed_resources: Vec<String>,
    /// Whether the extender's errors are ignored instead of failing the pod's scheduling attempt.
    pub is_ignorable: bool,
}

/// The URL paths, relative to the extender's URL, of the calls that the extender supports.
#[derive(Clone, Debug)]
pub struct Verbs {
    pub filter: Option<String>,
    pub prioritize: Option<String>,
    pub preempt: Option<String>,
    pub bind: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum ExtenderError {
    #[error("failed {verb} with extender at URL {extender}: {source}")]
    Call { extender: String, verb: String, source: CallError },
    /// The extender reported an error with this message.
    #[error("{0}")]
    Reported(String),
    #[error("extender {0:?} returned the node {1:?}, which was not in the request")]
    UnknownNode(String, String),
    #[error("extender {0:?} returned no victims, or pods that are not there, for the node {1:?}")]
    UnknownVictims(String, String),
}

/// The nodes that all extenders accept, and why they rejected the others.
pub struct Filtered<'a> {
    pub nodes: Vec<&'a NodeInfo>,
    pub rejected: Vec<(&'a NodeInfo, Rejection)>,
}

/// Returns the extenders that apply to this pod and support the call that `verb` selects, each with the call's path.
fn called_for<'a>(
    args: &'a Args,
    pod: &'a PodInfo,
    verb: fn(&Verbs) -> &Option<String>,
) -> impl Iterator<Item = (&'a Extender, &'a str)> {
    let all = args.extenders.iter();
    let with_verb = all.filter_map(move |extender| Some((extender, verb(&extender.verbs).as_deref()?)));
    with_verb.filter(|(extender, _)| extender.is_interested(pod))
}

/// Returns whether an extender may reject nodes or preemption victims for this pod. If so, the pod's scheduling result is not reused for
/// other pods.
pub fn may_reject(cycle: Cycle<'_>) -> bool {
    let mut filters = called_for(cycle.args, cycle.pod, |verbs| &verbs.filter);
    let mut reviewers = called_for(cycle.args, cycle.pod, |verbs| &verbs.preempt);
    filters.next().is_some() || reviewers.next().is_some()
}

/// Filters the nodes through the extenders that apply to the pod.
///
/// Upstream: `findNodesThatPassExtenders`.
pub fn filter<'a>(cycle: Cycle<'a>, nodes: Vec<&'a NodeInfo>) -> Result<Filtered<'a>, ExtenderError> {
    let mut all = Filtered { nodes, rejected: Vec::new() };
    for (extender, verb) in called_for(cycle.args, cycle.pod, |verbs| &verbs.filter) {
        if all.nodes.is_empty() {
            break;
        }
        let filtered = block_on(extender.filter(verb, cycle.pod, &all.nodes));
        if let Some(Filtered { nodes, rejected }) = extender.unless_ignored(filtered)? {
            all.nodes = nodes;
            all.rejected.extend(rejected);
        }
    }
    Ok(all)
}

/// Adds the extenders' scores for each node to the node's entry in `totals`. An extender that fails adds nothing.
pub fn add_scores(cycle: Cycle<'_>, nodes: &[&NodeInfo], totals: &mut [i64]) {
    let calls = called_for(cycle.args, cycle.pod, |verbs| &verbs.prioritize).map(|(extender, verb)| async move {
        let args = NodeArgs::new(cycle.pod, nodes, extender.has_node_cache);
        let priorities = extender.call::<Option<Vec<HostPriority>>>(verb, &args).await;
        let priorities = priorities.inspect_err(|error| tracing::warn!(%error, "scheduler extender gave no scores"));
        (extender.weight, priorities.ok().flatten().unwrap_or_default())
    });
    let calls: Vec<_> = calls.collect();
    if calls.is_empty() {
        return;
    }
    for (weight, priorities) in block_on(join_all(calls)) {
        let scores: HashMap<_, _> = priorities.iter().map(|one| (one.host.as_str(), one.score)).collect();
        for (node, total) in nodes.iter().zip(&mut *totals) {
            let score = scores.get(node.name.as_str()).copied().unwrap_or(0);
            let points = score.saturating_mul(weight).saturating_mul(MAX_SCORE / MAX_EXTENDER_SCORE);
            *total = total.saturating_add(points);
        }
    }
}

/// Returns whether an extender is asked for victims on nodes that lack only what it manages, as it is from Kubernetes 1.38 on.
pub fn may_add_victims(cycle: Cycle<'_>) -> bool {
    let mut reviewers = called_for(cycle.args, cycle.pod, |verbs| &verbs.preempt);
    cycle.cluster.features.since(KubernetesVersion::V1_38) && cycle.pod.resize.is_none() && reviewers.next().is_some()
}

/// Lets extenders drop candidates of a preemption, or change their victims. Upstream: `callExtenders`.
pub fn review_victims<'a>(
    cycle: Cycle<'a>,
    mut candidates: Vec<Candidate<'a>>,
) -> Result<Vec<Candidate<'a>>, ExtenderError> {
    for (extender, verb) in called_for(cycle.args, cycle.pod, |verbs| &verbs.preempt) {
        if candidates.is_empty() {
            break;
        }
        let reviewed = block_on(extender.review_victims(verb, cycle.pod, &candidates));
        candidates = extender.unless_ignored(reviewed)?.unwrap_or(candidates);
    }
    candidates.retain(|candidate| !candidate.victims.is_empty());
    Ok(candidates)
}

/// Asks an extender to bind the pod. Returns `false` if no extender does, and the scheduler must bind it.
pub async fn bind(args: &Args, pod: &PodInfo, node: &str) -> Result<bool, ExtenderError> {
    let Some((extender, verb)) = called_for(args, pod, |verbs| &verbs.bind).next() else {
        return Ok(false);
    };
    let args = BindingArgs { pod_name: &pod.key.name, pod_namespace: &pod.key.namespace, pod_uid: &pod.uid, node };
    let bound = extender.call::<BindingResult>(verb, &args).await;
    let bound = bound.and_then(|result| reported(result.error));
    Ok(extender.unless_ignored(bound)?.is_some())
}

fn reported(error: Option<String>) -> Result<(), ExtenderError> {
    let error = error.filter(|error| !error.is_empty());
    error.map_or(Ok(()), |error| Err(ExtenderError::Reported(error)))
}

impl Extender {
    fn is_interested(&self, pod: &PodInfo) -> bool {
        let specs = pod.spec().into_iter();
        let containers = specs.flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let resources = containers.flat_map(|container| &container.resources);
        let mut amounts = resources.flat_map(|resources| resources.requests.iter().chain(&resources.limits));
        self.managed_resources.is_empty()
            || amounts.any(|amounts| self.managed_resources.iter().any(|name| amounts.contains_key(name)))
    }

    /// Converts an error to `Ok(None)` if this extender is ignorable.
    fn unless_ignored<T>(&self, outcome: Result<T, ExtenderError>) -> Result<Option<T>, ExtenderError> {
        match outcome {
            Err(error) if self.is_ignorable => {
                tracing::warn!(extender = self.name, %error, "skipped an ignorable scheduler extender");
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    async fn call<T: DeserializeOwned>(&self, verb: &str, args: &impl Serialize) -> Result<T, ExtenderError> {
        let call = async {
            let body = self.client.post(verb, serde_json::to_vec(args)?).await?;
            Ok(messages::decode(&body)?)
        };
        call.await.map_err(|source| ExtenderError::Call { extender: self.name.clone(), verb: verb.to_owned(), source })
    }

    async fn filter<'a>(
        &self,
        verb: &str,
        pod: &PodInfo,
        nodes: &[&'a NodeInfo],
    ) -> Result<Filtered<'a>, ExtenderError> {
        let mut result: FilterResult = self.call(verb, &NodeArgs::new(pod, nodes, self.has_node_cache)).await?;
        reported(result.error.take())?;
        let mut left: BTreeMap<&str, &NodeInfo> = nodes.iter().map(|node| (node.name.as_str(), *node)).collect();
        let mut accepted = Vec::new();
        for name in result.accepted(self.has_node_cache) {
            match left.remove(name) {
                Some(node) => accepted.push(node),
                None if accepted.iter().any(|node| node.name == name) => {}
                None => {
                    return Err(ExtenderError::UnknownNode(self.name.clone(), name.to_owned()));
                }
            }
        }
        let rejected = left.into_values().filter_map(|node| Some((node, result.rejection(&node.name)?)));
        Ok(Filtered { nodes: accepted, rejected: rejected.collect() })
    }

    async fn review_victims<'a>(
        &self,
        verb: &str,
        pod: &PodInfo,
        candidates: &[Candidate<'a>],
    ) -> Result<Vec<Candidate<'a>>, ExtenderError> {
        let victims = candidates.iter().map(|candidate| {
            let pods = candidate.victims.iter().map(|victim| MetaPod { uid: victim.uid.clone() });
            let victims = MetaVictims { pods: Some(pods.collect()), broken_budgets: candidate.broken_budgets };
            (candidate.node.name.as_str(), victims)
        });
        let args = PreemptionArgs { pod: &pod.pod, node_name_to_meta_victims: victims.collect() };
        let result: PreemptionResult = self.call(verb, &args).await?;
        let candidate = |(name, victims): (String, MetaVictims)| {
            let Some(Candidate { node, victims: proposed, .. }) = candidates.iter().find(|one| one.node.name == name)
            else {
                return Err(ExtenderError::UnknownNode(self.name.clone(), name));
            };
            let find = |victim: &MetaPod| node.pods.values().find(|pod| pod.uid == victim.uid).cloned();
            let pods: Option<Vec<_>> = victims.pods.iter().flatten().map(find).collect();
            let pods = pods.filter(|pods| !pods.is_empty() || proposed.is_empty());
            let candidate = pods.map(|pods| Candidate::new(node, pods, victims.broken_budgets));
            candidate.ok_or_else(|| ExtenderError::UnknownVictims(self.name.clone(), name))
        };
        result.victims.into_iter().flatten().map(candidate).collect()
    }
}
