//! NodePorts: a host port is had once per node.
//!
//! Upstream: `pkg/scheduler/framework/plugins/nodeports`.

use crate::framework::{Cycle, PreFilterResult, Rejection};

pub fn filter(Cycle { pod, .. }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    if pod.host_ports.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    Ok(PreFilterResult::each(|node| {
        let mut wanted = pod.host_ports.iter();
        match wanted.any(|port| node.host_ports.iter().any(|p| p.conflicts(port))) {
            true => Err(Rejection::unschedulable(
                "node(s) didn't have free ports for the requested pod ports",
            )),
            false => Ok(()),
        }
    }))
}
