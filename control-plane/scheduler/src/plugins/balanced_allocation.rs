//! NodeResourcesBalancedAllocation: prefers nodes whose resources would be utilized evenly.
//!
//! Upstream: `pkg/scheduler/framework/plugins/noderesources/balanced_allocation.go`.

use crate::framework::{Cycle, MAX_SCORE, NodeScore};
use crate::node_info::NodeInfo;
use crate::resources::{ResourceName, Resources};

/// Scores how evenly the resources are utilized, from 100 (equally) down to 50 (most unevenly).
fn balance(names: &[ResourceName], used: impl Fn(&ResourceName) -> i64, all: &Resources) -> i64 {
    let shares = || {
        let there = names.iter().filter(|name| all.get(name) != 0);
        there.map(|name| (used(name) as f64 / all.get(name) as f64).min(1.0))
    };
    let count = shares().count() as f64;
    let deviation = if count < 2.0 {
        0.0
    } else if count == 2.0 {
        let (highest, lowest) = (shares().fold(0.0, f64::max), shares().fold(1.0, f64::min));
        (highest - lowest) / 2.0
    } else {
        let mean = shares().sum::<f64>() / count;
        let squares = shares().map(|share| (share - mean) * (share - mean));
        (squares.sum::<f64>() / count).sqrt()
    };
    ((1.0 - deviation) * MAX_SCORE as f64) as i64
}

/// Scores nodes by how much the pod improves the balance of their resources.
pub fn score<'a>(Cycle { pod, args, .. }: Cycle<'a>, _: &[&'a NodeInfo]) -> Option<NodeScore<'a>> {
    let names = &args.balanced;
    if names.iter().all(|name| pod.requests.get(name) == 0) {
        return None;
    }
    Some(Box::new(move |node| {
        let wanted = |name: &ResourceName| pod.requests.get(name);
        // Devices count where the pod wants them.
        let matters = |name: &ResourceName| wanted(name) > 0 || !matches!(name, ResourceName::Other(_));
        let used = |name: &ResourceName| {
            if matters(name) { node.requested.get(name) } else { 0 }
        };
        let without = balance(names, used, &node.allocatable);
        let with = balance(names, |name| used(name).saturating_add(wanted(name)), &node.allocatable);
        MAX_SCORE / 2 + (MAX_SCORE / 2 + with - without) / 2
    }))
}
