//! The Job controller: runs pods to completion and counts each exactly once.
//!
//! Each pod carries a finalizer until it is accounted for. First the job's status lists the finished pod as uncounted, then the finalizer
//! is removed, then the counter is incremented. A crash between any two of these steps counts no pod twice and loses none. The decisions
//! are in `decision`, `indexes`, `policy` and `pods`, and the accounting is in `accounting`.
//!
//! Upstream: `pkg/controller/job`.

mod accounting;
mod decision;
mod indexes;
mod manage;
mod metrics;
mod pods;
mod policy;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use api_client::{Change, EventType, Informer, ObjectKey, Patch, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Controller, Queue, enqueue_on_change, until};
use crate::error::Outcome;
use crate::support::{
    Batcher, Expectations, LONG_BATCH, Meta, PodControl, Selector, claim_objects, controller_of, is_active, is_ready,
    is_terminating, owned_and_orphans, route_pods,
};
use decision::{Verdict, is_finished, is_suspended};
use pods::FailureRecord;

/// The finalizer that keeps a pod until the job's status accounts for it.
pub(crate) const TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// The value of a Job's `spec.managedBy` that selects this controller. Any other value names an external controller.
const OWN_NAME: &str = "kubernetes.io/job-controller";
/// The name of the index of pods that have the job tracking finalizer, by namespace and Job name.
const TRACKED: &str = "tracked by job";
/// The maximum delay before a Job is reconciled again after a failed reconciliation, for example when a quota rejects its pods. Upstream:
/// `MaxJobApiBackOff`.
const LONGEST_RETRY: Duration = Duration::from_secs(60);

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let jobs = context.informer::<Job>();
    let pods = context.informer::<Pod>();
    let expectations = Expectations::new(queue);
    let batcher = Batcher::new(context, queue, LONG_BATCH);
    route_pods::<Job>(context, &batcher, expectations.clone(), selector);
    enqueue_on_change(&jobs, queue);
    jobs.on_change(|change| {
        if let Change::Applied { old: Some(old), new } = change {
            metrics::status_changed(old, new);
        }
    });
    pods.add_index(TRACKED, |pod| {
        let tracked = pod.has_finalizer(TRACKING);
        tracked.then(|| format!("{}/{}", pod.namespace(), job_name(pod))).into_iter().collect()
    });
    // A tracked pod whose job is gone has no owner that could be found; its key is made from the reference.
    pods.on_change(move |change| {
        let pod = change.object();
        if pod.has_finalizer(TRACKING) {
            batcher.add(ObjectKey::new(pod.namespace(), job_name(pod)));
        }
    });
    Arc::new(JobController {
        pod_control: PodControl::new(context),
        context: context.clone(),
        queue: queue.clone(),
        jobs,
        pods,
        expectations,
        memory: Mutex::default(),
    })
}

/// Returns the name of the job that controls the pod, or an empty string.
fn job_name(pod: &Pod) -> &str {
    controller_of(pod).filter(|owner| owner.kind == "Job").map_or("", |owner| owner.name.as_str())
}

fn is_managed_here(job: &Job) -> bool {
    let managed_by = job.spec.as_ref().and_then(|s| s.managed_by.as_deref());
    managed_by.is_none_or(|name| name == OWN_NAME)
}

/// Returns whether no Job will ever count this pod and remove its job tracking finalizer, because the pod has no controller or its Job is
/// gone or finished. `job` is the Job that has the name of the pod's owner, if any.
fn is_abandoned(pod: &Pod, job: Option<&Job>) -> bool {
    let Some(owner) = controller_of(pod) else {
        return true;
    };
    let job = job.filter(|job| job.uid() == owner.uid);
    (owner.api_version.as_str(), owner.kind.as_str()) == ("batch/v1", "Job")
        && job.is_none_or(|job| is_managed_here(job) && is_finished(job))
}

fn selector(job: &Job) -> Outcome<Selector> {
    match job.spec.as_ref().and_then(|s| s.selector.as_ref()) {
        Some(selector) => Selector::new(Some(selector)),
        None => {
            let labels = BTreeMap::from([("batch.kubernetes.io/controller-uid".to_owned(), job.uid().to_owned())]);
            Ok(Selector::of_labels(&labels))
        }
    }
}

