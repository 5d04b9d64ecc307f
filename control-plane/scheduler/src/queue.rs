//! Pods that wait to be placed: ready ones by priority and age, failed ones until something changes or time passes.
//!
//! Pure: the time is handed in. A pod that did not fit sleeps until an event that one of the refusing plugins named, and
//! not before its backoff has ended (1 s, doubling to 10 s), unless nobody else is ready.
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

/// A pod that nothing has woken is tried again after this long all the same.
const MAX_IN_UNSCHEDULABLE_PODS: Duration = Duration::from_secs(300);
/// Between two pods that are tried before their backoff has ended.
const EARLY_PAUSE: Duration = Duration::from_millis(10);

/// How long a pod that failed is left alone.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// After the first try; it doubles with each.
    pub first: Duration,
    pub longest: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            first: Duration::from_secs(1),
            longest: Duration::from_secs(10),
        }
    }
}

impl Backoff {
    fn after(self, tries: u32) -> Duration {
        health::Backoff::new(self.first, self.longest).after(tries)
    }
}

/// A waiting pod.
#[derive(Clone, Debug)]
pub struct Waiting {
    pub pod: Arc<PodInfo>,
    /// When it arrived, last failed, or was moved back.
    since: Instant,
    /// How often it has been tried.
    pub tries: u32,
    /// When its last try began.
    pub tried: Instant,
    /// When it came, or lost its last scheduling gate.
    pub ungated: Instant,
}

#[derive(Debug)]
enum SubQueue {
    Ready(Order),
    /// Ready at that time, or earlier where nobody else is.
    Woken(Instant),
    /// Ready at that time: something went wrong that had nothing to do with the cluster.
    Failed(Instant),
    Asleep {
        events: ClusterEvents,
        backoff_until: Instant,
        retry_at: Instant,
    },
    /// Has scheduling gates: waits for an update of its own.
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

/// Higher priority first, then older, then earlier in the queue.
type Order = (Reverse<i32>, Instant, u64);

/// The queue.
#[derive(Debug, Default)]
pub struct Queue {
    pub backoff: Backoff,
    waiting: HashMap<ObjectKey, (Waiting, SubQueue)>,
    ready: BTreeSet<(Order, ObjectKey)>,
    woken: BTreeSet<(Instant, ObjectKey)>,
    /// All that become ready at a time.
    timers: BTreeSet<(Instant, ObjectKey)>,
    /// Sleeping pods by what may help them.
    asleep: HashMap<ClusterEvents, HashSet<ObjectKey>>,
    sequence: u64,
    last_early: Option<Instant>,
}

impl Queue {
    /// A new or changed pod. One that waits already keeps its age, and is ready at once.
    pub fn add(&mut self, pod: Arc<PodInfo>, now: Instant) {
        let gates = pod.spec().and_then(|s| s.scheduling_gates.as_ref());
        let is_gated = gates.is_some_and(|gates| !gates.is_empty());
        let known = self.take(&pod.key);
        let event = match known {
            Some(_) => "UnschedulablePodUpdate",
            None => "UnschedulablePodAdd",
        };
        let waiting = match known {
            Some((waiting, SubQueue::Gated)) => Waiting {
                pod,
                ungated: now,
                ..waiting
            },
            Some((waiting, _)) => Waiting { pod, ..waiting },
            None => Waiting {
                pod,
                since: now,
                tries: 0,
                tried: now,
                ungated: now,
            },
        };
        if is_gated {
            self.insert(waiting, SubQueue::Gated, event)
        } else {
            self.make_ready(waiting, event)
        }
    }

    /// A newer form of a waiting pod that changes nothing about its chances (its status). Returns whether it waits.
    pub fn refresh(&mut self, pod: Arc<PodInfo>) -> bool {
        let entry = self.waiting.get_mut(&pod.key);
        entry.map(|(waiting, _)| waiting.pod = pod).is_some()
    }

    /// How many pods wait, by upstream's names of its queues.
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

    /// The next pod to try, if one is ready.
    pub fn pop(&mut self, now: Instant) -> Option<Waiting> {
        self.release_due(now);
        let next = self.ready.first().map(|(_, key)| key.clone());
        let key = next.or_else(|| self.early(now))?;
        let (mut waiting, _) = self.take(&key)?;
        waiting.tries += 1;
        waiting.tried = now;
        Some(waiting)
    }

