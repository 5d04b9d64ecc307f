//! The HorizontalPodAutoscaler controller: scales workloads to match their load.
//!
//! Each autoscaler is reconciled once per period. Its metrics propose a number of replicas (`evaluate`, `calculate`), its history and
//! limits decide how much of that may be applied now (`history`), and the result is written to the target's `scale` subresource (`target`).
//! Nothing is written except that number and the autoscaler's status.
//!
//! Upstream: `pkg/controller/podautoscaler`.

mod calculate;
mod evaluate;
mod history;
mod metrics;
mod selectors;
mod sources;
mod status;
mod target;

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_client::{Change, EventType, Informer, ObjectKey, is_conflict, is_not_found};
use api_machinery::{LabelSelector, Quantity, Status};
use dyn_async::dyn_async;
use features::Gate;
use k8s_openapi::api::autoscaling::v2::{
    HPAScalingRules, HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, MetricStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::SignedDuration;
use parking_lot::Mutex;

use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;
use crate::options::AutoscalingOptions;
use crate::support::Meta;
use calculate::{ReplicaCalculator, Tolerances};
use evaluate::{Evaluation, Failure, Proposal};
use history::{Bounds, History};
use sources::Sources;
use status::{ABLE, ACTIVE, LIMITED, Report};
use target::{Kinds, Target};

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let scalers = context.informer::<HorizontalPodAutoscaler>();
    let resyncs = Arc::new(ResyncTimers {
        queue: queue.clone(),
        period: context.options.autoscaling.sync_period,
        waiting: Mutex::default(),
    });
    let later = resyncs.clone();
    let features = context.options.features;
    scalers.on_change(move |change| match change {
        Change::Applied { old, new } => {
            let is_new_spec = old.as_ref().is_none_or(|old| old.generation() != new.generation());
            if is_new_spec && features.enabled(Gate::HPAGeneration) {
                later.queue.add(ObjectKey::of(new.as_ref()));
            } else {
                later.next(ObjectKey::of(new.as_ref()));
            }
        }
        // What is remembered of it goes at once.
        Change::Deleted(last) => later.queue.add(ObjectKey::of(last.as_ref())),
    });
    Arc::new(Autoscaling {
        context: context.clone(),
        resyncs,
        scalers,
        pods: context.informer(),
        kinds: Kinds::default(),
        past: Mutex::default(),
        superseded: Mutex::default(),
        selectors: Mutex::default(),
    })
}

/// The timers that requeue each autoscaler after the resync period. An autoscaler has at most one pending timer, however many events
/// request a resync.
struct ResyncTimers {
    queue: Queue,
    period: Duration,
    waiting: Mutex<HashSet<ObjectKey>>,
}

impl ResyncTimers {
    fn next(&self, key: ObjectKey) {
        if self.waiting.lock().insert(key.clone()) {
            self.queue.add_after(key, self.period);
        }
    }

    fn begin(&self, key: &ObjectKey) {
        self.waiting.lock().remove(key);
    }
}

struct Autoscaling {
    context: Context,
    resyncs: Arc<ResyncTimers>,
    scalers: Informer<HorizontalPodAutoscaler>,
    pods: Informer<Pod>,
    kinds: Kinds,
    past: Mutex<HashMap<ObjectKey, History>>,
    /// For each autoscaler, the resourceVersion that it had before this controller last wrote its status. As long as the informer still
    /// shows that resourceVersion, the cached autoscaler is stale and is not reconciled.
    superseded: Mutex<HashMap<ObjectKey, Option<String>>>,
    /// The last seen pod selector of each autoscaler's target.
    selectors: Mutex<selectors::Selectors>,
}

#[dyn_async]
impl Controller for Autoscaling {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        self.resyncs.begin(key);
        let Some(scaler) = self.scalers.get(key) else {
            self.past.lock().remove(key);
            self.selectors.lock().remove(key);
            self.superseded.lock().remove(key);
            return Ok(());
        };
        if self.superseded.lock().get(key) == Some(&scaler.metadata.resource_version)
            && !self.context.options.features.is_switched_off(Gate::StaleControllerConsistencyHPA)
        {
            // The informer does not show the last status yet. Its arrival sets the next timer.
            return Ok(());
        }
        let mut report = Report::new(scaler.clone(), self.context.now(), self.context.options.features);
        let started = Instant::now();
        let scaled = self.scale(key, &scaler, &mut report).await;
        if let Err(why) = &scaled {
            tracing::debug!(autoscaler = %key, why, "failed to scale");
        }
        self.write(&scaler, report).await;
        metrics::reconciled(scaled.ok(), started);
        // Whatever came of it: the next look is at the next round, and no sooner.
        self.resyncs.next(key.clone());
        Ok(())
    }
}

