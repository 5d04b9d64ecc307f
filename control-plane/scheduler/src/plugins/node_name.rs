//! NodeName: a pod that sets `nodeName` may run only on that node. Pods that are already bound never reach this filter, so it matters only
//! when a pod is evaluated again.
//!
//! Upstream: `pkg/scheduler/framework/plugins/nodename`.

use std::collections::BTreeSet;

use crate::framework::{Cycle, PreFilterResult, Rejection};

pub fn filter(Cycle { pod, .. }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let named = pod.spec().and_then(|s| s.node_name.as_deref());
    let Some(wanted) = named.filter(|n| !n.is_empty()) else {
        return Ok(PreFilterResult::skip());
    };
    let only = BTreeSet::from([wanted.to_owned()]);
    Ok(PreFilterResult::only(only, move |node| {
        if node.name == wanted {
            Ok(())
        } else {
            Err(Rejection::unresolvable("node(s) didn't match the requested node name"))
        }
    }))
}
