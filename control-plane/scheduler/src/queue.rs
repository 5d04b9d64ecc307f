//! The scheduling queue. Ready pods are ordered by priority and age, and failed pods wait until something changes or time passes.
//!
//! It does no I/O and reads no clock: the caller passes the time in. An unschedulable pod waits for an event that one of the rejecting
//! plugins registered. It then also waits for its backoff (1 s, doubling to 10 s), unless no other pod is ready.
//!
//! Upstream: `pkg/scheduler/backend/queue`.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api_client::{ObjectKey, shrink};
use tokio::time::Instant;

use crate::cluster_events::ClusterEvents;
use crate::metrics;
use crate::pod_info::PodInfo;

/// The time after which an unschedulable pod is retried even if no event has woken it.
const MAX_IN_UNSCHEDULABLE_PODS: Duration = Duration::from_secs(300);
/// The minimum interval between two scheduling attempts that are made early, for pods whose backoff has not ended yet.
const EARLY_PAUSE: Duration = Duration::from_millis(10);

/// The backoff settings for pods whose scheduling attempt failed.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The backoff after a pod's first failed scheduling attempt. It doubles with each further attempt.
    pub first: Duration,
    pub longest: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { first: Duration::from_secs(1), longest: Duration::from_secs(10) }
    }
}

impl Backoff {
    fn after(self, tries: u32) -> Duration {
        health::Backoff::new(self.first, self.longest).after(tries)
    }
}

/// A pod in the scheduling queue, with its attempt history.
#[derive(Clone, Debug)]
pub struct Waiting {
    pub pod: Arc<PodInfo>,
    /// The time when the pod was queued, last failed to be scheduled, or was last moved behind the ready pods of other namespaces.
    since: Instant,
    /// The number of scheduling attempts for the pod.
    pub tries: u32,
    /// The time when the pod's last scheduling attempt began.
    pub tried: Instant,
    /// The time when the pod was queued, or its last scheduling gate was removed.
    pub ungated: Instant,
}

#[derive(Debug)]
enum SubQueue {
    Ready(Order),
    /// A cluster event may have made the pod schedulable. The pod can be retried when its backoff ends at this time, or earlier if no other
    /// pod is ready to be scheduled.
    Woken(Instant),
    /// The pod's scheduling attempt failed with an error unrelated to the cluster's state. The pod may be tried again at the given time.
    Failed(Instant),
    Asleep {
        events: ClusterEvents,
        backoff_until: Instant,
        retry_at: Instant,
    },
    /// The pod has scheduling gates, and waits until it is updated.
    Gated,
}

impl SubQueue {
    fn label(&self) -> &'static str {
        match self {
            Self::Ready(_) => "active",
            Self::Woken(_) | Self::Failed(_) => "backoff",
            Self::Asleep { .. } | Self::Gated => "unschedulable",
        }
    }
}

/// The sort key of ready pods: higher priority first, then older, then earlier in the queue.
type Order = (Reverse<i32>, Instant, u64);

/// The queue of pods that wait to be scheduled.
#[derive(Debug, Default)]
pub struct Queue {
    pub backoff: Backoff,
    waiting: HashMap<ObjectKey, (Waiting, SubQueue)>,
    ready: BTreeSet<(Order, ObjectKey)>,
    woken: BTreeSet<(Instant, ObjectKey)>,
    /// The pods that become ready at a given time, ordered by that time.
    timers: BTreeSet<(Instant, ObjectKey)>,
    /// The unschedulable pods, grouped by the events that may make them schedulable.
    asleep: HashMap<ClusterEvents, HashSet<ObjectKey>>,
    sequence: u64,
    last_early: Option<Instant>,
}

impl Queue {
    /// Adds a new or changed pod. A pod that is already queued keeps its age and becomes ready at once.
    pub fn add(&mut self, pod: Arc<PodInfo>, now: Instant) {
        let gates = pod.spec().and_then(|s| s.scheduling_gates.as_ref());
        let is_gated = gates.is_some_and(|gates| !gates.is_empty());
        let known = self.take(&pod.key);
        let event = match known {
            Some(_) => "UnschedulablePodUpdate",
            None => "UnschedulablePodAdd",
        };
        let waiting = match known {
            Some((waiting, SubQueue::Gated)) => Waiting { pod, ungated: now, ..waiting },
            Some((waiting, _)) => Waiting { pod, ..waiting },
            None => Waiting { pod, since: now, tries: 0, tried: now, ungated: now },
        };
        if is_gated { self.insert(waiting, SubQueue::Gated, event) } else { self.make_ready(waiting, event) }
    }

