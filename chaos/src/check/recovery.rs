//! Checks recovery from faults: a cluster with nodes must work again soon after its last fault, and no faulty machine may report itself as
//! healthy.

use std::time::Duration;

use super::Findings;
use crate::history::{History, Noticed};

/// The time after the last fault within which all pods must reach each other and a new pod must start.
pub const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// The time within which a fault that a machine can detect must show in its health checks.
pub const HEALTH_LIMIT: Duration = Duration::from_secs(10);

pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    for recovery in &history.recoveries {
        findings.looked_at += 1;
        if recovery.failure.is_some() || recovery.took > RECOVERY_LIMIT {
            findings.add(|| format!("at {} s: {recovery}", recovery.at.as_secs()));
        }
    }
    for symptom in &history.symptoms {
        findings.looked_at += 1;
        let what = match &symptom.noticed {
            Noticed::Shown(after) if *after <= HEALTH_LIMIT => continue,
            Noticed::Not { health } => format!("its health says {health:?}"),
            late => late.to_string(),
        };
        let (at, fault, machine) = (symptom.at.as_secs(), &symptom.fault, &symptom.machine);
        findings.add(|| format!("at {at} s: {fault} of {machine}: {what}"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::testing::expect;
    use super::*;
    use crate::history::{Recovery, Symptom};

    #[test]
    fn checker_reports_a_fault_that_the_cluster_detected_or_recovered_from_too_late() {
        let (at, seconds) = (Duration::ZERO, Duration::from_secs);
        let healthy = Noticed::Not { health: "ok".into() };
        for (took, failure, noticed, want) in [
            (60, None, Noticed::Shown(seconds(10)), ""),
            (61, None, Noticed::Shown(at), "recovered after 61.0 s"),
            (1, Some("no route"), Noticed::Shown(at), "no route"),
            (1, None, Noticed::Shown(seconds(11)), "shown after 11.0 s"),
            (1, None, healthy, "link-flap of a0: its health says \"ok\""),
        ] {
            let (took, failure) = (seconds(took), failure.map(str::to_owned));
            let (fault, machine) = ("link-flap".to_owned(), "a0".to_owned());
            let history = History {
                recoveries: vec![Recovery { at, took, failure }],
                symptoms: vec![Symptom { at, fault, machine, noticed }],
                ..Default::default()
            };
            expect(&check(&history), want);
        }
    }
}
