//! The rule for all faults: `xebec status` is green only while the cluster works, and both recover once all is healed. It does no I/O.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

/// How long the probe may fail while status is green.
pub const UNREPORTED_LIMIT: Duration = Duration::from_secs(60);
/// How long the probe may fail, or status be red, after all is healed: a minute for the recovery, and one for status to notice it.
const HEALED_LIMIT: Duration = Duration::from_secs(120);
/// Fewer samples than this say nothing about the time between them, during which the test itself may have stood still.
const MIN_SAMPLES: usize = 3;

/// One use of the cluster, and the status right after it.
#[derive(Clone, Debug, Serialize)]
pub struct Sample {
    /// When it began, since the start of the probe.
    pub at: Duration,
    /// Why the probe has failed, if it has.
    pub failure: Option<String>,
    /// What status has reported, if it was red.
    pub problems: Option<String>,
    /// Whether no fault was in effect.
    pub is_healed: bool,
}

impl Sample {
    /// Returns whether the probe has failed while status was green.
    pub fn is_unreported(&self) -> bool {
        self.failure.is_some() && self.problems.is_none()
    }

    fn is_unrecovered(&self) -> bool {
        self.is_healed && (self.failure.is_some() || self.problems.is_some())
    }

    /// Returns whether this state may last for any time.
    pub fn may_last(&self) -> bool {
        !self.is_unreported() && !self.is_unrecovered()
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.failure {
            Some(failure) => write!(f, "the probe fails ({failure})")?,
            None => f.write_str("the probe passes")?,
        }
        match &self.problems {
            Some(problems) => write!(f, ", and status is red: {problems}"),
            None => f.write_str(", and status is green"),
        }
    }
}

/// Describes each period of a history that violates the rule.
pub fn violations(samples: &[Sample]) -> Vec<String> {
    let unreported = periods(samples, Sample::is_unreported, UNREPORTED_LIMIT);
    let unrecovered = periods(samples, Sample::is_unrecovered, HEALED_LIMIT);
    unreported.chain(unrecovered.map(|period| format!("although all is healed, {period}"))).collect()
}

/// Describes the periods of at least `limit` in which every sample `is_wrong`.
fn periods(samples: &[Sample], is_wrong: fn(&Sample) -> bool, limit: Duration) -> impl Iterator<Item = String> {
    samples.split(move |sample| !is_wrong(sample)).filter_map(move |period| {
        let first = period.first()?;
        let last = period.last()?;
        let is_long = period.len() >= MIN_SAMPLES && last.at - first.at >= limit;
        is_long.then(|| format!("from {} s to {} s {last}", first.at.as_secs(), last.at.as_secs()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a history with a letter for each 20 s. With `f` the probe fails, with `r` status is red, with `b` both, and with `o` neither.
    /// A capital means that all is healed, and a space that there is no sample.
    fn check(history: &str) -> Vec<String> {
        let letters = (0..).zip(history.chars()).filter(|(_, letter)| *letter != ' ');
        violations(&Vec::from_iter(letters.map(|(number, letter)| Sample {
            at: Duration::from_secs(20 * number),
            failure: "fFbB".contains(letter).then(|| "no route".to_owned()),
            problems: "rRbB".contains(letter).then(|| "disk".to_owned()),
            is_healed: letter.is_uppercase(),
        })))
    }

    #[test]
    fn probe_must_not_fail_for_a_minute_while_status_is_green() {
        for history in ["offff", "offffO", "offffbbb", "bffff", "offFF", "of ff"] {
            assert_eq!(
                check(history),
                ["from 20 s to 80 s the probe fails (no route), and status is green"],
                "{history}"
            );
        }
        assert_eq!(check("ffffoffff").len(), 2);
    }

    #[test]
    fn status_must_not_stay_red_after_all_is_healed() {
        let expected = "although all is healed, from 20 s to 140 s the probe passes, and status is red: disk";
        for history in ["bRRRRRRR", "bBBBBRRRO", "oRFRFRFR"] {
            assert_eq!(check(history), [expected], "{history}");
        }
    }

    #[test]
    fn reported_failures_and_short_ones_are_no_violation() {
        for history in ["", "OOOOOOOO", "fffbbbbbbbbFFFO", "rrrrrrrrRRRRRRO", "fffofff", "RRRRrRRRR", "F        F"] {
            assert!(check(history).is_empty(), "{history}");
        }
    }
}
