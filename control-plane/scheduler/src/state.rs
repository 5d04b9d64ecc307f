//! The scheduler's whole state, and the scheduling steps that change it without doing any I/O.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use features::Features;
use tokio::time::Instant;

use crate::cache::Cluster;
use crate::cluster_events::ClusterEvents;
use crate::configuration::Configuration;
use crate::decision::{Failure, schedule};
use crate::equivalence_cache::EquivalenceCache;
use crate::fit_error::FitError;
use crate::framework::{Cycle, Task};
use crate::metrics::{self, Stopwatch};
use crate::plugins::{RESERVES, runs_for};
use crate::pod_info::PodInfo;
use crate::profile::{Profile, Profiles};
use crate::queue::{Queue, Waiting};
use crate::resize;

/// The duration above which a scheduling decision counts as slow. After a slow decision for a pod, the pods of other namespaces are
/// scheduled before further pods of that pod's namespace.
const SLOW_DECISION: Duration = Duration::from_millis(100);

/// The scheduler's state: its view of the cluster and its queue of pods.
pub struct State {
    pub cluster: Cluster,
    pub queue: Queue,
    pub profiles: Profiles,
    equivalence_cache: EquivalenceCache,
    /// The position in the list of nodes at which the next search for feasible nodes begins. It advances, so that not every pod evaluates
    /// the same nodes first.
    start: usize,
    /// The namespace of the pod that was scheduled last, if its scheduling cycle was slow. The pods of that namespace are then moved back
    /// in the queue.
    slow_namespace: Option<String>,
}

