//! Checks `xebec status` against the probe, by the testbed's rule.

use testbed::probe::violations;

use super::Verdict;
use crate::history::History;

/// Returns `None` if the run had no probe.
pub fn verdict(history: &History) -> Option<Verdict> {
    (!history.probes.is_empty()).then(|| Verdict {
        checker: "status",
        promise: "the probe never fails for a minute while status is green, and both recover once all is healed",
        looked_at: history.probes.len(),
        violations: violations(&history.probes),
        undecided: 0,
    })
}
