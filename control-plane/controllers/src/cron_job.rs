//! The CronJob controller, which creates a Job at each scheduled time.
//!
//! A Job's name is derived from its scheduled time, so that no two Jobs are created for the same time. The module `due` decides which
//! scheduled time is due.
//!
//! Upstream: `pkg/controller/cronjob`.

mod due;

use std::sync::Arc;
use std::time::Duration;

use api_client::{Change, DeleteOptions, EventType, Informer, ObjectKey, Propagation, is_already_exists, is_not_found};
use api_machinery::{Schedule, go_quote};
use dyn_async::dyn_async;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::tz::TimeZone;

use crate::context::{Context, Controller, Queue, until};
use crate::error::Outcome;
use crate::support::{Meta, controller_of, is_controlled_by, is_namespace_terminating, resolve};
use due::{Due, SkipReason};

/// The margin that is added to the wait for a CronJob's next scheduled time, so that this time has certainly been reached when the wait
/// ends.
const SKEW: Duration = Duration::from_millis(100);

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let cron_jobs = context.informer::<CronJob>();
    let jobs = context.informer::<Job>();
    let (keys, clock, options) = (queue.clone(), context.clock.clone(), context.options.clone());
    cron_jobs.on_change(move |change| {
        let key = ObjectKey::of(change.object().as_ref());
        match first_run_of_new_schedule(change, &options.cron_time_zone, clock()) {
            Some(next) => keys.add_after(key, until(clock(), next) + SKEW),
            None => keys.add(key),
        }
    });
    let (owners, keys) = (cron_jobs.clone(), queue.clone());
    jobs.on_change(move |change| {
        let job = change.object();
        let settled = matches!(change, Change::Applied { old: Some(old), new } if old.status == new.status);
        let owner = controller_of(job.as_ref()).and_then(|reference| resolve(&owners, job.namespace(), reference));
        if let Some(owner) = owner.filter(|_| !settled) {
            keys.add(ObjectKey::of(owner.as_ref()));
        }
    });
    Arc::new(CronJobController { context: context.clone(), queue: queue.clone(), cron_jobs, jobs })
}

/// Returns the next scheduled time if `change` edits a CronJob's schedule or time zone, and `None` otherwise. The CronJob is not reconciled
/// for the edit until that time, because it would otherwise start a Job for a time in the past.
fn first_run_of_new_schedule(change: &Change<CronJob>, default_zone: &str, now: Timestamp) -> Option<Timestamp> {
    let Change::Applied { old: Some(old), new } = change else {
        return None;
    };
    if (&old.spec.schedule, &old.spec.time_zone) == (&new.spec.schedule, &new.spec.time_zone) {
        return None;
    }
    let zone = TimeZone::get(new.spec.time_zone.as_deref().unwrap_or(default_zone));
    let schedule = Schedule::parse(&new.spec.schedule, zone.ok()?).ok()?;
    due::next_time(new, &schedule, now)
}

struct CronJobController {
    context: Context,
    queue: Queue,
    cron_jobs: Informer<CronJob>,
    jobs: Informer<Job>,
}

#[dyn_async]
impl Controller for CronJobController {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(cached) = self.cron_jobs.get(key) else {
            return Ok(());
        };
        let mut cron_job = (*cached).clone();
        let mut jobs = self.jobs.by_owner(cron_job.uid());
        jobs.retain(|job| job.namespace() == key.namespace && is_controlled_by(job.as_ref(), &cron_job));
        if jobs.iter().any(|job| is_forgotten(&cron_job, job)) {
            // A job may be seen here before the list that names it.
            let live = self.context.client.get::<CronJob>(key.namespace(), &key.name).await;
            match live {
                Err(status) if is_not_found(&status) => return Ok(()),
                live => cron_job = live?,
            }
        }
        // A finished job that cannot be deleted must not keep new ones from starting.
        let cleaned = self.clean_up_history(&cron_job, &jobs).await;
        self.sync_active(&mut cron_job, &jobs).await?;
        let result = self.start_due(key, &mut cron_job).await;
        if cron_job.status != cached.status {
            self.context.client.send_status(&cron_job, &cron_job.status).await?;
        }
        result.and(cleaned)
    }
}

fn is_active(cron_job: &CronJob, job: &Job) -> bool {
    let active = cron_job.status.as_ref().and_then(|s| s.active.as_ref());
    let mut active = active.into_iter().flatten();
    active.any(|reference| reference.uid.as_deref() == Some(job.uid()))
}

/// Returns whether a job is unfinished but missing from its CronJob's list of active jobs.
fn is_forgotten(cron_job: &CronJob, job: &Job) -> bool {
    !is_active(cron_job, job) && due::end_of(job).is_none()
}