/// The outcome of a scheduling cycle for one pod.
pub enum Decision {
    /// The scheduler has chosen a node for the pod, and already counts the pod on that node. The plugins' `tasks` must complete before the
    /// pod is bound.
    Bind { waiting: Waiting, node: String, tasks: Vec<(&'static str, Task)> },
    /// The pod's deferred resize fits on its node without preemption.
    ResizeFits(Waiting),
    /// The pod could not be scheduled or resized, and was requeued.
    Wait(Arc<PodInfo>, Box<Failure>),
}

#[cfg(test)]
impl Default for State {
    fn default() -> Self {
        Self::new(&Configuration::default(), Features::NEWEST)
    }
}

impl State {
    pub fn new(configuration: &Configuration, features: Features) -> Self {
        let mut state = Self {
            cluster: Cluster::new(features),
            queue: Queue::default(),
            profiles: configuration.profiles.clone(),
            equivalence_cache: EquivalenceCache::default(),
            start: 0,
            slow_namespace: None,
        };
        state.queue.backoff = configuration.backoff;
        state
    }

    /// Returns the scheduler profile that the pod's `schedulerName` selects, or `None` if another scheduler is responsible for the pod.
    pub fn profile(&self, pod: &PodInfo) -> Option<&Arc<Profile>> {
        let name = pod.spec().and_then(|s| s.scheduler_name.as_deref());
        self.profiles.get(name)
    }

    /// Calls `apply` to change the scheduler's state, and then requeues the unschedulable pods that the change may have made schedulable.
    pub fn change(&mut self, apply: impl FnOnce(&mut State) -> ClusterEvents) {
        let events = apply(self);
        let pods = std::mem::take(&mut self.cluster.woken);
        if events.is_empty() && pods.is_empty() {
            return;
        }
        let now = Instant::now();
        self.queue.wake(events, now);
        for (pod, events) in pods {
            self.queue.wake_pod(&pod, events, now);
        }
    }

    /// Pops the next pod from the queue and schedules it. A placed pod is counted on its node at once.
    pub fn decide(&mut self, now: Instant) -> Option<Decision> {
        if let Some(namespace) = self.slow_namespace.take() {
            self.queue.move_back(&namespace, now);
        }
        let (waiting, profile) = self.next(now)?;
        let _span = tracing::debug_span!("schedule", pod = %waiting.pod.key).entered();
        if waiting.pod.resize.is_some() {
            return Some(self.decide_resize(waiting, &profile, now));
        }
        self.cluster.arrange();
        let cycle = Cycle { pod: &waiting.pod, cluster: &self.cluster, args: &profile.args };
        let place = || schedule(cycle, &profile, &mut self.equivalence_cache, self.start);
        let began = Instant::now();
        let placed = catch_unwind(AssertUnwindSafe(place)).unwrap_or_else(|_| Err(panicked()));
        let took = began.elapsed();
        metrics::ALGORITHM.with([]).observe(took.as_secs_f64());
        self.slow_namespace = (took > SLOW_DECISION).then(|| waiting.pod.key.namespace.clone());
        let reserved = placed.and_then(|(node, next)| {
            self.start = next;
            let mut stopwatch = Stopwatch::start(&waiting.pod);
            let tasks = self.reserve(&profile, &waiting.pod, &node);
            stopwatch.lap("Reserve", tasks.is_ok());
            Ok((node, tasks?))
        });
        Some(match reserved {
            Ok((node, tasks)) => Decision::Bind { waiting, node, tasks },
            // A slow decision must not use up its own backoff.
            Err(failure) => self.requeue(waiting, failure, if took > SLOW_DECISION { now + took } else { now }),
        })
    }

    fn decide_resize(&mut self, waiting: Waiting, profile: &Profile, now: Instant) -> Decision {
        let (cycle, began) = (Cycle { pod: &waiting.pod, cluster: &self.cluster, args: &profile.args }, Instant::now());
        let evaluated = catch_unwind(AssertUnwindSafe(|| resize::evaluate(cycle, profile)));
        metrics::RESIZE_ALGORITHM.with([]).observe(began.elapsed().as_secs_f64());
        match evaluated.unwrap_or_else(|_| Err(panicked())) {
            Ok(()) => Decision::ResizeFits(waiting),
            Err(failure) => self.requeue(waiting, failure, now),
        }
    }

    fn requeue(&mut self, waiting: Waiting, failure: Box<Failure>, now: Instant) -> Decision {
        let pod = waiting.pod.clone();
        if let Some(node) = &failure.nominated {
            self.cluster.nominated.set(pod.clone(), node);
        }
        match failure.error.aborted {
            Some(_) => self.queue.back_off(waiting, now),
            None => self.queue.unschedulable(waiting, failure.error.events, now),
        }
        Decision::Wait(pod, failure)
    }

    /// Pops the next pod that no PreEnqueue plugin holds back, and returns it with its profile.
    fn next(&mut self, now: Instant) -> Option<(Waiting, Arc<Profile>)> {
        loop {
            let waiting = self.queue.pop(now)?;
            let profile = self.profile(&waiting.pod)?.clone();
            let mut gates = profile.pre_enqueues.iter().copied().filter(|row| runs_for(row.name, &waiting.pod));
            match gates.find(|row| !(row.admits)(&self.cluster, &waiting.pod)) {
                Some(row) => self.queue.hold_back(waiting, row.events, now),
                None => return Some((waiting, profile)),
            }
        }
    }

    fn reserve(
        &mut self,
        profile: &Profile,
        pod: &Arc<PodInfo>,
        node: &str,
    ) -> Result<Vec<(&'static str, Task)>, Box<Failure>> {
        self.cluster.add_pod(pod.clone(), node);
        let mut tasks = Vec::new();
        for row in &profile.reserves {
            match (row.reserve)(&mut self.cluster, &profile.args, pod, node) {
                Ok(task) => tasks.extend(task.map(|task| (row.name, task))),
                Err(rejection) => {
                    self.forget(pod, node);
                    return Err(Box::new(Failure {
                        error: FitError::of_reservation(pod, row.name, rejection),
                        ..Failure::default()
                    }));
                }
            }
        }
        // An assumed pod needs no nomination.
        self.cluster.nominated.remove(&pod.key);
        Ok(tasks)
    }

    /// Undoes the assumption that the pod is on the chosen node, because it will not be bound there.
    pub fn forget(&mut self, pod: &PodInfo, node: &str) {
        for row in RESERVES.iter().rev() {
            (row.unreserve)(&mut self.cluster, pod, node);
        }
        if !self.cluster.has_successor(pod) {
            self.cluster.remove_pod(&pod.key);
        }
    }
}

/// Returns the failure for a scheduling attempt that panicked. The panic fails only that attempt and does not restart the scheduler,
/// because a restarted scheduler would try the same pod first and panic again.
fn panicked() -> Box<Failure> {
    let mut failure = Box::<Failure>::default();
    failure.error.aborted = Some("the scheduler panicked: report the bug with the master's log".into());
    failure
}

#[cfg(test)]
mod tests;
