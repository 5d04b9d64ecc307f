//! Deletes finished Jobs when their `ttlSecondsAfterFinished` has passed.
//!
//! Upstream: `pkg/controller/ttlafterfinished`.

use std::sync::Arc;

use api_client::{DeleteOptions, Informer, ObjectKey, Propagation, is_not_found};
use component_metrics::Component::ControllerManager;
use component_metrics::{HistogramVec, exponential_buckets};
use dyn_async::dyn_async;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::context::{Context, Controller, Queue, after, enqueue_on_change, until};
use crate::error::Outcome;
use crate::support::Meta;

static DELETION_DELAY: HistogramVec<0> = ControllerManager.histogram(
    "ttl_after_finished_controller_job_deletion_duration_seconds",
    "Time from when a finished Job expired until it was deleted",
    [],
    &exponential_buckets::<14>(0.1, 2.0),
);

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    // The metric is exported as zero from the start.
    DELETION_DELAY.with([]);
    let jobs = context.informer::<Job>();
    enqueue_on_change(&jobs, queue);
    Arc::new(TtlAfterFinished { context: context.clone(), queue: queue.clone(), jobs })
}

struct TtlAfterFinished {
    context: Context,
    queue: Queue,
    jobs: Informer<Job>,
}

#[dyn_async]
impl Controller for TtlAfterFinished {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(job) = self.jobs.get(key) else {
            return Ok(());
        };
        let now = self.context.now();
        let Some(expiry) = expiry(&job) else {
            return Ok(());
        };
        if expiry > now {
            self.queue.add_after(key.clone(), until(now, expiry));
            return Ok(());
        }
        // The time to live may have been changed since; only the job that was checked is deleted.
        let options = DeleteOptions {
            propagation: Some(Propagation::Foreground),
            uid: job.metadata.uid.clone(),
            resource_version: job.metadata.resource_version.clone(),
            ..DeleteOptions::default()
        };
        match self.context.client.delete::<Job>(key.namespace(), &key.name, &options).await {
            Ok(()) => {
                let delay = self.context.now().duration_since(expiry);
                DELETION_DELAY.with([]).observe(delay.as_secs_f64());
                Ok(())
            }
            Err(status) if is_not_found(&status) => Ok(()),
            Err(status) => Err(status.into()),
        }
    }
}

/// Returns the time at which the job is to be deleted. Returns `None` if it has not finished, has no `ttlSecondsAfterFinished`, or is
/// already being deleted.
fn expiry(job: &Job) -> Option<Timestamp> {
    if job.is_deleting() {
        return None;
    }
    let ttl = job.spec.as_ref()?.ttl_seconds_after_finished?;
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    let end = conditions.find(|c| matches!(c.type_.as_str(), "Complete" | "Failed") && c.status == "True")?;
    Some(after(end.last_transition_time.as_ref()?.0, SignedDuration::from_secs(ttl.into())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_finished_jobs_with_a_time_to_live_expire() {
        let check = |ttl: Option<i32>, kind: &str, expect: Option<&str>| {
            let job: Job = serde_json::from_value(json!({"spec": {"template": {}, "ttlSecondsAfterFinished": ttl},
                "status": {"conditions": [{"type": kind, "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}}))
            .expect("a job");
            assert_eq!(super::expiry(&job).map(|at| at.to_string()).as_deref(), expect);
        };
        check(Some(60), "Complete", Some("2026-01-01T00:01:00Z"));
        check(Some(0), "Failed", Some("2026-01-01T00:00:00Z"));
        check(Some(60), "Suspended", None);
        check(None, "Complete", None);
    }

    #[test]
    fn a_job_that_is_being_deleted_or_has_no_finish_time_does_not_expire() {
        let time = Some("2026-01-01T00:00:00Z");
        for (deleted, status, finished, expires) in [
            (None, "True", time, true),
            (time, "True", time, false),
            (None, "False", time, false),
            (None, "True", None, false),
        ] {
            let condition = json!({"type": "Complete", "status": status, "lastTransitionTime": finished});
            let job = json!({"metadata": {"deletionTimestamp": deleted},
                "spec": {"template": {}, "ttlSecondsAfterFinished": 10}, "status": {"conditions": [condition]}});
            let job: Job = serde_json::from_value(job).expect("a job");
            assert_eq!(expiry(&job).is_some(), expires, "{deleted:?} {condition}");
        }
    }
}
