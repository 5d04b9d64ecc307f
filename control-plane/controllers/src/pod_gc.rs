//! The pod garbage collector: deletes pods that nothing else will ever delete.
//!
//! These are pods on nodes that no longer exist, pods that were deleted before they were scheduled, pods stuck on nodes that were declared
//! out of service or that have fenced themselves, and the oldest finished pods when there are too many.
//!
//! Upstream: `pkg/controller/podgc`.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::storage::claim_names;
use api_client::{Change, DeleteOptions, Informer, ObjectKey, Patch, Summaries, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use self_fence::{is_fencing, is_pinned_to, replace_at};
use serde_json::json;
use tokio::time::Instant;

use crate::context::{Context, Controller, Queue, until};
use crate::error::Outcome;
use crate::node_lifecycle::{BY_NODE, LEASE_NAMESPACE, pods_by_node};
use crate::support::{Batcher, LONG_BATCH, Meta, PodSummary, is_ready_node, is_terminal, node_name, taints};
use crate::taint_eviction::disruption_target;

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// How long a node may be missing before its pods are deleted, because it may be registering again.
const QUARANTINE: SignedDuration = SignedDuration::from_secs(40);
/// The name of the index of finished pods.
const FINISHED: &str = "finished";

/// The time since which each node has been missing, by node name.
type Missing = Arc<Mutex<HashMap<String, Timestamp>>>;
/// When each node's Lease last changed, by node name. For a new leader, all have just changed.
type Renewals = Arc<Mutex<HashMap<String, Instant>>>;

/// Returns the one work queue key under which the pod garbage collector handles all finished pods.
fn finished_key() -> ObjectKey {
    ObjectKey::default()
}

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let pods = pods_by_node(context);
    let nodes = context.informer::<Node>();
    pods.add_index(FINISHED, |pod| if is_terminal(pod) { vec![FINISHED.to_owned()] } else { Vec::new() });
    let batcher = Batcher::new(context, queue, LONG_BATCH);
    let (keys, placed) = (queue.clone(), nodes.clone());
    pods.on_change(move |change| {
        let Change::Applied { new, .. } = change else {
            return;
        };
        if is_terminal(new) {
            batcher.add(finished_key());
        }
        let node = node_name(new);
        let is_abandoned = match placed.get(&ObjectKey::new("", node)) {
            Some(node) => new.is_deleting() && (is_out_of_service(&node) || is_fencing(&node)),
            None => new.is_deleting() || !node.is_empty(),
        };
        if is_abandoned {
            keys.add(ObjectKey::of(new.as_ref()));
        }
    });
    let missing = Missing::default();
    let (keys, on_node, quarantined) = (queue.clone(), pods.clone(), missing.clone());
    nodes.on_change(move |change| {
        let node = change.object();
        // A node that is back gets a new quarantine when it is deleted again.
        quarantined.lock().remove(node.name());
        if matches!(change, Change::Deleted(_)) || is_out_of_service(node) || is_fencing(node) {
            on_node.by_index(BY_NODE, node.name()).iter().for_each(|pod| keys.add(ObjectKey::of(pod.as_ref())));
        }
    });
    Arc::new(PodGc {
        context: context.clone(),
        queue: queue.clone(),
        pods,
        nodes,
        claims: context.informer(),
        volumes: context.informer(),
        summaries: context.pod_summaries(),
        missing,
        renewals: watch_renewals(context),
    })
}

fn watch_renewals(context: &Context) -> Renewals {
    let renewals = Renewals::default();
    let seen = renewals.clone();
    context.informers.in_namespace::<Lease>(LEASE_NAMESPACE).on_change(move |change| {
        let node = change.object().name();
        if matches!(change, Change::Deleted(_)) {
            seen.lock().remove(node);
        } else {
            seen.lock().insert(node.to_owned(), Instant::now());
        }
    });
    renewals
}

fn is_out_of_service(node: &Node) -> bool {
    !is_ready_node(node) && taints(node).iter().any(|taint| taint.key == OUT_OF_SERVICE)
}

struct PodGc {
    context: Context,
    queue: Queue,
    pods: Informer<Pod>,
    summaries: Summaries<PodSummary>,
    nodes: Informer<Node>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    missing: Missing,
    renewals: Renewals,
}

#[dyn_async]
impl Controller for PodGc {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        if *key == finished_key() {
            return self.trim_finished().await;
        }
        let Some(pod) = self.pods.get(key) else {
            return Ok(());
        };
        let node = node_name(&pod);
        if node.is_empty() {
            return if pod.is_deleting() { self.remove(&pod, None).await } else { Ok(()) };
        }
        match self.nodes.get(&ObjectKey::new("", node)) {
            Some(known) => {
                if !pod.is_deleting() {
                    return Ok(());
                }
                if is_out_of_service(&known) {
                    return self.remove(&pod, None).await;
                }
                self.fenced(key, &pod, &known).await
            }
            None => self.orphaned(key, &pod, node).await,
        }
    }
}

