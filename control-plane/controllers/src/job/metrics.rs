//! The metrics of Jobs.
//!
//! Upstream: `pkg/controller/job/metrics`.

use std::cmp::Ordering;
use std::time::Instant;

use component_metrics::Component::ControllerManager;
use component_metrics::{CounterVec, HistogramVec, exponential_buckets};
use k8s_openapi::api::batch::v1::{Job, JobCondition};

use super::decision::{COMPLETE, is_indexed};

const SYNC_LABELS: [&str; 3] = ["action", "completion_mode", "result"];

static SYNCS: CounterVec<3> = ControllerManager.counter("job_controller_job_syncs_total", "Syncs of Jobs", SYNC_LABELS);
static SYNC_DURATIONS: HistogramVec<3> = ControllerManager.histogram(
    "job_controller_job_sync_duration_seconds",
    "Time to sync a Job",
    SYNC_LABELS,
    &exponential_buckets::<15>(0.004, 2.0),
);
static JOBS: CounterVec<3> = ControllerManager.counter(
    "job_controller_jobs_finished_total",
    "Jobs that have finished",
    ["completion_mode", "reason", "result"],
);
static PODS: CounterVec<2> = ControllerManager.counter(
    "job_controller_job_pods_finished_total",
    "Finished pods that a Job's status has counted",
    ["completion_mode", "result"],
);

fn mode(job: &Job) -> &'static str {
    if is_indexed(job) { "Indexed" } else { "NonIndexed" }
}

/// Times one sync of a job until it is dropped. The sync counts as an error unless it is marked as successful.
pub(super) struct SyncTimer {
    started: Instant,
    mode: &'static str,
    action: &'static str,
    result: &'static str,
}

impl SyncTimer {
    pub(super) fn start(job: &Job) -> Self {
        Self { started: Instant::now(), mode: mode(job), action: "reconciling", result: "error" }
    }

    /// Records, for the metrics, what the Job's sync did, such as creating or deleting pods. `satisfied` says whether the informer had
    /// already shown all earlier creations and deletions of the Job's pods.
    pub(super) fn acted(&mut self, sync: &super::Sync, satisfied: bool) {
        self.action = match sync.active_count.cmp(&crate::support::count(sync.active.len())) {
            Ordering::Greater => "pods_created",
            Ordering::Less => "pods_deleted",
            Ordering::Equal if satisfied => "tracking",
            Ordering::Equal => "reconciling",
        };
    }

    pub(super) fn succeeded(&mut self) {
        self.result = "success";
    }
}

impl Drop for SyncTimer {
    fn drop(&mut self) {
        let labels = [self.action, self.mode, self.result];
        SYNCS.with(labels).inc();
        SYNC_DURATIONS.with(labels).observe_since(self.started);
    }
}

pub(super) fn finished(job: &Job, verdict: &JobCondition) {
    let result = if verdict.type_ == COMPLETE { "succeeded" } else { "failed" };
    let reason = verdict.reason.as_deref().unwrap_or_default();
    JOBS.with([mode(job), reason, result]).inc();
}

/// Adds the increase of a Job's succeeded and failed pods to the metrics.
pub(super) fn status_changed(old: &Job, new: &Job) {
    let counts = |job: &Job| {
        let counts = job.status.as_ref().map(|s| [s.succeeded, s.failed]);
        counts.unwrap_or_default().map(Option::unwrap_or_default)
    };
    for ((result, before), now) in ["succeeded", "failed"].into_iter().zip(counts(old)).zip(counts(new)) {
        let more = now.saturating_sub(before).try_into().unwrap_or(0);
        PODS.with([mode(new), result]).add(more);
    }
}
