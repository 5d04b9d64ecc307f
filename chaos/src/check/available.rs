//! Checks availability: while a quorum is always running, no client waits longer than a leader election takes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Findings, Verdict};
use crate::history::History;

pub fn verdict(history: &History, limit: Duration) -> Verdict {
    check(history, limit).finish("available", "no client is refused or kept waiting for longer than a change of leader")
}

fn check(history: &History, limit: Duration) -> Findings {
    let mut findings = Findings { looked_at: history.operations.len(), ..Default::default() };
    // A client makes one call at a time, so its calls are in order.
    let mut waiting = BTreeMap::new();
    for operation in &history.operations {
        let since = *waiting.entry(operation.client).or_insert(operation.invoke);
        let waited = Duration::from_nanos(operation.done - since);
        if waited > limit {
            let since = Duration::from_nanos(since);
            findings
                .add(|| format!("client {} had no response for {waited:.1?} from {since:.1?} on", operation.client));
        }
        if waited > limit || operation.answered().is_some() {
            waiting.remove(&operation.client);
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::testing::expect;
    use super::*;
    use crate::history::{Call, Operation, Outcome};

    #[test]
    fn availability_checker_counts_consecutive_failed_calls_as_one_outage() {
        let call = |&(invoke, done, is_answered): &(u64, u64, bool)| Operation {
            client: 0,
            member: 0,
            invoke,
            done,
            call: Call::Transaction(Default::default()),
            outcome: if is_answered {
                Outcome::Done { revision: 1, succeeded: true, seen: Vec::new() }
            } else {
                Outcome::Unknown { error: String::new() }
            },
        };
        for (calls, want) in [
            (&[(0, 4, false), (5, 9, true), (50, 59, true)][..], ""),
            (&[(0, 4, false), (5, 9, false), (10, 11, true)], "no response"),
            (&[(0, 11, true)], "no response"),
        ] {
            let history = History { operations: calls.iter().map(call).collect(), ..Default::default() };
            expect(&check(&history, Duration::from_nanos(10)), want);
        }
    }
}