    /// Puts the ready pods of a namespace behind the other ready pods of their priority, in the order that they have.
    pub fn move_back(&mut self, namespace: &str, now: Instant) {
        self.release_due(now);
        let is_own = |(_, key): &(Order, ObjectKey)| key.namespace == namespace;
        if self.ready.iter().all(is_own) {
            return;
        }
        let own;
        (own, self.ready) = std::mem::take(&mut self.ready)
            .into_iter()
            .partition(is_own);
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

    /// Nobody is ready: a woken pod need not wait for its time, but shall not keep the scheduler busy either.
    fn early(&mut self, now: Instant) -> Option<ObjectKey> {
        if self.last_early.is_some_and(|last| now < last + EARLY_PAUSE) {
            return None;
        }
        let (_, key) = self.woken.first()?;
        self.last_early = Some(now);
        Some(key.clone())
    }

    /// When [`pop`](Self::pop) may have something that it has not now.
    pub fn next_deadline(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let early = self.last_early.filter(|_| !self.woken.is_empty());
        let early = early.map(|last| last + EARLY_PAUSE);
        timer.into_iter().chain(early).min()
    }

    /// No node took the pod; `events` may help.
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

    /// The pod was not tried, so no backoff follows; `events` may help.
    pub fn hold_back(&mut self, mut waiting: Waiting, events: ClusterEvents, now: Instant) {
        waiting.tries -= 1;
        let sub_queue = SubQueue::Asleep {
            events,
            backoff_until: now,
            retry_at: now + MAX_IN_UNSCHEDULABLE_PODS,
        };
        self.insert(waiting, sub_queue, "PreEnqueue");
    }

    /// The try failed for a reason outside the pod: try again soon.
    pub fn back_off(&mut self, mut waiting: Waiting, now: Instant) {
        waiting.since = now;
        let until = now + self.backoff.after(waiting.tries);
        metrics::attempted(&waiting, "error");
        self.insert(waiting, SubQueue::Failed(until), "ScheduleAttemptFailure");
    }

    /// Something happened that may help some of the pods that did not fit.
    pub fn wake(&mut self, event: ClusterEvents, now: Instant) {
        let hopeful = self.asleep.iter().filter(|(w, _)| w.intersects(event));
        let keys = hopeful.flat_map(|(_, keys)| keys).cloned();
        for key in keys.collect::<Vec<_>>() {
            self.wake_pod(&key, event, now);
        }
    }

    /// Something happened that may help this pod.
    pub fn wake_pod(&mut self, key: &ObjectKey, event: ClusterEvents, now: Instant) {
        let sub_queue = self.waiting.get(key).map(|(_, sub_queue)| sub_queue);
        let Some(SubQueue::Asleep {
            events,
            backoff_until,
            ..
        }) = sub_queue
        else {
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
                Some((waiting, SubQueue::Asleep { .. })) => {
                    self.make_ready(waiting, "UnschedulableTimeout")
                }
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
            SubQueue::Asleep {
                events, retry_at, ..
            } => {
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
            SubQueue::Asleep {
                events, retry_at, ..
            } => {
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
    fn important_pods_come_first_then_older_ones() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(pod("first", 0), now);
        queue.add(pod("second", 0), now);
        queue.add(pod("important", 10), now);
        let order: Vec<_> = std::iter::from_fn(|| popped(&mut queue, now)).collect();
        assert_eq!(order, ["important", "first", "second"]);
    }

    #[test]
    fn a_pod_that_did_not_fit_sleeps_until_something_may_help() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let later = |milliseconds| now + Duration::from_millis(milliseconds);
        queue.add(pod("a", 0), now);
        let waiting = queue.pop(now).unwrap();
        queue.unschedulable(waiting, ClusterEvents::NODE, now);
        queue.wake(ClusterEvents::POD_DELETED, now);
        assert_eq!(
            popped(&mut queue, later(20_000)),
            None,
            "that does not help"
        );
        queue.wake(ClusterEvents::NODE_TAINTS, now);
        assert_eq!(
            popped(&mut queue, later(1)),
            Some("a".into()),
            "nobody else is ready"
        );
    }

    #[test]
    fn woken_pods_wait_for_their_backoff_while_others_are_ready() {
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
    fn a_retry_does_not_overtake_pods_that_arrived_before_its_failure() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let later = |seconds| now + Duration::from_secs(seconds);
        queue.add(pod("failing", 0), now);
        queue.add(pod("other", 0), later(1));
        let tried = queue.pop(later(2)).unwrap();
        queue.back_off(tried, later(2));
        assert_eq!(popped(&mut queue, later(10)), Some("other".into()));
    }

    #[test]
    fn a_pod_that_comes_back_twice_waits_once() {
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
    fn failures_wait_for_their_time_and_longer_each_time() {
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
    fn a_slow_namespace_lets_others_go_first() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        for (namespace, name) in [("slow", "b"), ("slow", "a"), ("other", "c")] {
            let pod = serde_json::json!({"metadata": {"namespace": namespace, "name": name}});
            queue.add(
                Arc::new(PodInfo::new(serde_json::from_value(pod).expect("a pod"))),
                now,
            );
        }
        queue.move_back("slow", now);
        let order = std::iter::from_fn(|| Some(queue.pop(now)?.pod.key.name.clone()));
        assert_eq!(String::from_iter(order), "cba");
    }

    #[test]
    fn an_update_does_not_undo_a_move_back() {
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
