//! Decides which scheduled time of a CronJob is due and whether anything prevents that run, and builds the Job for it. It does no I/O.

use std::sync::Arc;

use api_machinery::Schedule;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::tz::TimeZone;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::support::{Meta, owner_reference};

const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// The number of missed start times above which a warning is reported.
const TOO_MANY_MISSED: i64 = 100;

/// Why a due job is not started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SkipReason {
    TooLate(Timestamp),
    StillActive,
}

/// The action that a CronJob's schedule requires now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Nothing,
    Start { at: Timestamp, replace: bool },
    Skipped(SkipReason),
}

/// The action that is due now, and when to reconcile the CronJob again.
#[derive(Debug)]
pub(super) struct Decision {
    pub(super) due: Due,
    pub(super) next: Option<Timestamp>,
    pub(super) too_many_missed: bool,
}

pub(super) fn decide(cron_job: &CronJob, schedule: &Schedule, now: Timestamp) -> Decision {
    let next = next_time(cron_job, schedule, now);
    let deadline = cron_job.spec.starting_deadline_seconds;
    let oldest = deadline.and_then(|seconds| now.checked_sub(SignedDuration::from_secs(seconds)).ok());
    let earliest = last_served(cron_job).max(oldest.unwrap_or(Timestamp::MIN));
    let (latest, missed) = latest_missed(earliest, schedule, now);
    let due = latest.map_or(Due::Nothing, |at| check_start(cron_job, at, now));
    Decision { due, next, too_many_missed: missed > TOO_MANY_MISSED }
}

fn check_start(cron_job: &CronJob, at: Timestamp, now: Timestamp) -> Due {
    let spec = cron_job.spec.clone();
    let status = cron_job.status.clone().unwrap_or_default();
    let deadline = spec.starting_deadline_seconds.map(SignedDuration::from_secs);
    if deadline.is_some_and(|deadline| now.duration_since(at) > deadline) {
        return Due::Skipped(SkipReason::TooLate(at));
    }
    let active = status.active.unwrap_or_default();
    let name = job_name(cron_job, at);
    if active.iter().any(|r| r.name.as_ref() == Some(&name)) || status.last_schedule_time.is_some_and(|t| t.0 == at) {
        return Due::Nothing;
    }
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if !active.is_empty() => Due::Skipped(SkipReason::StillActive),
        Some("Replace") => Due::Start { at, replace: true },
        _ => Due::Start { at, replace: false },
    }
}

/// Returns the first scheduled time after `now`. For a schedule with `@every`, the interval is counted from the previous scheduled time,
/// and not from `now`.
///
/// Upstream: `nextScheduleTimeDuration`.
pub(super) fn next_time(cron_job: &CronJob, schedule: &Schedule, now: Timestamp) -> Option<Timestamp> {
    let served = last_served(cron_job);
    let (latest, _) = latest_missed(served, schedule, now);
    schedule.after(latest.unwrap_or(served))
}

fn last_served(cron_job: &CronJob) -> Timestamp {
    let status = cron_job.status.as_ref();
    let last = status.and_then(|s| s.last_schedule_time.as_ref());
    last.map_or_else(|| cron_job.created(), |time| time.0)
}

/// Returns the latest scheduled time that has passed since `earliest`, and the number of such times.
fn latest_missed(earliest: Timestamp, schedule: &Schedule, now: Timestamp) -> (Option<Timestamp>, i64) {
    let Some(first) = schedule.after(earliest).filter(|at| *at <= now) else {
        return (None, 0);
    };
    let Some(second) = schedule.after(first).filter(|at| *at <= now) else {
        return (Some(first), 1);
    };
    // Not every missed time is visited: a long pause of a frequent schedule would be millions.
    let between = second.duration_since(first).as_secs().max(1);
    let missed = now.duration_since(first).as_secs() / between + 1;
    let come_after = |from: Timestamp| schedule.after(from).filter(|at| *at <= now);
    // Gaps may be longer than the first one: look further back until a time is found.
    let skipped = (1..63).map(|doubled| (missed - (1_i64 << doubled)).max(0));
    let mut starts = skipped.map(|times| first + SignedDuration::from_secs(times * between));
    let recent = starts.find_map(come_after);
    let latest = std::iter::successors(recent, |at| come_after(*at)).last();
    (latest, missed)
}

fn job_name(cron_job: &CronJob, at: Timestamp) -> String {
    format!("{}-{}", cron_job.name(), at.as_second() / 60)
}

