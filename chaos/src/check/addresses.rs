//! Checks announced IP addresses: no two machines respond for the same address for longer than `docs/load-balancers.md` states, and some
//! machine responds for it at the end of the run.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Findings, Verdict};
use crate::history::History;

const LIMIT: Duration = Duration::from_secs(5);

/// Checks that no announced IP address was held by two nodes at once for too long, and that each has a holder at the end of the run.
/// Returns `None` if the cluster announced no addresses.
pub fn verdict(history: &History) -> Option<Verdict> {
    let promise = "no address has two holders for longer than 5 s, and each has a holder at the end";
    (!history.holders.is_empty()).then(|| check(history).finish("addresses", promise))
}

fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    // For each address, since when the pairs of its last round have both responded.
    let (mut shared, mut last) = (BTreeMap::new(), BTreeMap::new());
    for round in &history.holders {
        let (address, macs) = (round.address, &round.macs);
        findings.looked_at += macs.len();
        let before: BTreeMap<_, Duration> = shared.remove(&address).unwrap_or_default();
        let pairs = macs.iter().flat_map(|a| macs.iter().map(move |b| (a, b)));
        let mut now = BTreeMap::new();
        for pair in pairs.filter(|(a, b)| a < b) {
            let since = before.get(&pair).copied().unwrap_or(round.at);
            if round.at - since > LIMIT {
                findings.add(|| format!("{address} has two holders from {since:.1?} on: {pair:?}"));
            } else {
                now.insert(pair, since);
            }
        }
        shared.insert(address, now);
        last.insert(address, macs);
    }
    for (address, _) in last.iter().filter(|(_, macs)| macs.is_empty()) {
        findings.add(|| format!("{address} has no holder at the end"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::testing::expect;
    use super::*;
    use crate::history::Holders;

    #[test]
    fn two_nodes_may_hold_the_same_address_only_briefly_while_it_moves() {
        // A round each second, a letter for each holder.
        for (rounds, want) in [
            ("a a - - b b", ""),
            ("a ab ab ab ab ab ab b", ""),
            ("a ab ab ab ab bc bc bc bc c", ""),
            ("a ab ab ab ab ab ab ab b", "two holders from 1.0s on"),
            ("ab ab ab abc abc ab ab a", "two holders"),
            ("a a -", "no holder at the end"),
        ] {
            let round = |(second, macs): (u64, &str)| Holders {
                at: Duration::from_secs(second),
                address: [192, 0, 2, 1].into(),
                macs: macs.matches(char::is_alphabetic).map(Into::into).collect(),
            };
            let history = History { holders: (0..).zip(rounds.split(' ')).map(round).collect(), ..Default::default() };
            expect(&check(&history), want);
        }
    }
}
