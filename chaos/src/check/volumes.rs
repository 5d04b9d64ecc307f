//! Checks volumes: data that a database acknowledged is present when its volume is opened again, and no node writes to a volume after
//! another node has opened it.

use std::collections::HashMap;

use super::Findings;
use crate::history::{Did, History, VolumeUse};

#[derive(Default)]
struct Volume<'a> {
    acknowledged: u64,
    /// The most recent record of a database opening the volume, which tells which pod is using it.
    holder: Option<&'a VolumeUse>,
}

pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    let mut volumes: HashMap<&str, Volume> = HashMap::new();
    for step in &history.volumes {
        let volume = volumes.entry(&step.volume).or_default();
        let acknowledged = volume.acknowledged;
        match step.did {
            Did::Open(None) => findings.add(|| format!("values between are missing: {step:?}")),
            Did::Open(Some(found)) => {
                if found < acknowledged {
                    findings.add(|| format!("{acknowledged} was acknowledged: {step:?}"));
                }
                volume.holder = Some(step);
            }
            Did::Acknowledge(value) => {
                findings.looked_at += 1;
                match volume.holder {
                    Some(holder) if holder.node != step.node => {
                        findings.add(|| format!("{} has it: {step:?}", holder.node));
                    }
                    Some(holder) if holder.pod != step.pod => {
                        findings.add(|| format!("the pod {} has it: {step:?}", holder.pod));
                    }
                    Some(_) => {}
                    None => findings.add(|| format!("nobody has opened it: {step:?}")),
                }
                volume.acknowledged = acknowledged.max(value);
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::testing::expect;
    use super::check;
    use crate::history::History;
    use crate::volumes::read;

    #[test]
    fn checker_detects_lost_acknowledged_writes_and_writes_by_a_pod_that_lost_the_volume() {
        for (journal, want) in [
            ("open a0 x db-0 0|wrote a0 x db-0 1|open a0 y db-0 1", ""),
            // Written, but killed before it was acknowledged.
            ("open a0 x db-0 0|wrote a0 x db-0 1|open a1 y db-0 2|wrote a1 y db-0 3", ""),
            ("open a0 x db-0 0|open a1 y db-1 0|wrote a0 x db-0 1", ""),
            ("open a0 x db-0 0|wrote a0 x db-0 1|open a0 y db-0 0", "1 was acknowledged"),
            ("open a0 x db-0 -", "values between are missing"),
            ("open a0 x db-0 0|open a1 y db-0 0|wrote a0 x db-0 1", "a1 has it"),
            ("open a0 x db-0 0|open a0 y db-0 0|wrote a0 x db-0 1", "the pod y has it"),
            ("wrote a0 x db-0 1", "nobody has opened it"),
        ] {
            let history =
                History { volumes: read(&journal.replace('|', "\n")).expect("a journal"), ..Default::default() };
            expect(&check(&history), want);
        }
    }
}