/// The state that the controller keeps for a job between reconciliations.
#[derive(Default)]
struct JobState {
    failures: FailureRecord,
    /// The UIDs of the pods whose job tracking finalizer the controller has removed, but which the informer still shows with that
    /// finalizer.
    released: BTreeSet<String>,
    /// The resourceVersion of the controller's last write of the job.
    written: u64,
}

struct JobController {
    context: Context,
    queue: Queue,
    jobs: Informer<Job>,
    pods: Informer<Pod>,
    expectations: Arc<Expectations>,
    pod_control: PodControl,
    memory: Mutex<HashMap<ObjectKey, (String, JobState)>>,
}

/// The working state of one reconciliation of a Job: the Job, its pods, and the counts and decisions computed so far.
struct Sync {
    job: Job,
    pods: Vec<Arc<Pod>>,
    active: Vec<Arc<Pod>>,
    /// The UIDs of the pods whose job tracking finalizer has already been removed, even if the informer still shows it.
    released: BTreeSet<String>,
    failures: FailureRecord,
    numbers: decision::PodCounts,
    terminating: i32,
    ready: i32,
    active_count: i32,
    verdict: Option<JobCondition>,
}

impl Sync {
    /// Returns whether the pod's outcome has yet to be counted: it still has the Job's tracking finalizer, and the controller has not
    /// removed that finalizer.
    fn is_tracked(&self, pod: &Pod) -> bool {
        pod.has_finalizer(TRACKING) && !self.released.contains(pod.uid())
    }
}

fn resource_version(job: &Job) -> u64 {
    job.metadata.resource_version.as_deref().and_then(|v| v.parse().ok()).unwrap_or(0)
}

#[dyn_async]
impl Controller for JobController {
    fn desired_pods(&self, key: &ObjectKey) -> Option<i32> {
        let job = self.jobs.get(key)?;
        let spec = job.spec.as_ref()?;
        spec.completions.max(spec.parallelism)
    }

    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        // A former job's pod that cannot be written does not hold up the job that has its name now.
        let job = self.jobs.get(key);
        let released = self.release_orphans(key, job.as_deref()).await;
        let outcome = self.sync(key).await.and(released);
        outcome.inspect_err(|_| self.come_back(key, LONGEST_RETRY))
    }
}

impl JobController {
    async fn sync(&self, key: &ObjectKey) -> Outcome {
        let Some(job) = self.jobs.get(key) else {
            self.expectations.forget(key);
            self.memory.lock().remove(key);
            return Ok(());
        };
        if !is_managed_here(&job) {
            return Ok(());
        }
        if is_finished(&job) {
            self.memory.lock().remove(key);
            return Ok(());
        }
        if self.recall(key, &job, |memory| memory.written) > resource_version(&job) {
            // The informer does not show our own last write yet; its arrival brings the key back.
            return Ok(());
        }
        let mut timer = metrics::SyncTimer::start(&job);
        let satisfied = self.expectations.satisfied(key);
        let mut sync = self.observe(key, &job).await?;
        let conditions_changed = self.act(key, &mut sync, satisfied).await?;
        let ConditionsAndFailure { changed, failure } = conditions_changed;
        timer.acted(&sync, satisfied);
        self.account(key, sync, changed).await?;
        failure.map_or(Ok(()), Err).inspect(|()| timer.succeeded())
    }
}

/// The outcome of the actions in one sync of a Job: whether the Job's conditions or timestamps changed, and the error if pods could not be
/// created or deleted.
struct ConditionsAndFailure {
    changed: bool,
    failure: Option<crate::error::Error>,
}

impl JobController {
    fn recall<T>(&self, key: &ObjectKey, job: &Job, read: impl FnOnce(&mut JobState) -> T) -> T {
        let mut all = self.memory.lock();
        let (uid, memory) = all.entry(key.clone()).or_insert_with(|| (job.uid().to_owned(), JobState::default()));
        if uid != job.uid() {
            (*uid, *memory) = (job.uid().to_owned(), JobState::default());
        }
        read(memory)
    }

