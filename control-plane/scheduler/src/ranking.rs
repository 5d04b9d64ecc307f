//! Ranks the feasible nodes for a pod by the sum of the plugins' scores.
//!
//! Upstream: `pkg/scheduler/schedule_one.go`.

use crate::equivalence_cache::{EquivalenceClass, Scores};
use crate::framework::{Cycle, MAX_SCORE, NodeScore, Normalize, Score};
use crate::node_info::NodeInfo;
use crate::plugins::LOCAL;
use crate::profile::Profile;

/// Returns the node with the highest total score, or the first of several with equal scores.
pub fn best<'a>(
    cycle: Cycle<'a>,
    profile: &Profile,
    class: &mut EquivalenceClass,
    nodes: &[&'a NodeInfo],
) -> &'a NodeInfo {
    if let [only] = nodes {
        return only;
    }
    let rows = profile.scores.iter().filter_map(|(row, weight)| {
        let score = (row.prepare)(cycle, nodes)?;
        Some((*row, *weight, score))
    });
    // What looks at nothing but the pod and one node is remembered.
    let (local, others): (Vec<Row<'_>>, Vec<Row<'_>>) = rows.partition(|(row, _, _)| LOCAL.contains(&row.name));
    let known = nodes.iter().map(|node| {
        class.scores(node, || {
            let mut scores = Scores::default();
            for (slot, (_, _, score)) in scores.iter_mut().zip(&local) {
                *slot = score(node);
            }
            scores
        })
    });
    let known: Vec<Scores> = known.collect();
    let mut totals = vec![0i64; nodes.len()];
    let mut add = |row: &Score, weight: i64, mut scores: Vec<i64>| {
        // The same points for all decide nothing.
        if scores.iter().all(|score| *score == scores[0]) {
            return;
        }
        if !matches!(row.normalize, Normalize::AsIs) {
            normalize(&row.normalize, &mut scores);
        }
        for (total, score) in totals.iter_mut().zip(scores) {
            *total += score * weight;
        }
    };
    for (at, (row, weight, _)) in local.iter().enumerate() {
        add(row, *weight, known.iter().map(|scores| scores[at]).collect());
    }
    for (row, weight, score) in &others {
        add(row, *weight, nodes.iter().map(|node| score(node)).collect());
    }
    crate::extenders::add_scores(cycle, nodes, &mut totals);
    let highest = totals.iter().max();
    let first = totals.iter().position(|total| Some(total) == highest);
    nodes[first.unwrap_or(0)]
}

type Row<'a> = (&'static Score, i64, NodeScore<'a>);

fn normalize(how: &Normalize, scores: &mut [i64]) {
    let highest = scores.iter().copied().max().unwrap_or(0);
    let lowest = scores.iter().copied().min().unwrap_or(0);
    let ranked = scores.iter().copied().filter(|score| *score >= 0);
    let least = ranked.min().unwrap_or(0);
    for score in scores {
        *score = match how {
            Normalize::AsIs => *score,
            Normalize::HighestIsBest if highest == 0 => 0,
            Normalize::HighestIsBest => *score * MAX_SCORE / highest,
            Normalize::LowestIsBest if highest == 0 => MAX_SCORE,
            Normalize::LowestIsBest => MAX_SCORE - *score * MAX_SCORE / highest,
            Normalize::Spread if highest == lowest => 0,
            Normalize::Spread => (*score - lowest) * MAX_SCORE / (highest - lowest),
            Normalize::FewestIsBest if *score < 0 => 0,
            Normalize::FewestIsBest if highest == 0 => MAX_SCORE,
            Normalize::FewestIsBest => (highest + least - *score) * MAX_SCORE / highest,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_plugin_scores_are_normalized_to_the_range_0_to_100() {
        let check = |how: Normalize, scores: &[i64], expect: &[i64]| {
            let mut scores = scores.to_vec();
            normalize(&how, &mut scores);
            assert_eq!(scores, expect);
        };
        check(Normalize::HighestIsBest, &[0, 5, 10], &[0, 50, 100]);
        check(Normalize::LowestIsBest, &[0, 1, 4], &[100, 75, 0]);
        check(Normalize::LowestIsBest, &[0, 0], &[100, 100]);
        check(Normalize::Spread, &[-10, 0, 10], &[0, 50, 100]);
        check(Normalize::Spread, &[7, 7], &[0, 0]);
        check(Normalize::FewestIsBest, &[2, 4, -1], &[100, 50, 0]);
        check(Normalize::FewestIsBest, &[0, 0, -1], &[100, 100, 0]);
    }
}