pub(super) fn job(cron_job: &CronJob, at: Timestamp, zone: &TimeZone) -> Job {
    let template = cron_job.spec.job_template.clone();
    let metadata = template.metadata.unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    let local = at.to_zoned(zone.clone());
    let text = if local.offset().is_zero() {
        local.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
    } else {
        local.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
    };
    annotations.insert(SCHEDULED_AT.into(), text);
    Job {
        metadata: ObjectMeta {
            name: Some(job_name(cron_job, at)),
            namespace: cron_job.metadata.namespace.clone(),
            labels: metadata.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![owner_reference(cron_job)]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    }
}

pub(super) fn reference(job: &Job) -> ObjectReference {
    ObjectReference {
        api_version: Some("batch/v1".into()),
        kind: Some("Job".into()),
        name: job.metadata.name.clone(),
        namespace: job.metadata.namespace.clone(),
        uid: job.metadata.uid.clone(),
        resource_version: job.metadata.resource_version.clone(),
        field_path: None,
    }
}

/// Returns the condition with which the Job finished (`Complete` or `Failed`), and its completion time if it completed. Returns `None` if
/// it has not finished.
pub(super) fn end_of(job: &Job) -> Option<(&'static str, Option<Timestamp>)> {
    let status = job.status.as_ref()?;
    let holds = |kind: &str| status.conditions.iter().flatten().any(|c| c.type_ == kind && c.status == "True");
    if holds("Complete") {
        Some(("Complete", status.completion_time.as_ref().map(|t| t.0)))
    } else {
        holds("Failed").then_some(("Failed", None))
    }
}

/// Returns the time at which the most recent successful Job among `jobs` completed. Jobs count whether or not the CronJob controller
/// started them.
pub(super) fn last_success(jobs: &[Arc<Job>]) -> Option<Timestamp> {
    jobs.iter().filter_map(|job| end_of(job)?.1).max()
}

/// Finished jobs beyond the history limits, oldest first.
pub(super) fn surplus_history(cron_job: &CronJob, jobs: &[Arc<Job>]) -> Vec<Arc<Job>> {
    let spec = cron_job.spec.clone();
    let limits = [("Complete", spec.successful_jobs_history_limit), ("Failed", spec.failed_jobs_history_limit)];
    let mut surplus = Vec::new();
    for (kind, limit) in limits {
        let Some(limit) = limit else { continue };
        let mut ended: Vec<_> =
            jobs.iter().filter(|job| !job.is_deleting() && end_of(job).is_some_and(|(end, _)| end == kind)).collect();
        let started = |job: &Job| job.status.as_ref().and_then(|s| s.start_time.as_ref()).map(|t| t.0);
        ended.sort_by(|a, b| {
            // Jobs without a start time are deleted last.
            (started(a).unwrap_or(Timestamp::MAX))
                .cmp(&started(b).unwrap_or(Timestamp::MAX))
                .then_with(|| a.name().cmp(b.name()))
        });
        let over = ended.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
        surplus.extend(ended.into_iter().take(over).cloned());
    }
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn at(text: &str) -> Timestamp {
        text.parse().expect("a time")
    }

    fn cron_job(extra: serde_json::Value, last: Option<&str>, active: bool) -> CronJob {
        let mut value = json!({
            "metadata": {"name": "c", "namespace": "ns", "uid": "u", "creationTimestamp": "2026-01-01T00:00:30Z"},
            "spec": {"schedule": "*/10 * * * *", "jobTemplate": {}},
            "status": {"lastScheduleTime": last},
        });
        if active {
            value["status"]["active"] = json!([{"name": "c-1", "uid": "j"}]);
        }
        for (key, entry) in extra.as_object().into_iter().flatten() {
            value["spec"][key] = entry.clone();
        }
        serde_json::from_value(value).expect("a cron job")
    }

    fn check(cron_job: &CronJob, now: &str, expect: &str) {
        let schedule = Schedule::parse("*/10 * * * *", TimeZone::UTC).expect("a schedule");
        let decision = decide(cron_job, &schedule, at(now));
        let text = match decision.due {
            Due::Nothing => "nothing".to_owned(),
            Due::Start { at, replace } => {
                format!("start {at}{}", if replace { " replacing" } else { "" })
            }
            Due::Skipped(SkipReason::TooLate(at)) => format!("too late {at}"),
            Due::Skipped(SkipReason::StillActive) => "still active".to_owned(),
        };
        let next = decision.next.expect("there is always a next time");
        assert_eq!(format!("{text}, next {next}"), expect);
    }

    #[test]
    fn cron_job_that_missed_several_scheduled_times_starts_a_job_only_for_the_latest() {
        let plain = cron_job(json!({}), None, false);
        check(&plain, "2026-01-01T00:09:59Z", "nothing, next 2026-01-01T00:10:00Z");
        check(&plain, "2026-01-01T00:10:00Z", "start 2026-01-01T00:10:00Z, next 2026-01-01T00:20:00Z");
        check(&plain, "2026-01-02T00:03:00Z", "start 2026-01-02T00:00:00Z, next 2026-01-02T00:10:00Z");
        let served = cron_job(json!({}), Some("2026-01-01T00:10:00Z"), false);
        check(&served, "2026-01-01T00:12:00Z", "nothing, next 2026-01-01T00:20:00Z");
    }

    #[test]
    fn the_starting_deadline_and_the_concurrency_policy_decide_whether_a_job_starts() {
        let deadline = cron_job(json!({"startingDeadlineSeconds": 60}), None, false);
        check(&deadline, "2026-01-01T00:12:00Z", "nothing, next 2026-01-01T00:20:00Z");
        check(&deadline, "2026-01-01T00:10:30Z", "start 2026-01-01T00:10:00Z, next 2026-01-01T00:20:00Z");
        let forbid = cron_job(json!({"concurrencyPolicy": "Forbid"}), None, true);
        check(&forbid, "2026-01-01T00:10:00Z", "still active, next 2026-01-01T00:20:00Z");
        let replace = cron_job(json!({"concurrencyPolicy": "Replace"}), None, true);
        check(&replace, "2026-01-01T00:10:00Z", "start 2026-01-01T00:10:00Z replacing, next 2026-01-01T00:20:00Z");
    }

    #[test]
    fn cron_job_with_an_irregular_schedule_and_a_huge_starting_deadline_starts_its_last_missed_run() {
        let cron_job = cron_job(json!({"startingDeadlineSeconds": i64::MAX}), None, false);
        let schedule = Schedule::parse("1,2 0 * * *", TimeZone::UTC).expect("a schedule");
        let due = decide(&cron_job, &schedule, at("2026-01-09T12:00:00Z")).due;
        let at = at("2026-01-09T00:02:00Z");
        assert_eq!(due, Due::Start { at, replace: false });
    }

    #[test]
    fn job_of_a_cron_job_is_named_after_its_scheduled_time() {
        let zone = TimeZone::fixed(k8s_openapi::jiff::tz::offset(2));
        let job = job(&cron_job(json!({}), None, false), at("2026-01-01T00:10:00Z"), &zone);
        assert_eq!(job.name(), "c-29453770");
        assert_eq!(job.annotation(SCHEDULED_AT), Some("2026-01-01T02:10:00+02:00"));
    }

    fn ended(name: &str, kind: &str, day: Option<u8>) -> Arc<Job> {
        let time = day.map(|day| format!("2026-01-0{day}T00:00:00Z"));
        let job = json!({"metadata": {"name": name}, "status": {"startTime": time, "completionTime": time,
            "conditions": [{"type": kind, "status": "True"}]}});
        Arc::new(serde_json::from_value(job).expect("a job"))
    }

    #[test]
    fn cron_job_history_limits_and_last_success_time_include_manually_created_jobs() {
        let jobs = [
            ended("unstarted", "Complete", None),
            ended("by-hand", "Complete", Some(2)),
            ended("oldest", "Complete", Some(1)),
            ended("failed", "Failed", Some(3)),
        ];
        assert_eq!(last_success(&jobs), Some(at("2026-01-02T00:00:00Z")));
        let limits = json!({"successfulJobsHistoryLimit": 1, "failedJobsHistoryLimit": 1});
        let surplus = surplus_history(&cron_job(limits, None, false), &jobs);
        assert_eq!(Vec::from_iter(surplus.iter().map(|job| job.name())), ["oldest", "by-hand"]);
    }

    #[test]
    fn cron_job_warning_about_too_many_missed_runs_counts_only_those_within_the_starting_deadline() {
        let schedule = Schedule::parse("*/10 * * * *", TimeZone::UTC).expect("a schedule");
        for (deadline, expected) in [(None, true), (Some(86_400), true), (Some(3600), false)] {
            let cron_job = cron_job(json!({"startingDeadlineSeconds": deadline}), None, false);
            let decision = decide(&cron_job, &schedule, at("2026-01-09T00:00:00Z"));
            assert_eq!(decision.too_many_missed, expected, "{deadline:?}");
        }
    }

    #[test]
    fn due_and_next_run_of_a_cron_job_are_computed_from_its_schedule_and_its_last_run() {
        // The schedule; then the last run, now, what is due and what comes next, as day and time. The 1st is a Thursday.
        let table = [
            ("0 * * * *", "01T10:00", "01T10:01", None, "01T11:00"),
            ("0 * * * *", "01T10:00", "01T15:01", Some("01T15:00"), "01T16:00"),
            ("30 6-16/4 * * 1-5", "01T10:30", "02T10:31", Some("02T10:30"), "02T14:30"),
            ("30 6-16/4 * * 1-5", "02T14:30", "03T10:31", None, "05T06:30"),
            ("30 6-16/4 * * 1-5", "01T10:30", "05T10:31", Some("05T10:30"), "05T14:30"),
            ("@every 24h", "01T10:00", "02T09:00", None, "02T10:00"),
            ("@every 1h", "01T10:01", "08T10:00", Some("08T09:01"), "08T10:01"),
        ];
        let time = |text: &str| format!("2026-01-{text}:00Z");
        for (text, last, now, due, next) in table {
            let schedule = Schedule::parse(text, TimeZone::UTC).expect("a schedule");
            let cron_job = cron_job(json!({}), Some(&time(last)), false);
            let decision = decide(&cron_job, &schedule, at(&time(now)));
            let due = due.map_or(Due::Nothing, |due| Due::Start { at: at(&time(due)), replace: false });
            let expected = (due, Some(at(&time(next))));
            assert_eq!((decision.due, decision.next), expected, "{text} at {now}");
        }
    }
}
