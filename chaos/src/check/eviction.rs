//! Checks eviction: a node under resource pressure evicts pods in upstream's order, evicts no more than it must, and works again
//! afterwards.

use super::Findings;
use crate::history::{Exhaustion, History};

pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    for one in &history.exhaustions {
        findings.looked_at += 1;
        if let Some(what) = violation(one) {
            findings.add(|| format!("at {} s: {}: {what}", one.at.as_secs(), one.fault));
        }
    }
    findings
}

fn violation(one: &Exhaustion) -> Option<String> {
    let (evicted, ranking) = (&one.evicted, &one.ranking);
    let is_in_order = evicted == ranking || one.was_oom_killed && ranking.starts_with(evicted);
    if let Some(failure) = &one.failure {
        Some(failure.clone())
    } else if !is_in_order {
        Some(format!("{evicted:?} were evicted instead of {ranking:?}"))
    } else if !one.harmed.is_empty() {
        Some(format!("{:?} did not keep running", one.harmed))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::expect;
    use super::*;

    #[test]
    fn checker_requires_evictions_in_ranked_order_and_allows_fewer_only_after_an_oom_kill() {
        let names = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        for (evicted, was_oom_killed, harmed, failure, want) in [
            ("low hog", false, "", None, ""),
            ("low", true, "", None, ""),
            ("low", false, "", None, "instead of"),
            ("hog low", false, "", None, "instead of"),
            ("low idle", true, "", None, "instead of"),
            ("low hog idle", false, "", None, "instead of"),
            ("low hog", false, "idle", None, "did not keep running"),
            ("low hog", false, "", Some("not Ready"), "not Ready"),
        ] {
            let history = History {
                exhaustions: vec![Exhaustion {
                    ranking: names("low hog"),
                    evicted: names(evicted),
                    was_oom_killed,
                    harmed: names(harmed),
                    failure: failure.map(str::to_owned),
                    ..Default::default()
                }],
                ..Default::default()
            };
            expect(&check(&history), want);
        }
    }
}
