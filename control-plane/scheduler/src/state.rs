//! The scheduler's whole state, and its steps without effects.

use std::sync::Arc;

use tokio::time::Instant;

use crate::cache::Cluster;
use crate::configuration::Configuration;
use crate::decision::{Failure, schedule};
use crate::equivalence_cache::EquivalenceCache;
use crate::fit_error::FitError;
use crate::framework::{Cycle, Task};
use crate::plugins::RESERVES;
use crate::pod_info::PodInfo;
use crate::profile::{Profile, Profiles};
use crate::queue::{Queue, Waiting};

/// What is known, and who waits.
#[derive(Default)]
pub struct State {
    pub cluster: Cluster,
    pub queue: Queue,
    pub profiles: Profiles,
    equivalence_cache: EquivalenceCache,
    /// Rotates the order in which nodes are looked at.
    start: usize,
}

/// What becomes of one pod.
pub enum Decision {
    /// The pod is counted on the node; the tasks come before the binding.
    Bind {
        waiting: Waiting,
        node: String,
        tasks: Vec<(&'static str, Task)>,
    },
    /// The pod is back in the queue.
    Wait(Arc<PodInfo>, Box<Failure>),
}

impl State {
    pub fn new(configuration: &Configuration) -> Self {
        let mut state = Self {
            profiles: configuration.profiles.clone(),
            ..Self::default()
        };
        state.queue.backoff = configuration.backoff;
        state
    }

    /// The profile for the pod; none if another scheduler is responsible.
    pub fn profile(&self, pod: &PodInfo) -> Option<&Arc<Profile>> {
        let name = pod.spec().and_then(|s| s.scheduler_name.as_deref());
        self.profiles.get(name)
    }

    /// Takes the next pod and decides; a placed pod is counted on its node at once.
    pub fn decide(&mut self, now: Instant) -> Option<Decision> {
        let waiting = self.queue.pop(now)?;
        let _span = tracing::debug_span!("schedule", pod = %waiting.pod.key).entered();
        let profile = self.profile(&waiting.pod)?.clone();
        self.cluster.arrange();
        let cycle = Cycle {
            pod: &waiting.pod,
            cluster: &self.cluster,
            args: &profile.args,
        };
        let placed = schedule(cycle, &profile, &mut self.equivalence_cache, self.start);
        let reserved = placed.and_then(|(node, next)| {
            self.start = next;
            let tasks = self.reserve(&profile, &waiting.pod, &node)?;
            Ok((node, tasks))
        });
        Some(match reserved {
            Ok((node, tasks)) => Decision::Bind {
                waiting,
                node,
                tasks,
            },
            Err(failure) => {
                let pod = waiting.pod.clone();
                if let Some(node) = &failure.nominated {
                    self.cluster.nominated.set(pod.clone(), node);
                }
                let events = failure.error.events;
                self.queue.unschedulable(waiting, events, now);
                Decision::Wait(pod, failure)
            }
        })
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
            match (row.reserve)(&mut self.cluster, pod, node) {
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

    /// The pod will not be bound to the node that was chosen for it.
    pub fn forget(&mut self, pod: &PodInfo, node: &str) {
        // Its successor of the same name may have a node and volumes already.
        let counted = self.cluster.counted(&pod.key);
        if counted.is_some_and(|other| other.uid != pod.uid) {
            return;
        }
        for row in RESERVES.iter().rev() {
            (row.unreserve)(&mut self.cluster, pod, node);
        }
        self.cluster.remove_pod(&pod.key);
    }
}

#[cfg(test)]
mod speed;
#[cfg(test)]
mod tests;
