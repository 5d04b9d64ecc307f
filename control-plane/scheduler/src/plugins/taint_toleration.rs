//! TaintToleration: taints that a pod does not tolerate exclude a node or lower its score.
//!
//! Upstream: `pkg/scheduler/framework/plugins/tainttoleration`.

use corev1_helpers::tolerates_any;

use crate::framework::{Cycle, NodeScore, PreFilterResult, Rejection};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

/// Returns whether the node's taints allow the pod to be scheduled there.
pub fn suits(pod: &PodInfo, node: &NodeInfo) -> bool {
    let taints = node.taints.iter();
    let mut hard = taints.filter(|t| matches!(t.effect.as_str(), "NoSchedule" | "NoExecute"));
    hard.all(|taint| tolerates_any(pod.tolerations(), taint))
}

pub fn filter(Cycle { pod, .. }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    Ok(PreFilterResult::each(|node| {
        if suits(pod, node) { Ok(()) } else { Err(Rejection::unresolvable("node(s) had untolerated taint(s)")) }
    }))
}

/// Scores each node by the number of its `PreferNoSchedule` taints that the pod does not tolerate. Fewer is better.
pub fn score<'a>(Cycle { pod, .. }: Cycle<'a>, _: &[&'a NodeInfo]) -> Option<NodeScore<'a>> {
    Some(Box::new(|node| {
        let taints = node.taints.iter();
        let soft = taints.filter(|t| t.effect == "PreferNoSchedule");
        soft.filter(|taint| !tolerates_any(pod.tolerations(), taint)).count() as i64
    }))
}
