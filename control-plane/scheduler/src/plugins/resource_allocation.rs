//! NodeResourcesFit's score, based on a node's utilization with the pod. The strategy prefers either emptier or fuller nodes.
//!
//! Upstream: `pkg/scheduler/framework/plugins/noderesources/resource_allocation.go`.

use crate::args::Strategy;
use crate::framework::{Cycle, MAX_SCORE, NodeScore};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;
use crate::resources::ResourceName;

/// Returns how much of the resource `name` would be requested on the node if the pod were added, and the node's allocatable amount. Returns
/// `None` if scoring ignores the resource, because the node has none of it or it is an extended resource that the pod does not request.
fn share(pod: &PodInfo, node: &NodeInfo, name: &ResourceName) -> Option<(i64, i64)> {
    let all = node.allocatable.get(name);
    let (wanted, used) = match name {
        ResourceName::Cpu | ResourceName::Memory => (&pod.non_zero_requests, &node.scored),
        _ => (&pod.requests, &node.requested),
    };
    let wanted = wanted.get(name);
    let plays_no_part = all == 0 || (wanted == 0 && matches!(name, ResourceName::Other(_)));
    (!plays_no_part).then(|| (used.get(name).saturating_add(wanted), all))
}

/// Interpolates the score for a utilization percentage linearly between `points`.
pub fn on_line(points: &[(i64, i64)], percent: i64) -> i64 {
    let Some(next) = points.iter().position(|(at, _)| percent <= *at) else {
        return points.last().map_or(0, |(_, score)| *score);
    };
    let (to, high) = points[next];
    match next.checked_sub(1).map(|before| points[before]) {
        None => high,
        Some((from, low)) => low + (high - low) * (percent - from) / (to - from),
    }
}

fn score_of(strategy: &Strategy, used: i64, all: i64) -> i64 {
    let percent = |part: i64| (i128::from(part) * i128::from(MAX_SCORE) / i128::from(all)) as i64;
    match strategy {
        Strategy::LeastAllocated if used > all => 0,
        Strategy::LeastAllocated => percent(all - used),
        Strategy::MostAllocated => percent(used.min(all)),
        Strategy::Ratio(points) => on_line(points, percent(used.min(all))),
    }
}

pub fn score<'a>(Cycle { pod, args, .. }: Cycle<'a>, _: &[&'a NodeInfo]) -> Option<NodeScore<'a>> {
    let args = &args.node_resources;
    Some(Box::new(move |node| {
        let (mut sum, mut weights) = (0, 0);
        for (name, weight) in &args.scored {
            let Some((used, all)) = share(pod, node, name) else {
                continue;
            };
            let score = score_of(&args.strategy, used, all);
            if score > 0 || !matches!(args.strategy, Strategy::Ratio(_)) {
                sum += score * weight;
                weights += weight;
            }
        }
        match (weights, &args.strategy) {
            (0, _) => 0,
            // This one rounds, the others cut.
            (_, Strategy::Ratio(_)) => (sum + weights / 2) / weights,
            _ => sum / weights,
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scoring_strategies_rank_nodes_by_utilization() {
        let line = Strategy::Ratio(vec![(0, 0), (50, 100), (100, 20)]);
        let check = |strategy: &Strategy, used: i64, expect: i64| {
            assert_eq!(score_of(strategy, used, 1000), expect, "{strategy:?} {used}");
        };
        check(&Strategy::LeastAllocated, 250, 75);
        check(&Strategy::LeastAllocated, 2000, 0);
        check(&Strategy::MostAllocated, 250, 25);
        check(&Strategy::MostAllocated, 2000, 100);
        check(&line, 250, 50);
        check(&line, 750, 60);
        check(&line, 2000, 20);
    }
}
