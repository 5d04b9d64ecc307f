//! NodeAffinity: `nodeSelector` and node affinity, required and preferred.
//!
//! Upstream: `pkg/scheduler/framework/plugins/nodeaffinity`.

use std::collections::BTreeSet;

use corev1_helpers::{
    node_selector_matches, node_term_matches, required_node_affinity, required_node_affinity_matches,
};
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorTerm};

use crate::framework::{Cycle, NodeScore, PreFilterResult, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

fn required(pod: &PodInfo) -> Option<&NodeSelector> {
    required_node_affinity(pod.spec()?)
}

/// Returns whether the pod has a node selector or required node affinity that may exclude nodes.
pub fn has_constraints(pod: &PodInfo) -> bool {
    let selector = pod.spec().and_then(|s| s.node_selector.as_ref());
    selector.is_some_and(|s| !s.is_empty()) || required(pod).is_some()
}

/// Returns whether the node matches the pod's node selector and required node affinity.
pub fn suits(pod: &PodInfo, node: &NodeInfo) -> bool {
    pod.spec().is_none_or(|spec| required_node_affinity_matches(spec, &node.name, node.labels()))
}

/// Returns the node names to which a node selector term is restricted, or `None` if it names no node.
fn named(term: &NodeSelectorTerm) -> Option<BTreeSet<String>> {
    let fields = term.match_fields.iter().flatten();
    let names = fields.filter(|r| r.key == "metadata.name" && r.operator == "In");
    let names = names.map(|r| r.values.iter().flatten().cloned().collect::<BTreeSet<_>>());
    names.reduce(|a, b| a.intersection(&b).cloned().collect())
}

pub fn filter(Cycle { pod, args, .. }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let added = args.node_affinity.added.as_ref();
    let added = added.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    if !has_constraints(pod) && added.is_none() {
        return Ok(PreFilterResult::skip());
    }
    let check = move |node: &NodeInfo| {
        if added.is_some_and(|selector| !node_selector_matches(selector, &node.name, node.labels())) {
            return Err(Rejection::unresolvable("node(s) didn't match scheduler-enforced node affinity"));
        }
        if suits(pod, node) {
            Ok(())
        } else {
            Err(Rejection::unresolvable("node(s) didn't match Pod's node affinity/selector"))
        }
    };
    let terms = required(pod).map_or(&[][..], |r| &r.node_selector_terms);
    let names: Option<Vec<_>> = terms.iter().map(named).collect();
    match names.filter(|names| !names.is_empty()) {
        None => Ok(PreFilterResult::each(check)),
        Some(names) => {
            let names: BTreeSet<String> = names.into_iter().flatten().collect();
            if names.is_empty() {
                Err(Rejection::unresolvable("pod affinity terms conflict"))
            } else {
                Ok(PreFilterResult::only(names, check))
            }
        }
    }
}

/// Scores a node by the sum of the weights of the preferred terms that it matches, from both the pod and the profile.
pub fn score<'a>(Cycle { pod, args, .. }: Cycle<'a>, _: &[&'a NodeInfo]) -> Option<NodeScore<'a>> {
    let affinity = pod.spec().and_then(|s| s.affinity.as_ref());
    let own = affinity.and_then(|a| a.node_affinity.as_ref());
    let both = [own, args.node_affinity.added.as_ref()].into_iter().flatten();
    let preferred = both.filter_map(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref());
    let preferred: Vec<_> = preferred.flatten().collect();
    if preferred.is_empty() {
        return None;
    }
    Some(Box::new(move |node| {
        let matching = preferred.iter().filter(|p| node_term_matches(&p.preference, &node.name, node.labels()));
        matching.map(|p| i64::from(p.weight)).sum()
    }))
}
