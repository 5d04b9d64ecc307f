//! Updates the scheduler's state when nodes and pods change.
//!
//! Upstream: `pkg/scheduler/eventhandlers.go`.

use std::sync::Arc;

use api_client::{Change, ObjectKey};
use corev1_helpers::is_pod_terminal;
use k8s_openapi::api::core::v1::{Node, Pod, PodResourceClaimStatus};
use tokio::time::Instant;

use crate::cluster_events::ClusterEvents;
use crate::pod_info::{DeferredResize, PodInfo, start_time};
use crate::resources::pod_requests;
use crate::scheduler::Shared;
use crate::state::State;

/// Returns the cluster events that a node's change causes, considering only what plugins and extenders read.
fn node_events(old: Option<&Node>, new: &Node) -> ClusterEvents {
    let Some(old) = old else {
        return ClusterEvents::NODE;
    };
    let taints = |n: &Node| n.spec.as_ref().map(|s| (s.taints.clone(), s.unschedulable));
    let allocatable = |n: &Node| n.status.as_ref().map(|s| s.allocatable.clone());
    let mut events = ClusterEvents::NONE;
    if old.metadata.labels != new.metadata.labels {
        events = events.or(ClusterEvents::NODE_LABELS);
    }
    if old.metadata.annotations != new.metadata.annotations {
        events = events.or(ClusterEvents::NODE_ANNOTATIONS);
    }
    if taints(old) != taints(new) {
        events = events.or(ClusterEvents::NODE_TAINTS);
    }
    if allocatable(old) != allocatable(new) {
        events = events.or(ClusterEvents::NODE_ALLOCATABLE);
    }
    let features = |n: &Node| n.status.as_ref().and_then(|s| s.declared_features.clone());
    if features(old) != features(new) {
        events = events.or(ClusterEvents::NODE_FEATURES);
    }
    let policy = |n: &Node| n.spec.as_ref().and_then(|s| s.pod_preemption_policy.clone());
    if policy(old) != policy(new) {
        events = events.or(ClusterEvents::NODE_PREEMPTION_POLICY);
    }
    events
}

/// The node to which the pod is bound.
pub fn node_of(pod: &Pod) -> Option<&str> {
    let name = pod.spec.as_ref().and_then(|s| s.node_name.as_deref());
    name.filter(|n| !n.is_empty())
}

/// The pod's nominated node.
fn nominated_node(pod: &Pod) -> Option<&str> {
    let status = pod.status.as_ref()?;
    let name = status.nominated_node_name.as_deref();
    name.filter(|n| !n.is_empty())
}

/// The ResourceClaims that were made for the pod from templates.
fn generated_claims(pod: &Pod) -> Option<&[PodResourceClaimStatus]> {
    pod.status.as_ref()?.resource_claim_statuses.as_deref()
}

/// Returns whether a pod has given up the node that it was nominated for, which frees the resources held for it there. `old` is the pod's
/// previous version. `new` is the node that the pod is now assigned to or nominated for, if any.
fn frees_resources(old: Option<&Pod>, new: Option<&str>) -> bool {
    old.and_then(nominated_node).is_some_and(|old| new != Some(old))
}

pub fn node_changed(state: &mut State, change: &Change<Node>) {
    state.change(|state| match change {
        Change::Applied { old, new } => {
            state.cluster.set_node(new.clone());
            node_events(old.as_deref(), new)
        }
        Change::Deleted(node) => {
            let name = node.metadata.name.as_deref().unwrap_or_default();
            state.cluster.remove_node(name);
            // Fewer domains may be left over which pods must be spread.
            ClusterEvents::NODE_LABELS
        }
    });
}

impl Shared {
    pub fn pod_changed(&self, state: &mut State, change: &Change<Pod>) {
        // A pod may have gone, and its successor of the same name have come, without that either was seen.
        if let Change::Applied { old: Some(old), new } = change
            && old.metadata.uid != new.metadata.uid
        {
            self.pod_gone(state, old);
            let (old, new) = (None, new.clone());
            return self.pod_changed(state, &Change::Applied { old, new });
        }
        match change {
            Change::Deleted(pod) => self.pod_gone(state, pod),
            Change::Applied { new, .. } if is_pod_terminal(new) => self.pod_gone(state, new),
            Change::Applied { old, new } => match node_of(new) {
                Some(node) => self.pod_assigned(state, old.as_deref(), new, node),
                None => {
                    self.pod_waits(state, old.as_deref(), new);
                    if frees_resources(old.as_deref(), nominated_node(new)) {
                        state.change(|_| ClusterEvents::POD_DELETED);
                    }
                }
            },
        }
    }