/// What an autoscaler decides from its target's current replica count, before it fetches any metric.
#[derive(Debug, PartialEq, Eq)]
enum Start {
    /// Scaling is disabled, because the target was manually scaled to zero.
    Disabled,
    /// The target's current replica count is outside the autoscaler's minimum and maximum. The fields are the nearest bound, to which the
    /// target is scaled, and the reason for scaling.
    Into(i32, &'static str),
    Measure,
}

/// Decides from the current replica count whether scaling is disabled, the count must be brought within bounds, or metrics are fetched.
/// `was_scaled_to_zero` is true if the autoscaler itself scaled the target to zero.
fn start_of(current: i32, min: i32, max: i32, was_scaled_to_zero: bool) -> Start {
    match current {
        0 if !was_scaled_to_zero => Start::Disabled,
        current if current > max => Start::Into(max, "Current number of replicas above Spec.MaxReplicas"),
        current if current < min => Start::Into(min, "Current number of replicas below Spec.MinReplicas"),
        _ => Start::Measure,
    }
}

impl Autoscaling {
    fn event(&self, scaler: &Arc<HorizontalPodAutoscaler>, reason: &str, message: &str) {
        let recorder = &self.context.recorder;
        recorder.record(scaler, EventType::Warning, reason, message);
    }

    fn remember<T>(&self, key: &ObjectKey, work: impl FnOnce(&mut History) -> T) -> T {
        work(self.past.lock().entry(key.clone()).or_default())
    }

    async fn write(&self, scaler: &Arc<HorizontalPodAutoscaler>, report: Report) {
        let Some(changed) = report.finish() else {
            return;
        };
        let client = &self.context.client;
        match client.update_status(&changed, &changed.status).await {
            // Changed or deleted meanwhile: the next round sees it.
            Err(status) if is_conflict(&status) || is_not_found(&status) => {}
            Err(status) => self.event(scaler, "FailedUpdateStatus", &status.message),
            Ok(written) if written.metadata.resource_version != scaler.metadata.resource_version => {
                let old = scaler.metadata.resource_version.clone();
                self.superseded.lock().insert(ObjectKey::of(&written), old);
            }
            Ok(_) => {}
        }
    }

    async fn scale(
        &self,
        key: &ObjectKey,
        scaler: &Arc<HorizontalPodAutoscaler>,
        report: &mut Report,
    ) -> Result<Ordering, String> {
        let spec = &scaler.spec;
        let client = &self.context.client;
        let reference = &spec.scale_target_ref;
        let target = Target::read(client, &self.kinds, &key.namespace, reference).await;
        let mut target = target.inspect_err(|why| {
            self.event(scaler, "FailedGetScale", why);
            let message = format!("the HPA controller was unable to get the target's current scale: {why}");
            report.set(ABLE, false, "FailedGetScale", message);
        })?;
        let message = "the HPA controller was able to get the target's current scale";
        report.set(ABLE, true, "SucceededGetScale", message);
        let current = target.wanted();
        let now = self.context.now();
        self.remember(key, |past| past.begin(current, now));
        let min = spec.min_replicas.unwrap_or(1);
        let (desired, why, metrics) = match start_of(current, min, spec.max_replicas, report.is_scaled_to_zero()) {
            Start::Disabled => {
                let message = "scaling is disabled since the replica count of the target is zero";
                report.set(ACTIVE, false, "ScalingDisabled", message);
                report.replicas(current, Some(0), None);
                return Ok(Ordering::Equal);
            }
            Start::Into(bound, why) => (bound, why.to_owned(), None),
            Start::Measure => {
                let measured = self.measure(key, scaler, spec, &target, report).await;
                let (recommended, metric, metrics) = measured.inspect_err(|why| {
                    self.event(scaler, "FailedComputeMetricsReplicas", why);
                })?;
                let bounds = Bounds {
                    min,
                    max: spec.max_replicas,
                    behavior: spec.behavior.as_ref(),
                    down_window: window(&self.context.options.autoscaling),
                };
                let desired = self.hold(key, current, recommended, bounds, report);
                let why = if recommended < current {
                    "All metrics below target".to_owned()
                } else {
                    format!("{metric} above target")
                };
                (desired, why, Some(metrics))
            }
        };
        if desired == current {
            report.replicas(current, Some(current), metrics);
            return Ok(Ordering::Equal);
        }
        self.rescale(scaler, &mut target, desired, &why, report)
            .await
            .inspect_err(|_| report.replicas(current, None, metrics.clone()))?;
        let behavior = spec.behavior.as_ref();
        self.remember(key, |past| past.record(current, desired, behavior, now));
        report.replicas(current, Some(desired), metrics);
        report.rescaled();
        Ok(desired.cmp(&current))
    }

