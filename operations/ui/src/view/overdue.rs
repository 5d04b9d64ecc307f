//! Decides whether the runs of a CronJob hang. It does no I/O.

use component_helpers::Schedule;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::row::{Row, Rows, key};

/// How many later runs must have been due for a run to count as hanging. One may overlap it on a busy day.
const LATER_RUNS: usize = 2;

/// Returns why a CronJob that has an active Job needs attention, if it does.
pub fn why(cron_job: &Row, rows: &Rows, now: Timestamp) -> Option<String> {
    // Not every user may read the cluster's own zone. It would shift the verdict by a day at most.
    let zone = TimeZone::get(cron_job.text("timeZone")).unwrap_or(TimeZone::UTC);
    let schedule = Schedule::parse(cron_job.text("schedule"), zone).ok()?;
    let due = |since: &str, runs: usize| (0..runs).try_fold(since.parse().ok()?, |time, _| schedule.after(time));
    let active = cron_job.texts("active").filter_map(|name| rows.get(&*key("Job", &cron_job.namespace, name)));
    let oldest = active.filter(|job| !job.has_finished()).min_by_key(|job| job.text("created"))?;
    if due(oldest.text("created"), LATER_RUNS)? <= now {
        return Some(format!("its Job {} has not finished, although later runs have been due", oldest.name));
    }
    // With this policy, each run that hangs is deleted by the next, and none grows old.
    let since = cron_job.text("succeeded").max(cron_job.text("created"));
    (cron_job.text("concurrency") == "Replace"
        && due(since, LATER_RUNS + 1)? <= cron_job.text("scheduled").parse().ok()?)
    .then(|| format!("no run has succeeded since {since}, although several have been due"))
}