    /// Cancels the pre-bind work that is in progress for the pod.
    fn give_up(&self, pod: &Pod) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        if let Some(end) = self.handle.pre_binds.lock().get(uid) {
            end.cancel();
        }
    }

    fn pod_gone(&self, state: &mut State, pod: &Pod) {
        self.give_up(pod);
        let key = &ObjectKey::of(pod);
        state.change(|state| {
            state.queue.remove(key);
            let was_nominated = state.cluster.nominated.remove(key);
            if state.cluster.remove_pod(key) || was_nominated {
                ClusterEvents::POD_DELETED
            } else {
                ClusterEvents::NONE
            }
        });
    }

    fn pod_assigned(&self, state: &mut State, old: Option<&Pod>, new: &Arc<Pod>, node: &str) {
        // Most changes of a running pod are of its status. They concern nobody here but where its node changed its size.
        let was_there = old.is_some_and(|old| node_of(old).is_some());
        let before = old.filter(|_| was_there).map(pod_requests);
        let same_labels = old.is_some_and(|old| old.metadata.labels == new.metadata.labels);
        let same = old.is_some_and(|old| {
            was_there
                && old.spec == new.spec
                && before == Some(pod_requests(new))
                && DeferredResize::is_evaluated(old) == DeferredResize::is_evaluated(new)
                && (DeferredResize::is_evaluated(new).is_none() || DeferredResize::of(old) == DeferredResize::of(new))
                && old.metadata.deletion_timestamp == new.metadata.deletion_timestamp
        });
        if same && same_labels {
            return self.pod_started(state, old, new);
        }
        let known = self.pods.metadata(&ObjectKey::of(new.as_ref()));
        let info = Arc::new(PodInfo::assigned(new, known.map(|known| known.labels.clone())));
        let is_smaller = before.is_some_and(|before| before.exceeds(&info.requests));
        state.change(|state| {
            state.queue.remove(&info.key);
            state.cluster.nominated.remove(&info.key);
            state.cluster.add_pod(info, node);
            state.queue_resize(new);
            let mut events = if was_there { ClusterEvents::NONE } else { ClusterEvents::POD_ASSIGNED };
            if was_there && !same_labels {
                events = events.or(ClusterEvents::POD_LABELS);
            }
            if is_smaller || frees_resources(old, Some(node)) {
                // It freed resources, as if a pod had been deleted.
                events = events.or(ClusterEvents::POD_DELETED);
            }
            events
        });
    }

    /// Records the pod's start time in the scheduler's cache, because preemption considers the age of pods.
    fn pod_started(&self, state: &mut State, old: Option<&Pod>, new: &Pod) {
        let Some(time) = start_time(new).filter(|_| old.and_then(start_time).is_none()) else {
            return;
        };
        let key = ObjectKey::of(new);
        let node = state.cluster.node_of(&key);
        if let Some(pod) = node.and_then(|n| n.pods.get(&key)) {
            let _ = pod.started.set(time);
        }
    }

    fn pod_waits(&self, state: &mut State, old: Option<&Pod>, new: &Arc<Pod>) {
        let info = Arc::new(PodInfo::new(new.clone()));
        let is_terminating = info.is_terminating();
        if is_terminating {
            self.give_up(new);
        }
        if state.profile(&info).is_none() {
            return;
        }
        if is_terminating {
            state.cluster.nominated.remove(&info.key);
            return state.queue.remove(&info.key);
        }
        // It is being bound. If that fails, it comes back as it is then.
        let counted = state.cluster.counted(&info.key);
        if counted.is_some_and(|pod| pod.uid == info.uid) {
            return;
        }
        let displaced = match (old.and_then(nominated_node), nominated_node(new)) {
            (_, Some(node)) => {
                state.cluster.nominated.set(info.clone(), node);
                false
            }
            // Withdrawn, for a more important pod. A nomination that was never seen is different: its write may still be in flight.
            (Some(_), None) => state.cluster.nominated.remove(&info.key),
            (None, None) => false,
        };
        let only_status = old.is_some_and(|old| {
            old.spec == new.spec
                && old.metadata.labels == new.metadata.labels
                && generated_claims(old) == generated_claims(new)
        });
        if only_status {
            let waits = state.queue.refresh(info.clone());
            if !(displaced && waits) {
                return;
            }
        }
        state.queue.add(info, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Extenders for shared GPUs learn of a node's cards from its annotations.
    #[test]
    fn changed_annotation_of_a_node_wakes_the_pods_that_wait_for_any_event_and_no_others() {
        let mut annotated = Node::default();
        annotated.metadata.annotations = Some([("example.com/cards".to_owned(), "1".to_owned())].into());
        let events = node_events(Some(&Node::default()), &annotated);
        assert!(events.intersects(ClusterEvents::ALL) && !events.intersects(ClusterEvents::NODE));
    }
}