impl CronJobController {
    fn event(&self, cron_job: &CronJob, event_type: EventType, reason: &str, message: String) {
        self.context.recorder.record_for(cron_job, event_type, reason, message);
    }

    /// Removes the Jobs that have finished or no longer exist from the CronJob's `status.active`.
    async fn sync_active(&self, cron_job: &mut CronJob, jobs: &[Arc<Job>]) -> Outcome {
        let before = cron_job.clone();
        let status = cron_job.status.get_or_insert_default();
        for job in jobs {
            if is_forgotten(&before, job) {
                let message = format!("Saw a job that the controller did not create or forgot: {}", job.name());
                self.event(&before, EventType::Warning, "UnexpectedJob", message);
            }
            let end = due::end_of(job).filter(|_| is_active(&before, job));
            let Some((kind, _)) = end else {
                continue;
            };
            status.active.get_or_insert_default().retain(|r| r.uid.as_deref() != Some(job.uid()));
            let message = format!("Saw completed job: {}, condition: {kind}", job.name());
            self.event(&before, EventType::Normal, "SawCompletedJob", message);
        }
        let known = status.last_successful_time.as_ref().map(|time| time.0);
        status.last_successful_time = known.max(due::last_success(jobs)).map(Time);
        let vanished: Vec<_> = status.active.iter().flatten().cloned().collect();
        for reference in vanished {
            let (uid, name) = (reference.uid.clone().unwrap_or_default(), reference.name.clone().unwrap_or_default());
            if jobs.iter().any(|job| job.uid() == uid) {
                continue;
            }
            // Looked for live: a job that was just made may not have been seen yet.
            let live = self.context.client.get::<Job>(Some(before.namespace()), &name).await;
            match live {
                Ok(job) if job.uid() == uid => {}
                Err(failure) if !is_not_found(&failure) => return Err(failure.into()),
                _ => {
                    status.active.get_or_insert_default().retain(|r| r.uid.as_deref() != Some(uid.as_str()));
                    let message = format!("Active job went missing: {name}");
                    self.event(&before, EventType::Normal, "MissingJob", message);
                }
            }
        }
        status.active = status.active.take().filter(|all| !all.is_empty());
        if before.status.is_none() && *status == Default::default() {
            cron_job.status = None;
        }
        Ok(())
    }

    async fn start_due(&self, key: &ObjectKey, cron_job: &mut CronJob) -> Outcome {
        let spec = cron_job.spec.clone();
        if cron_job.is_deleting() || spec.suspend == Some(true) {
            return Ok(());
        }
        let Some(schedule) = self.schedule(cron_job) else {
            return Ok(());
        };
        let now = self.context.now();
        let decision = due::decide(cron_job, &schedule, now);
        if decision.too_many_missed {
            let message =
                "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.event(cron_job, EventType::Warning, "TooManyMissedTimes", message.to_owned());
        }
        match &decision.due {
            Due::Nothing => {}
            Due::Skipped(skip_reason) => self.record_skip(cron_job, skip_reason),
            Due::Start { at, replace } => {
                if *replace {
                    self.delete_active(cron_job).await?;
                }
                self.create(cron_job, *at, &schedule).await?;
            }
        }
        match decision.next {
            Some(next) => self.queue.add_after(key.clone(), until(now, next) + SKEW),
            None => {
                // Upstream's text for a time that never comes.
                let why = "time difference between two schedules is less than 1 second";
                let message = format!("invalid schedule: {} : {why}", spec.schedule);
                self.event(cron_job, EventType::Warning, "InvalidSchedule", message);
            }
        }
        Ok(())
    }

    fn schedule(&self, cron_job: &CronJob) -> Option<Schedule> {
        let spec = &cron_job.spec;
        let name = spec.time_zone.as_ref().unwrap_or(&self.context.options.cron_time_zone);
        let zone = TimeZone::get(name).inspect_err(|error| {
            let message = format!("invalid timeZone: \"{name}\": {error}");
            self.event(cron_job, EventType::Warning, "UnknownTimeZone", message);
        });
        let zone = zone.ok()?;
        if spec.schedule.contains("TZ") {
            let message = format!(
                "CRON_TZ or TZ used in schedule {} is not officially supported, see \
                 https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
                go_quote(&spec.schedule)
            );
            self.event(cron_job, EventType::Warning, "UnsupportedSchedule", message);
        }
        Schedule::parse(&spec.schedule, zone)
            .inspect_err(|error| {
                let message = format!("unparseable schedule: {} : {error}", go_quote(&spec.schedule));
                self.event(cron_job, EventType::Warning, "UnparseableSchedule", message);
            })
            .ok()
    }

