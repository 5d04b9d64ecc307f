//! DeferredPodScheduling: a node may forbid that pods are preempted for the resize of another.
//!
//! Upstream: `pkg/scheduler/framework/plugins/deferredpodscheduling`.

use crate::framework::{Cycle, PreFilterResult, Rejection};

pub fn filter(Cycle { pod, .. }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    if pod.resize.is_none() {
        return Ok(PreFilterResult::skip());
    }
    Ok(PreFilterResult::each(|node| {
        let policy = node.node.as_ref().and_then(|node| node.spec.as_ref()?.pod_preemption_policy.as_ref());
        match policy.and_then(|policy| policy.disable_resize_preemption.as_deref()) {
            Some([_, ..]) => Err(Rejection::unresolvable("node had resize preemption disabled")),
            _ => Ok(()),
        }
    }))
}
