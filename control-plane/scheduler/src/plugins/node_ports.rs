//! NodePorts: a host port can be used by only one pod per node.
//!
//! Upstream: `pkg/scheduler/framework/plugins/nodeports`.

use std::collections::{HashMap, HashSet};

use crate::framework::{Cycle, PreFilterResult, Rejection};
use crate::pod_info::HostPort;

pub fn filter(Cycle { pod, .. }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    if pod.host_ports.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    let mut wanted = HashMap::<_, HashSet<&str>>::new();
    for port in &pod.host_ports {
        wanted.entry((port.port, port.protocol.as_str())).or_default().insert(&port.ip);
    }
    Ok(PreFilterResult::each(move |node| {
        // The empty address stands for all.
        let conflicts = |used: &HostPort| {
            wanted
                .get(&(used.port, used.protocol.as_str()))
                .is_some_and(|ips| used.ip.is_empty() || ips.contains("") || ips.contains(used.ip.as_str()))
        };
        if node.host_ports.iter().any(conflicts) {
            Err(Rejection::unschedulable("node(s) didn't have free ports for the requested pod ports"))
        } else {
            Ok(())
        }
    }))
}