    /// Sets the target's number of replicas, and reports the reason.
    async fn rescale(
        &self,
        scaler: &Arc<HorizontalPodAutoscaler>,
        target: &mut Target,
        desired: i32,
        why: &str,
        report: &mut Report,
    ) -> Result<(), String> {
        if let Err(status) = self.set_replicas(target, desired, report).await {
            let error = status.message;
            let message = format!("New size: {desired}; reason: {why}; error: {error}");
            self.event(scaler, "FailedRescale", &message);
            let message = format!("the HPA controller was unable to update the target scale: {error}");
            report.set(ABLE, false, "FailedUpdateScale", message);
            return Err(error);
        }
        let message = format!("the HPA controller was able to update the target scale to {desired}");
        report.set(ABLE, true, "SucceededRescale", message);
        let message = format!("New size: {desired}; reason: {why}");
        let recorder = &self.context.recorder;
        recorder.record(scaler, EventType::Normal, "SuccessfulRescale", message);
        Ok(())
    }

    /// Writes the target's number of replicas. Before it scales to zero, it writes the autoscaler's condition `ScaledToZero`, because
    /// without that condition a target with zero replicas counts as paused by its owner. In the opposite order, a conflict or a leader
    /// change between the two writes would leave the target at zero forever.
    async fn set_replicas(&self, target: &mut Target, desired: i32, report: &mut Report) -> Result<(), Status> {
        let (client, current) = (&self.context.client, target.wanted());
        report.set_scaled_to_zero(desired == 0);
        let written = async {
            if desired == 0 {
                let changed = report.object();
                let written = client.update_status(&changed, &changed.status).await?;
                report.continue_from(written);
            }
            target.set(client, desired).await
        };
        let written = written.await;
        // A write that timed out may have taken effect.
        if written.is_err() {
            report.set_scaled_to_zero(current == 0 || desired == 0);
        }
        written
    }

    /// Applies stabilization and scaling limits to a recommendation, and returns the number of replicas allowed now.
    fn hold(&self, key: &ObjectKey, current: i32, recommended: i32, bounds: Bounds, report: &mut Report) -> i32 {
        let now = self.context.now();
        let held = self.remember(key, |past| past.hold(current, recommended, bounds, now));
        let (reason, message) = held.stabilized;
        report.set(ABLE, true, reason, message);
        let (limited, (reason, message)) = held.limited;
        report.set(LIMITED, limited, reason, message);
        held.replicas
    }

    /// Evaluates all metrics of an autoscaler. Returns the proposed number of replicas, the name of the metric that proposes the highest
    /// number, and the measured values.
    async fn measure(
        &self,
        key: &ObjectKey,
        scaler: &Arc<HorizontalPodAutoscaler>,
        spec: &HorizontalPodAutoscalerSpec,
        target: &Target,
        report: &mut Report,
    ) -> Result<(i32, String, Vec<MetricStatus>), String> {
        let current = target.wanted();
        let pods = self.pods_of(key, target.selector()).map_err(|failure| {
            let (event, condition, why, message) = failure;
            self.event(scaler, event, &why);
            report.set(ACTIVE, false, condition, message);
            report.replicas(current, None, None);
            why
        })?;
        let options = &self.context.options.autoscaling;
        let evaluation = Evaluation {
            sources: Sources { client: &self.context.client, namespace: &key.namespace },
            kinds: &self.kinds,
            calculator: ReplicaCalculator {
                pods: &pods,
                replicas: current,
                tolerances: tolerances(options.tolerance, spec),
                cpu_initialization: signed(options.cpu_initialization_period),
                initial_readiness: signed(options.initial_readiness_delay),
                now: self.context.now(),
            },
            selector: target.selector(),
            running: target.running(),
        };
        let mut evaluated = Vec::new();
        for metric in spec.metrics.iter().flatten() {
            let started = Instant::now();
            let one = evaluation.of(metric).await;
            let change = one.as_ref().ok().map(|one| one.replicas.cmp(&current));
            metrics::computed(&metric.type_, change, started);
            evaluated.push(one);
        }
        for failure in evaluated.iter().filter_map(|one| one.as_ref().err()) {
            self.event(scaler, failure.reason, &failure.why);
        }
        let (found, metrics) = most(evaluated, current);
        match found {
            Ok((replicas, metric)) => {
                let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
                report.set(ACTIVE, true, "ValidMetricFound", message);
                Ok((replicas, metric, metrics))
            }
            Err(Failure { reason, why, summary }) => {
                let message = format!("the HPA was unable to compute the replica count: {why}");
                report.set(ACTIVE, false, reason, message);
                report.replicas(current, None, Some(metrics));
                Err(summary)
            }
        }
    }