    fn record_skip(&self, cron_job: &CronJob, skip_reason: &SkipReason) {
        match skip_reason {
            SkipReason::TooLate(at) => {
                let at = at.strftime("%a, %d %b %Y %H:%M:%S +0000");
                let message = format!("Missed scheduled time to start a job: {at}");
                self.event(cron_job, EventType::Warning, "MissSchedule", message);
            }
            SkipReason::StillActive => {
                let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
                self.event(cron_job, EventType::Normal, "JobAlreadyActive", message.to_owned());
            }
        }
    }

    async fn delete(&self, cron_job: &CronJob, job: &Job) -> Outcome {
        let options = DeleteOptions {
            propagation: Some(Propagation::Background),
            uid: job.metadata.uid.clone(),
            ..DeleteOptions::default()
        };
        match self.context.client.delete::<Job>(Some(job.namespace()), job.name(), &options).await {
            Err(status) if is_not_found(&status) => Ok(()),
            Err(status) => {
                let message = format!("Deleted job: {status}");
                self.event(cron_job, EventType::Warning, "FailedDelete", message);
                Err(status.into())
            }
            Ok(()) => {
                let message = format!("Deleted job {}", job.name());
                self.event(cron_job, EventType::Normal, "SuccessfulDelete", message);
                Ok(())
            }
        }
    }

    async fn delete_active(&self, cron_job: &mut CronJob) -> Outcome {
        let active = cron_job.status.as_ref().and_then(|s| s.active.clone()).unwrap_or_default();
        for reference in active {
            // By its reference: the informer may not have seen the job yet.
            let mut job = Job::default();
            job.metadata.namespace.clone_from(&cron_job.metadata.namespace);
            (job.metadata.name, job.metadata.uid) = (reference.name, reference.uid);
            self.delete(cron_job, &job).await?;
        }
        cron_job.status.get_or_insert_default().active = None;
        Ok(())
    }

    async fn create(&self, cron_job: &mut CronJob, at: Timestamp, schedule: &Schedule) -> Outcome {
        // As upstream, the job's annotation shows the time in UTC unless the CronJob names a zone.
        let zone = cron_job.spec.time_zone.as_ref().map_or(TimeZone::UTC, |_| schedule.zone().clone());
        let job = due::job(cron_job, at, &zone);
        let namespace = cron_job.namespace().to_owned();
        let created = match self.context.client.create(Some(&namespace), &job).await {
            Ok(created) => {
                crate::metrics::cron_job_started(at, self.context.now());
                let message = format!("Created job {}", created.name());
                self.event(cron_job, EventType::Normal, "SuccessfulCreate", message);
                created
            }
            Err(status) if is_namespace_terminating(&status) => return Ok(()),
            Err(status) if is_already_exists(&status) => {
                let existing: Job = self.context.client.get(Some(&namespace), job.name()).await?;
                if !is_controlled_by(&existing, cron_job) {
                    return Err(status.into());
                }
                existing
            }
            Err(status) => {
                let message = format!("Error creating job: {status}");
                self.event(cron_job, EventType::Warning, "FailedCreate", message);
                return Err(status.into());
            }
        };
        let status = cron_job.status.get_or_insert_default();
        if due::end_of(&created).is_none() {
            status.active.get_or_insert_default().push(due::reference(&created));
        }
        status.last_schedule_time = Some(Time(at));
        Ok(())
    }

    async fn clean_up_history(&self, cron_job: &CronJob, jobs: &[Arc<Job>]) -> Outcome {
        let mut outcome = Ok(());
        for job in due::surplus_history(cron_job, jobs) {
            outcome = outcome.and(self.delete(cron_job, &job).await);
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cron_job_with_a_changed_schedule_first_runs_at_the_next_scheduled_time() {
        let with = |schedule: &str| {
            let cron_job = json!({"spec": {"schedule": schedule, "jobTemplate": {}}});
            Arc::new(serde_json::from_value::<CronJob>(cron_job).expect("a cron job"))
        };
        let first_run = |old: Option<&str>, new| {
            let change = Change::Applied { old: old.map(with), new: with(new) };
            first_run_of_new_schedule(&change, "Etc/GMT-1", Timestamp::UNIX_EPOCH).map(|at| at.as_second())
        };
        assert_eq!(first_run(Some("0 3 * * *"), "0 5 * * *"), Some(4 * 3600));
        assert_eq!(first_run(Some("0 5 * * *"), "0 5 * * *"), None);
        assert_eq!(first_run(None, "0 5 * * *"), None);
    }
}