    /// Replaces a queued pod with a newer version that does not affect scheduling (a status change). Returns whether the pod is queued.
    pub fn refresh(&mut self, pod: Arc<PodInfo>) -> bool {
        let entry = self.waiting.get_mut(&pod.key);
        entry.map(|(waiting, _)| waiting.pod = pod).is_some()
    }

    /// Returns the number of waiting pods in each sub-queue, under upstream's queue names.
    pub fn lengths(&self) -> [(&'static str, usize); 4] {
        let (ready, timed) = (self.ready.len(), self.timers.len());
        let asleep = self.asleep.values().map(HashSet::len).sum();
        [
            ("active", ready),
            ("backoff", timed.saturating_sub(asleep)),
            ("gated", self.waiting.len().saturating_sub(ready + timed)),
            ("unschedulable", asleep),
        ]
    }

    pub fn remove(&mut self, key: &ObjectKey) {
        self.take(key);
    }

    /// Removes and returns the next pod to schedule, or `None` if no pod is ready for an attempt.
    pub fn pop(&mut self, now: Instant) -> Option<Waiting> {
        self.release_due(now);
        let next = self.ready.first().map(|(_, key)| key.clone());
        let key = next.or_else(|| self.early(now))?;
        let (mut waiting, _) = self.take(&key)?;
        waiting.tries += 1;
        waiting.tried = now;
        Some(waiting)
    }

    /// Moves the namespace's pods that are ready for scheduling behind all other ready pods of the same priority. The moved pods keep their
    /// order among themselves.
    pub fn move_back(&mut self, namespace: &str, now: Instant) {
        self.release_due(now);
        let is_own = |(_, key): &(Order, ObjectKey)| key.namespace == namespace;
        if self.ready.iter().all(is_own) {
            return;
        }
        let own;
        (own, self.ready) = std::mem::take(&mut self.ready).into_iter().partition(is_own);
        for ((priority, ..), key) in own {
            self.sequence += 1;
            let order = (priority, now, self.sequence);
            if let Some((waiting, sub_queue)) = self.waiting.get_mut(&key) {
                waiting.since = now;
                *sub_queue = SubQueue::Ready(order);
            }
            self.ready.insert((order, key));
        }
    }

    /// Returns a pod that a cluster event has requeued but whose backoff has not ended yet. It is used when no other pod is ready to be
    /// scheduled. It is rate-limited, so that such pods do not keep the scheduler busy.
    fn early(&mut self, now: Instant) -> Option<ObjectKey> {
        if self.last_early.is_some_and(|last| now < last + EARLY_PAUSE) {
            return None;
        }
        let (_, key) = self.woken.first()?;
        self.last_early = Some(now);
        Some(key.clone())
    }

    /// Returns the next time at which [`pop`](Self::pop) may return a pod that is not ready now.
    pub fn next_deadline(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let early = self.last_early.filter(|_| !self.woken.is_empty());
        let early = early.map(|last| last + EARLY_PAUSE);
        timer.into_iter().chain(early).min()
    }

    /// Requeues a pod that did not fit on any node. The pod then waits for one of `events`.
    pub fn unschedulable(&mut self, mut waiting: Waiting, events: ClusterEvents, now: Instant) {
        waiting.since = now;
        let sub_queue = SubQueue::Asleep {
            events,
            backoff_until: now + self.backoff.after(waiting.tries),
            retry_at: now + MAX_IN_UNSCHEDULABLE_PODS,
        };
        metrics::attempted(&waiting, "unschedulable");
        self.insert(waiting, sub_queue, "ScheduleAttemptFailure");
    }

    /// Requeues a pod that a PreEnqueue plugin held back, to wait for one of `events`. It was not tried, so it gets no backoff.
    pub fn hold_back(&mut self, mut waiting: Waiting, events: ClusterEvents, now: Instant) {
        waiting.tries -= 1;
        let sub_queue = SubQueue::Asleep { events, backoff_until: now, retry_at: now + MAX_IN_UNSCHEDULABLE_PODS };
        self.insert(waiting, sub_queue, "PreEnqueue");
    }

    /// Requeues a pod whose attempt failed for a reason outside the pod, to be retried after its backoff.
    pub fn back_off(&mut self, mut waiting: Waiting, now: Instant) {
        waiting.since = now;
        let until = now + self.backoff.after(waiting.tries);
        metrics::attempted(&waiting, "error");
        self.insert(waiting, SubQueue::Failed(until), "ScheduleAttemptFailure");
    }

    /// Wakes the unschedulable pods that `event` may help.
    pub fn wake(&mut self, event: ClusterEvents, now: Instant) {
        let hopeful = self.asleep.iter().filter(|(w, _)| w.intersects(event));
        let keys = hopeful.flat_map(|(_, keys)| keys).cloned();
        for key in keys.collect::<Vec<_>>() {
            self.wake_pod(&key, event, now);
        }
    }

    /// Wakes one unschedulable pod if `event` may help it.
    pub fn wake_pod(&mut self, key: &ObjectKey, event: ClusterEvents, now: Instant) {
        let sub_queue = self.waiting.get(key).map(|(_, sub_queue)| sub_queue);
        let Some(SubQueue::Asleep { events, backoff_until, .. }) = sub_queue else {
            return;
        };
        if !events.intersects(event) {
            return;
        }
        let backoff_until = *backoff_until;
        let Some((waiting, _)) = self.take(key) else {
            return;
        };
        if backoff_until > now {
            self.insert(waiting, SubQueue::Woken(backoff_until), event.label())
        } else {
            self.make_ready(waiting, event.label())
        }
    }

    fn release_due(&mut self, now: Instant) {
        while let Some((at, key)) = self.timers.first().cloned() {
            if at > now {
                break;
            }
            match self.take(&key) {
                Some((waiting, SubQueue::Asleep { .. })) => self.make_ready(waiting, "UnschedulableTimeout"),
                Some((waiting, _)) => self.make_ready(waiting, "BackoffComplete"),
                None => drop(self.timers.pop_first()),
            }
        }
    }

    fn make_ready(&mut self, waiting: Waiting, event: &str) {
        self.sequence += 1;
        let order = (Reverse(waiting.pod.priority), waiting.since, self.sequence);
        self.insert(waiting, SubQueue::Ready(order), event);
    }

    fn insert(&mut self, waiting: Waiting, sub_queue: SubQueue, event: &str) {
        metrics::INCOMING.with([event, sub_queue.label()]).inc();
        let key = waiting.pod.key.clone();
        // A pod is in one sub-queue: `pop` would stop for ever at an entry that was left behind.
        self.take(&key);
        match &sub_queue {
            SubQueue::Ready(order) => {
                self.ready.insert((*order, key.clone()));
            }
            SubQueue::Woken(at) => {
                self.woken.insert((*at, key.clone()));
                self.timers.insert((*at, key.clone()));
            }
            SubQueue::Failed(at) => {
                self.timers.insert((*at, key.clone()));
            }
            SubQueue::Asleep { events, retry_at, .. } => {
                self.asleep.entry(*events).or_default().insert(key.clone());
                self.timers.insert((*retry_at, key.clone()));
            }
            SubQueue::Gated => {}
        }
        self.waiting.insert(key, (waiting, sub_queue));
    }

    fn take(&mut self, key: &ObjectKey) -> Option<(Waiting, SubQueue)> {
        let (waiting, sub_queue) = self.waiting.remove(key)?;
        shrink(&mut self.waiting);
        match &sub_queue {
            SubQueue::Ready(order) => {
                self.ready.remove(&(*order, key.clone()));
            }
            SubQueue::Woken(at) => {
                self.woken.remove(&(*at, key.clone()));
                self.timers.remove(&(*at, key.clone()));
            }
            SubQueue::Failed(at) => {
                self.timers.remove(&(*at, key.clone()));
            }
            SubQueue::Asleep { events, retry_at, .. } => {
                self.timers.remove(&(*retry_at, key.clone()));
                if let Some(keys) = self.asleep.get_mut(events) {
                    keys.remove(key);
                    if keys.is_empty() {
                        self.asleep.remove(events);
                    }
                }
            }
            SubQueue::Gated => {}
        }
        Some((waiting, sub_queue))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    fn pod(name: &str, priority: i32) -> Arc<PodInfo> {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": name, "namespace": "default"},
            "spec": {"containers": [], "priority": priority},
        }))
        .unwrap();
        Arc::new(PodInfo::new(Arc::new(pod)))
    }

    fn popped(queue: &mut Queue, now: Instant) -> Option<String> {
        queue.pop(now).map(|w| w.pod.key.name.clone())
    }

    #[test]
    fn queue_orders_pods_by_priority_then_by_age() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(pod("first", 0), now);
        queue.add(pod("second", 0), now);
        queue.add(pod("important", 10), now);
        let order: Vec<_> = std::iter::from_fn(|| popped(&mut queue, now)).collect();
        assert_eq!(order, ["important", "first", "second"]);
    }

    #[test]
    fn unschedulable_pod_waits_for_an_event_that_may_help() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let later = |milliseconds| now + Duration::from_millis(milliseconds);
        queue.add(pod("a", 0), now);
        let waiting = queue.pop(now).unwrap();
        queue.unschedulable(waiting, ClusterEvents::NODE, now);
        queue.wake(ClusterEvents::POD_DELETED, now);
        assert_eq!(popped(&mut queue, later(20_000)), None, "that does not help");
        queue.wake(ClusterEvents::NODE_TAINTS, now);
        assert_eq!(popped(&mut queue, later(1)), Some("a".into()), "nobody else is ready");
    }

    #[test]
    fn requeued_pods_in_backoff_are_tried_only_after_ready_pods_and_at_a_limited_rate() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let later = |milliseconds| now + Duration::from_millis(milliseconds);
        for name in ["a", "b", "c"] {
            queue.add(pod(name, 0), now);
            let waiting = queue.pop(now).unwrap();
            queue.unschedulable(waiting, ClusterEvents::NODE, now);
        }
        queue.wake(ClusterEvents::NODE, now);
        queue.add(pod("new", 0), now);
        let mut order = Vec::new();
        for at in [0, 0, 5, 10] {
            order.push(popped(&mut queue, later(at)));
        }
        let first = [Some("new".into()), Some("a".into()), None, Some("b".into())];
        assert_eq!(order, first, "one early pod every 10 ms");
        assert_eq!(queue.next_deadline(), Some(later(20)));
        assert_eq!(popped(&mut queue, later(1000)), Some("c".into()));
    }

    #[test]
    fn retried_pod_is_queued_behind_pods_that_arrived_before_its_attempt_failed() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let later = |seconds| now + Duration::from_secs(seconds);
        queue.add(pod("failing", 0), now);
        queue.add(pod("other", 0), later(1));
        let tried = queue.pop(later(2)).unwrap();
        queue.back_off(tried, later(2));
        assert_eq!(popped(&mut queue, later(10)), Some("other".into()));
    }

    #[test]
    fn pod_that_is_requeued_twice_is_in_the_queue_once() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(pod("a", 0), now);
        let tried = queue.pop(now).unwrap();
        queue.add(pod("a", 0), now);
        queue.back_off(tried, now);
        queue.add(pod("b", 0), now);
        let later = now + Duration::from_secs(1);
        let order = [now, now, later, later].map(|at| popped(&mut queue, at));
        assert_eq!(order, [Some("b".into()), None, Some("a".into()), None]);
    }

    #[test]
    fn backoff_of_a_pod_grows_with_each_failed_scheduling_attempt() {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        queue.add(pod("a", 0), now);
        for seconds in [1, 2, 4, 8, 10, 10] {
            let waiting = queue.pop(now).unwrap();
            queue.back_off(waiting, now);
            queue.wake(ClusterEvents::NODE, now);
            let end = now + Duration::from_secs(seconds);
            assert!(queue.pop(end - Duration::from_millis(1)).is_none());
            assert_eq!(queue.next_deadline(), Some(end));
            now = end;
        }
    }

    #[test]
    fn pods_of_a_namespace_that_is_slow_to_schedule_are_queued_behind_other_namespaces() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        for (namespace, name) in [("slow", "b"), ("slow", "a"), ("other", "c")] {
            let pod = serde_json::json!({"metadata": {"namespace": namespace, "name": name}});
            queue.add(Arc::new(PodInfo::new(serde_json::from_value(pod).expect("a pod"))), now);
        }
        queue.move_back("slow", now);
        let order = std::iter::from_fn(|| Some(queue.pop(now)?.pod.key.name.clone()));
        assert_eq!(String::from_iter(order), "cba");
    }

    #[test]
    fn pod_that_was_moved_to_the_back_of_the_queue_stays_there_when_it_is_updated() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let later = |seconds| now + Duration::from_secs(seconds);
        let other = json!({"metadata": {"namespace": "other", "name": "other"}});
        let other = PodInfo::new(serde_json::from_value(other).expect("a pod"));
        queue.add(pod("slow", 0), now);
        queue.add(Arc::new(other), later(1));
        queue.move_back("default", later(2));
        queue.add(pod("slow", 0), later(3));
        assert_eq!(popped(&mut queue, later(3)), Some("other".into()));
    }
}
