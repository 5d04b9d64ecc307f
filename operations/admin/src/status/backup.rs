//! Derives the status of the continuous backup from the masters' reports. It does no I/O.

use health::Problem;
use masters::backups::continuous::Status;

use super::Problems;
use super::masters::Master;

/// The lag in seconds above which the continuous backup counts as lagging, the same as in the alert `XebecBackupLagging`.
const MAX_LAG_SECONDS: f64 = 60.0;

fn reported(master: &Master) -> Option<&Status> {
    let (own, _) = master.report.as_ref().ok()?;
    own.snapshots.as_ref()?.continuous.as_ref()
}

/// Returns the backup status from the master that writes the continuous backup, or else from any master that has it turned on.
pub fn of(masters: &[Master]) -> Option<&Status> {
    masters.iter().filter_map(reported).max_by_key(|status| status.lag_seconds.is_some())
}

pub fn summary(Status { location, lag_seconds }: &Status) -> String {
    match lag_seconds {
        Some(lag) => format!("Continuous backup: lag {lag:.0}s, to {location}"),
        None => format!("Continuous backup: no master writes to {location}"),
    }
}

pub(super) fn add_problems(masters: &[Master], problems: &mut Problems) {
    let Some(Status { location, lag_seconds }) = of(masters) else {
        return;
    };
    if let Some(lag) = lag_seconds.filter(|lag| *lag > MAX_LAG_SECONDS) {
        let fix = format!("check the leader's connection to {location}");
        let cause = format!("the changes of the last {lag:.0}s are not backed up");
        problems.add("continuous backup", Problem::new("", cause, fix));
    }
    for master in masters.iter().filter(|master| master.report.is_ok()) {
        if reported(master).is_none_or(|status| status.location != *location) {
            let fix = "give all masters the same --continuous-backup flags";
            let cause = format!("no change reaches {location} while {} leads", master.member.name);
            problems.add("continuous backup", Problem::new("", cause, fix));
        }
    }
}