    /// Removes the job tracking finalizer from the orphaned pods of the Job `key`: those that no unfinished Job will ever count in its
    /// status.
    async fn release_orphans(&self, key: &ObjectKey, job: Option<&Job>) -> Outcome {
        let index = format!("{}/{}", key.namespace, key.name);
        let mut outcome = Ok(());
        for pod in self.pods.by_index(TRACKED, &index) {
            if is_abandoned(&pod, job) {
                outcome = outcome.and(self.remove_finalizer(&pod).await);
            }
        }
        outcome
    }

    /// Removes the tracking finalizer from a pod. A pod that is already deleted is not an error.
    async fn remove_finalizer(&self, pod: &Pod) -> Outcome {
        let finalizers = json!({"$deleteFromPrimitiveList/finalizers": [TRACKING], "uid": pod.uid()});
        let patch = Patch::Strategic(json!({ "metadata": finalizers }));
        match self.context.client.send_patch::<Pod>(Some(pod.namespace()), pod.name(), "", &patch).await {
            Err(status) if !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }

    async fn observe(&self, key: &ObjectKey, job: &Job) -> Outcome<Sync> {
        let selector = selector(job)?;
        let candidates = owned_and_orphans(&self.pods, job, &selector);
        let client = &self.context.client;
        let pods = claim_objects(client, job, &selector, candidates, Some(TRACKING)).await?;
        let mut job = job.clone();
        let status = job.status.get_or_insert_default();
        status.uncounted_terminated_pods.get_or_insert_default();
        if status.start_time.is_none() && !is_suspended(&job) {
            let now = self.context.now();
            job.status.get_or_insert_default().start_time = Some(now.into());
        }
        let (released, failures) = self.recall(key, &job, |memory| {
            let shown = |uid: &String| pods.iter().any(|p| p.uid() == uid && p.has_finalizer(TRACKING));
            memory.released.retain(shown);
            (memory.released.clone(), memory.failures.clone())
        });
        let active: Vec<Arc<Pod>> = pods.iter().filter(|p| is_active(p)).cloned().collect();
        let count = |holds: &dyn Fn(&Pod) -> bool| crate::support::count(pods.iter().filter(|p| holds(p)).count());
        let mut sync = Sync {
            terminating: count(&is_terminating),
            ready: count(&|p| is_active(p) && is_ready(p)),
            active_count: crate::support::count(active.len()),
            numbers: decision::PodCounts::default(),
            verdict: None,
            job,
            pods,
            active,
            released,
            failures,
        };
        sync.numbers = decision::count_pods(&sync);
        sync.failures = sync.failures.clone().with(&pods::newly_finished(&sync));
        Ok(sync)
    }

    /// Decides whether the Job has ended, and creates or deletes pods to approach the number that the Job asks for. `satisfied` says
    /// whether the informer has seen all of the controller's earlier creations and deletions of the Job's pods.
    async fn act(&self, key: &ObjectKey, sync: &mut Sync, satisfied: bool) -> Outcome<ConditionsAndFailure> {
        let now = self.context.now();
        sync.verdict = decision::verdict(sync, now);
        if sync.verdict.is_some() {
            let (deleted, failure) = self.delete_active(sync).await;
            if deleted != sync.active_count || !satisfied {
                // Not finished yet: pods may remain, or may not have been seen.
                sync.verdict = None;
            }
            sync.active_count -= deleted;
            sync.terminating += deleted;
            return Ok(ConditionsAndFailure { changed: false, failure });
        }
        if let Some(at) = decision::deadline(&sync.job) {
            self.queue.add_after(key.clone(), until(now, at));
        }
        if !satisfied || sync.job.is_deleting() {
            if satisfied && decision::is_complete(sync) {
                sync.verdict = Some(decision::success(now));
            }
            return Ok(ConditionsAndFailure { changed: false, failure: None });
        }
        let failure = self.manage(key, sync, now).await;
        let mut changed = false;
        if decision::is_complete(sync) {
            sync.verdict = Some(decision::success(now));
        } else if let Verdict::Changed(message) = decision::sync_suspension(&mut sync.job, now) {
            let reason = if is_suspended(&sync.job) { "Suspended" } else { "Resumed" };
            self.context.recorder.record_for(&sync.job, EventType::Normal, reason, message);
            changed = true;
        }
        Ok(ConditionsAndFailure { changed, failure })
    }

    fn come_back(&self, key: &ObjectKey, after: Duration) {
        self.queue.add_after(key.clone(), after);
    }
}

#[cfg(test)]
mod tests;
