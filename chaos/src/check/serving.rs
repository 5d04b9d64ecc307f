//! Checks that the healthy part of the cluster keeps serving during a partial failure.

use std::time::Duration;

use super::Findings;
use crate::history::{History, PartialFailure};

/// The time within which a load balancer's address must move to a node that can serve it.
pub const SERVING_LIMIT: Duration = Duration::from_secs(60);
/// How long all requests must succeed once the tested address responds again after a fault. It is longer than the time after which a node
/// reports itself as NotReady.
pub const STEADY: Duration = Duration::from_secs(15);

pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    for PartialFailure { fault, must_stay, samples } in &history.partial_failures {
        findings.looked_at += samples.len();
        let wrong = samples.iter().find_map(|sample| {
            let what = match sample {
                _ if sample.is_ready == Some(false) => "the healthy node is NotReady",
                _ if *must_stay && sample.holder != samples[0].holder => "the address has moved",
                _ if !sample.is_served && (*must_stay || sample.after > SERVING_LIMIT) => {
                    "the Service does not respond"
                }
                _ => return None,
            };
            Some(format!("{fault}: after {:.1?} {what}", sample.after))
        });
        if let Some(wrong) = wrong {
            findings.add(|| wrong);
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::testing::expect;
    use super::*;
    use crate::history::Sample;

    #[test]
    fn checker_tolerates_only_a_short_outage_and_only_if_the_address_may_move_to_another_node() {
        // A sample every 25 s: the node that serves, `-` for none, or `!` where the healthy one is NotReady.
        for (must_stay, samples, want) in [
            (false, "0--1", ""),
            (false, "0---", "does not respond"),
            (false, "1!1", "NotReady"),
            (true, "000", ""),
            (true, "001", "has moved"),
            (true, "0-0", "does not respond"),
        ] {
            let sample = |(n, c): (u64, char)| Sample {
                after: Duration::from_secs(25 * n),
                is_served: c != '-',
                holder: Some(usize::from(c == '1')),
                is_ready: Some(c != '!'),
            };
            let (fault, samples) = (String::new(), (0..).zip(samples.chars()).map(sample).collect());
            let history =
                History { partial_failures: vec![PartialFailure { fault, must_stay, samples }], ..Default::default() };
            expect(&check(&history), want);
        }
    }
}
