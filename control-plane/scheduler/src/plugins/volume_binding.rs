//! VolumeBinding: places pods on nodes that can reach their bound volumes, have free volumes for them, or can provision new ones. The
//! chosen bindings are written before the pod is bound, and the pod waits until its claims are bound.
//!
//! Upstream: `pkg/scheduler/framework/plugins/volumebinding`.

mod pre_bind;
mod progress;

use std::sync::Arc;

use super::resource_allocation::on_line;
use crate::args::Args;
use crate::cache::Cluster;
use crate::framework::{Cycle, MAX_SCORE, NodeScore, PreFilterResult, Rejection, Task, TaskError};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::storage::PodVolumeClaims;
use features::Gate;
use futures::TryFutureExt;
use pre_bind::Binding;

pub fn filter(cycle: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let needs = PodVolumeClaims::of(cycle.pod, &cycle.cluster.storage).map_err(Rejection::unresolvable)?;
    Ok(needs.map_or_else(PreFilterResult::skip, |needs| {
        PreFilterResult::each(move |node| needs.on(node).map(drop).map_err(rejection))
    }))
}

/// Scores nodes by the share of their storage that the pod's unbound claims would take. By default, the smallest share is best.
pub fn score<'a>(cycle: Cycle<'a>, _: &[&'a NodeInfo]) -> Option<NodeScore<'a>> {
    const EMPTIEST_FIRST: &[(i64, i64)] = &[(0, MAX_SCORE), (100, 0)];
    let default = cycle.cluster.features.enabled(Gate::StorageCapacityScoring).then_some(EMPTIEST_FIRST);
    let shape = cycle.args.volume_binding.shape.as_deref().or(default)?;
    let needs = PodVolumeClaims::of(cycle.pod, &cycle.cluster.storage).ok()?.filter(PodVolumeClaims::are_open)?;
    Some(Box::new(move |node| {
        let classes = needs.utilization(node);
        let (sum, count) = (classes.iter().map(|percent| on_line(shape, *percent)).sum::<i64>(), classes.len() as i64);
        (sum + count / 2) / count.max(1)
    }))
}

/// Reserves the volumes found for the pod's claims, so that no other pod is given them.
pub fn reserve(cluster: &mut Cluster, _: &Args, pod: &Arc<PodInfo>, node: &str) -> Result<Option<Task>, Rejection> {
    let needs = PodVolumeClaims::of(pod, &cluster.storage).map_err(Rejection::unresolvable)?;
    let info = cluster.node(node);
    let Some((needs, info)) = needs.filter(PodVolumeClaims::are_open).zip(info) else {
        return Ok(None);
    };
    let found = needs.on(info).map_err(rejection)?;
    let found: Vec<_> = found.into_iter().map(|(claim, volume)| (claim.clone(), volume.cloned())).collect();
    let binding = Binding {
        pod: pod.clone(),
        node: node.to_owned(),
        changed: cluster.storage.assume(&pod.key, node, &found),
        found,
    };
    Ok(Some(Box::new(|handle| Box::pin(binding.run(handle).map_err(TaskError::PreBind)))))
}

pub fn unreserve(cluster: &mut Cluster, pod: &PodInfo, _node: &str) {
    // Its successor of the same name may have volumes already.
    if !cluster.has_successor(pod) {
        cluster.storage.release(&pod.key);
    }
}

fn rejection(reasons: Vec<&'static str>) -> Rejection {
    Rejection { reasons: reasons.into_iter().map(Into::into).collect(), resolvable: false }
}