impl PodGc {
    /// Deletes a pod on an unreachable self-fencing node, once that node must have terminated the pod. The node cannot report the
    /// termination itself.
    async fn fenced(&self, key: &ObjectKey, pod: &Pod, node: &Node) -> Outcome {
        let now = self.context.now();
        let silence = self.renewals.lock().get(node.name()).map(Instant::elapsed);
        let renewed = silence.and_then(|silence| now.checked_sub(silence).ok());
        match replace_at(pod, node, renewed).filter(|_| self.has_only_movable_volumes(pod, node)) {
            Some(at) if at > now => {
                self.queue.add_after(key.clone(), until(now, at));
                Ok(())
            }
            Some(_) => self.remove(pod, None).await,
            None => Ok(()),
        }
    }

    /// Returns whether all of the pod's PersistentVolumes can be read, and none keeps it on its node. Otherwise the node may have spared it.
    fn has_only_movable_volumes(&self, pod: &Pod, node: &Node) -> bool {
        claim_names(pod).all(|(name, _)| {
            let claim = self.claims.get(&ObjectKey::new(pod.namespace(), &*name));
            let volume = claim
                .and_then(|claim| self.volumes.get(&ObjectKey::new("", claim.spec.as_ref()?.volume_name.as_deref()?)));
            volume.is_some_and(|volume| !is_pinned_to(&volume, node.name()))
        })
    }

    async fn orphaned(&self, key: &ObjectKey, pod: &Pod, node: &str) -> Outcome {
        let now = self.context.now();
        let since = *self.missing.lock().entry(node.to_owned()).or_insert(now);
        if now < since + QUARANTINE {
            self.queue.add_after(key.clone(), until(now, since + QUARANTINE));
            return Ok(());
        }
        match self.context.client.get::<Node>(None, node).await {
            Ok(_) => {
                self.missing.lock().remove(node);
                Ok(())
            }
            Err(status) if is_not_found(&status) => {
                self.remove(pod, Some(("DeletionByPodGC", "PodGC: node no longer exists"))).await
            }
            Err(status) => Err(status.into()),
        }
    }

    async fn trim_finished(&self) -> Outcome {
        let threshold = self.context.options.terminated_pod_gc_threshold;
        if threshold == 0 || self.pods.count_by_index(FINISHED, FINISHED) <= threshold {
            return Ok(());
        }
        // A pod that cannot be deleted must not keep all newer ones.
        let mut outcome = Ok(());
        for chosen in surplus(self.summaries.by_index(FINISHED, FINISHED), threshold) {
            let pod = self.pods.get(&chosen.metadata.key);
            if let Some(pod) = pod.filter(|pod| pod.uid() == chosen.uid()) {
                outcome = outcome.and(self.remove(&pod, None).await);
            }
        }
        outcome
    }

    /// Force-deletes the pod, because no agent is left to shut it down. A pod that was still running is marked as failed.
    async fn remove(&self, pod: &Pod, disruption: Option<(&str, &str)>) -> Outcome {
        let namespace = Some(pod.namespace());
        if !is_terminal(pod) {
            let now = self.context.now();
            let mut patch = match disruption {
                Some(reason) => disruption_target(pod, reason, now),
                None => json!({"metadata": {"uid": pod.uid()}}),
            };
            patch["status"]["phase"] = json!("Failed");
            patch["status"]["observedGeneration"] = json!(pod.metadata.generation);
            match self.context.client.send_patch::<Pod>(namespace, pod.name(), "status", &Patch::Strategic(patch)).await
            {
                Err(status) if is_not_found(&status) => return Ok(()),
                result => result?,
            };
        }
        let options =
            DeleteOptions { grace_period_seconds: Some(0), uid: pod.metadata.uid.clone(), ..DeleteOptions::default() };
        match self.context.client.delete::<Pod>(namespace, pod.name(), &options).await {
            Err(status) if !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

/// Returns the finished pods to delete so that at most `threshold` remain. Evicted pods are chosen first, and then the oldest. With a
/// threshold of zero, all pods are kept.
fn surplus(mut finished: Vec<Arc<PodSummary>>, threshold: usize) -> Vec<Arc<PodSummary>> {
    if threshold == 0 || finished.len() <= threshold {
        return Vec::new();
    }
    finished.sort_by(|a, b| {
        let order = b.is_evicted.cmp(&a.is_evicted);
        order.then_with(|| a.created.cmp(&b.created)).then_with(|| a.name().cmp(b.name()))
    });
    finished.truncate(finished.len() - threshold);
    finished
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surplus_finished_pods_are_deleted_in_the_order_evicted_first_then_oldest_first() {
        let pod = |name: &str, day: i32, reason: &str| {
            let value = json!({"metadata": {"name": name, "creationTimestamp": format!("2026-01-0{day}T00:00:00Z")},
                "status": {"phase": "Failed", "reason": reason}});
            PodSummary::of(&serde_json::from_value::<Pod>(value).expect("a pod"))
        };
        let all = vec![pod("old", 1, ""), pod("new", 3, ""), pod("evicted", 2, "Evicted")];
        let names = |threshold| -> Vec<String> {
            surplus(all.clone(), threshold).iter().map(|p| p.name().to_owned()).collect()
        };
        assert_eq!(names(1), ["evicted", "old"]);
        assert_eq!(names(2), ["evicted"]);
        assert!(names(3).is_empty() && names(0).is_empty());
    }
}
