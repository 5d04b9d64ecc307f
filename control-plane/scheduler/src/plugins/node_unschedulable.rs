//! NodeUnschedulable: a cordoned node accepts only pods that tolerate the taint `node.kubernetes.io/unschedulable`.
//!
//! Upstream: `pkg/scheduler/framework/plugins/nodeunschedulable`.

use corev1_helpers::tolerates_any;
use k8s_openapi::api::core::v1::Taint;

use crate::framework::{Cycle, PreFilterResult, Rejection};

pub fn filter(Cycle { pod, .. }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let taint =
        Taint { key: "node.kubernetes.io/unschedulable".into(), effect: "NoSchedule".into(), ..Taint::default() };
    if tolerates_any(pod.tolerations(), &taint) {
        return Ok(PreFilterResult::skip());
    }
    Ok(PreFilterResult::each(|node| {
        if node.unschedulable { Err(Rejection::unresolvable("node(s) were unschedulable")) } else { Ok(()) }
    }))
}