    /// Returns the pods that match `selector`, the pod selector of the autoscaler's target. It fails if the selector is empty or invalid,
    /// or if another autoscaler also selects these pods. The error holds what is needed to report the failure in an Event and in a
    /// condition: a reason for each, the cause, and the condition's message.
    fn pods_of(&self, key: &ObjectKey, selector: &str) -> Result<Vec<Arc<Pod>>, SelectorFailure> {
        if selector.is_empty() {
            let message = "the HPA target's scale is missing a selector";
            let why = "selector is required".to_owned();
            return Err(("SelectorRequired", "InvalidSelector", why, message.to_owned()));
        }
        let parsed = LabelSelector::parse(selector).map_err(|error| {
            let why = format!("couldn't convert selector into a corresponding internal selector object: {error}");
            ("InvalidSelector", "InvalidSelector", why.clone(), why)
        })?;
        let pods = self.pods.select(&key.namespace, &selectors::required(&parsed), |pod| parsed.matches(&*pod.labels));
        let mut selectors = self.selectors.lock();
        selectors.insert(key, parsed);
        let mut scaling = selectors.selecting(&pods);
        if scaling.len() > 1 {
            scaling.sort();
            let scaling = scaling.join(" ");
            let why = format!("pods by selector {selector} are controlled by multiple HPAs: [{scaling}]");
            return Err(("AmbiguousSelector", "AmbiguousSelector", why.clone(), why));
        }
        Ok(pods)
    }
}

type SelectorFailure = (&'static str, &'static str, String, String);

/// Returns the highest replica count that any of the autoscaler's metrics proposes, with the name of that metric, and the statuses of all
/// metrics. If any metric is unavailable, the replica count may go up but not down.
fn most(
    evaluated: Vec<Result<Proposal, Failure>>,
    current: i32,
) -> (Result<(i32, String), Failure>, Vec<MetricStatus>) {
    let all = evaluated.len();
    let mut found: Option<(i32, String)> = None;
    let mut first_failure = None;
    let mut failures = 0;
    let mut metrics = Vec::with_capacity(all);
    for one in evaluated {
        match one {
            Ok(proposal) => {
                if found.as_ref().is_none_or(|(most, _)| *most == 0 || proposal.replicas > *most) {
                    found = Some((proposal.replicas, proposal.metric));
                }
                metrics.push(proposal.status);
            }
            Err(failure) => {
                failures += 1;
                first_failure = first_failure.or(Some(failure));
                metrics.push(MetricStatus::default());
            }
        }
    }
    let outcome = match (found, first_failure) {
        (Some(found), None) => Ok(found),
        (Some(found), Some(_)) if found.0 >= current => Ok(found),
        (_, Some(failure)) => Err(Failure {
            summary: format!("invalid metrics ({failures} invalid out of {all}), first error is: {}", failure.summary),
            ..failure
        }),
        // No metrics: nothing says that there should be more or fewer.
        (None, None) => Ok((current, String::new())),
    };
    (outcome, metrics)
}

fn signed(duration: Duration) -> SignedDuration {
    SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX)
}

fn window(options: &AutoscalingOptions) -> SignedDuration {
    signed(options.downscale_stabilization)
}

fn tolerances(all: f64, spec: &HorizontalPodAutoscalerSpec) -> Tolerances {
    let of = |rules: Option<&HPAScalingRules>| {
        let own = rules.and_then(|r| r.tolerance.as_ref());
        let own = own.and_then(|tolerance| Quantity::parse(&tolerance.0).ok());
        own.map_or(all, Quantity::approximate)
    };
    let behavior = spec.behavior.as_ref();
    Tolerances {
        down: of(behavior.and_then(|b| b.scale_down.as_ref())),
        up: of(behavior.and_then(|b| b.scale_up.as_ref())),
    }
}

#[cfg(test)]
mod tests;
