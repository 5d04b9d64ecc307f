//! The one rule for every kind of workload: it needs attention if its own status says so, or if a pod below it does. A pod or a Job that
//! needs attention is listed by itself unless a workload above it is. It does no I/O.

use std::collections::HashMap;

use super::causes::Causes;
use super::of_kind;
use crate::kinds::is_workload;
use crate::row::{Level, Place, Row, Rows};

/// Returns the workloads that need attention, each with its cause. The pods in `rows` already have theirs.
pub fn failing(rows: &Rows, causes: &Causes) -> Vec<Row> {
    let mut last_jobs = Vec::from_iter(of_kind(rows, "Job").filter(|job| job.has_finished() && !is_outdone(rows, job)));
    last_jobs.sort_by_key(|&job| job.text("created"));
    let last_jobs: HashMap<_, _> = last_jobs.into_iter().map(|job| (job.owner.as_str(), job)).collect();
    let mut pods = HashMap::<&str, Vec<&Row>>::new();
    for pod in of_kind(rows, "Pod").filter(|pod| pod.needs_attention()) {
        pods.entry(&pod.owner).or_default().push(pod);
        // A CronJob starts pods all the time, so only their errors count, and those of its last finished Job.
        if let Some(job) = owner(rows, pod).filter(|job| job.kind == "Job" && pod.level == Level::Error)
            && (!job.has_finished() || last_jobs.get(&*job.owner).is_some_and(|last| last.name == job.name))
        {
            pods.entry(&job.owner).or_default().push(pod);
        }
    }
    let workloads = rows.iter().filter(|(_, row)| is_workload(row));
    let failing = workloads.filter_map(|(key, row)| {
        let failed = last_jobs.get(&**key).filter(|job| job.needs_attention() && row.level != Level::Idle);
        let own = failed.map(|job| {
            Row::clone(row)
                .status(Level::Error, "Failing")
                .why(format!("its last Job {} failed: {}", job.name, job.why))
        });
        explained(own.as_ref().unwrap_or(row), pods.get(&**key).map_or(&[][..], Vec::as_slice), causes)
    });
    failing.collect()
}

/// Returns `workload` with its cause, or `None` if it needs no attention. `pods` are those below it that do. One that has finished may
/// give the cause, but only if no other does, and it never makes a healthy workload need attention.
fn explained(workload: &Row, pods: &[&Row], causes: &Causes) -> Option<Row> {
    let worst = pods.iter().max_by_key(|&&pod| (!pod.has_finished(), pod.level, pod.text("created")));
    let row = match worst {
        _ if workload.needs_attention() => workload.clone(),
        Some(pod) if !pod.has_finished() => workload.clone().status(Level::Warning, "Degraded"),
        _ => return None,
    };
    let cause = match (worst, pods.len()) {
        (None, _) => causes.event(&row, Level::Warning).filter(|_| row.why.is_empty()),
        (Some(pod), 1) => Some(pod.why.clone()),
        (Some(pod), 2) => Some(format!("{} (and 1 more pod)", pod.why)),
        (Some(pod), count) => Some(format!("{} (and {} more pods)", pod.why, count - 1)),
    };
    let parts = [row.why.clone(), cause.unwrap_or_default()];
    Some(row.why(Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("; ")))
}

/// Returns the place among the problems of a pod or a workload that needs attention, or `None` if it is not listed by itself. The failed
/// attempts of a Job that has completed are only its history.
pub fn place(rows: &Rows, row: &Row) -> Option<Place> {
    let parent = owner(rows, row);
    let mut owners = parent.into_iter().chain(parent.and_then(|parent| owner(rows, parent)));
    match parent {
        _ if owners.any(Row::needs_attention) || is_outdone(rows, row) => None,
        Some(job) if job.has_finished() && row.text("deleted").is_empty() => None,
        Some(_) if row.has_finished() => Some(Place::Replaced),
        _ => Some(row.level.into()),
    }
}

/// Returns whether `row` is a finished Job whose CronJob has succeeded since. The Job of that run may have been deleted.
fn is_outdone(rows: &Rows, row: &Row) -> bool {
    row.kind == "Job"
        && row.has_finished()
        && owner(rows, row).is_some_and(|cron_job| cron_job.text("succeeded") > row.text("changed"))
}

fn owner<'a>(rows: &'a Rows, row: &Row) -> Option<&'a Row> {
    rows.get(&*row.owner).map(|owner| &**owner).filter(|owner| is_workload(owner))
}
