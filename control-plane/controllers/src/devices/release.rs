//! The controller that releases ResourceClaims. It removes the reservations of pods that will never run again, deallocates a claim that
//! nobody uses, and removes the claim's finalizer. It also deletes a claim that was generated for a pod that will never run again.
//!
//! Upstream: `pkg/controller/resourceclaim/controller.go`.

use std::sync::Arc;

use api_client::devices::{FINALIZER, allocation, consumers, owning_pod};
use api_client::{Change, DeleteOptions, Informer, ObjectKey};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference};

use super::is_done;
use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::Outcome;
use crate::support::{Meta, set_finalizer};

/// The name of the index of claims by the UIDs of their consumers.
const BY_CONSUMER: &str = "consumer";

/// Starts the controller that releases ResourceClaims. Its queue holds the keys of claims.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let pods = context.informer::<Pod>();
    let claims = context.informer::<ResourceClaim>();
    claims.add_index(BY_CONSUMER, |claim| consumers(claim).iter().map(|c| c.uid.clone()).collect());
    enqueue_on_change(&claims, queue);
    let (keys, known) = (queue.clone(), claims.clone());
    pods.on_change(move |change| {
        let ended = match change {
            Change::Applied { old: Some(old), new } if old.uid() != new.uid() => old,
            Change::Applied { new, .. } if !is_done(new) => return,
            _ => change.object(),
        };
        let mut claims = known.by_index(BY_CONSUMER, ended.uid());
        claims.extend(known.by_owner(ended.uid()));
        claims.iter().for_each(|claim| keys.add(ObjectKey::of(claim.as_ref())));
    });
    Arc::new(Release { context: context.clone(), pods, claims })
}

struct Release {
    context: Context,
    pods: Informer<Pod>,
    claims: Informer<ResourceClaim>,
}

#[dyn_async]
impl Controller for Release {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(claim) = self.claims.get(key) else {
            return Ok(());
        };
        let mut remaining = Vec::new();
        for consumer in consumers(&claim) {
            if self.still_needs(&key.namespace, consumer).await? {
                remaining.push(consumer.clone());
            }
        }
        let client = &self.context.client;
        let is_unused = remaining.is_empty();
        let ends = ends_allocation(&claim, remaining.len());
        let mut claim = ResourceClaim::clone(&claim);
        if remaining.len() < consumers(&claim).len() || ends && allocation(&claim).is_some() {
            let status = claim.status.get_or_insert_default();
            status.reserved_for = Some(remaining);
            if ends {
                *status = Default::default();
            }
            claim = client.update_status(&claim, &claim.status).await?;
        }
        if ends {
            set_finalizer(client, &claim, FINALIZER, false).await?;
        }
        if is_unused && !claim.is_deleting() && self.owner_is_done(&claim) {
            let options = DeleteOptions { uid: claim.metadata.uid.clone(), ..DeleteOptions::default() };
            client.delete::<ResourceClaim>(key.namespace(), &key.name, &options).await?;
        }
        Ok(())
    }
}

impl Release {
    /// Returns whether a consumer still needs its reservation. Consumers other than pods always do, because their own controllers release
    /// them.
    async fn still_needs(&self, namespace: &str, consumer: &ResourceClaimConsumerReference) -> Outcome<bool> {
        if consumer.resource != "pods" || consumer.api_group.as_ref().is_some_and(|group| !group.is_empty()) {
            return Ok(true);
        }
        let cached = self.pods.get(&ObjectKey::new(namespace, &consumer.name));
        if let Some(pod) = cached.filter(|pod| pod.uid() == consumer.uid) {
            return Ok(!is_done(&pod));
        }
        // The informer may not have seen the pod yet.
        match self.context.client.get::<Pod>(Some(namespace), &consumer.name).await {
            Ok(pod) => Ok(pod.uid() == consumer.uid && !is_done(&pod)),
            Err(status) if status.is_not_found() => Ok(false),
            Err(status) => Err(status.into()),
        }
    }

    /// Returns whether the pod that owns the claim still exists and will never run again. If that pod was deleted, it returns false, and
    /// the claim is left to the garbage collector.
    fn owner_is_done(&self, claim: &ResourceClaim) -> bool {
        owning_pod(claim).is_some_and(|owner| {
            let pod = self.pods.get(&ObjectKey::new(claim.namespace(), &owner.name));
            pod.is_some_and(|pod| pod.uid() == owner.uid && is_done(&pod))
        })
    }
}

/// Returns whether the ResourceClaim must be deallocated and lose its finalizer. `remaining` is the number of its consumers that still need
/// it.
///
/// A claim without the finalizer stays allocated, because the scheduler did not allocate it. A claim that has no consumer yet stays
/// allocated for a future pod, unless it is being deleted.
fn ends_allocation(claim: &ResourceClaim, remaining: usize) -> bool {
    let had_consumers = !consumers(claim).is_empty();
    remaining == 0 && claim.has_finalizer(FINALIZER) && (had_consumers || claim.is_deleting())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn claim_is_deallocated_when_its_last_consumer_leaves_or_it_is_deleted_while_unused() {
        let deleted = Some("2026-01-01T00:00:00Z");
        for (finalizer, deleted, before, remaining, expect) in [
            (FINALIZER, None, 1, 1, false),
            (FINALIZER, None, 2, 1, false),
            (FINALIZER, None, 1, 0, true),
            (FINALIZER, None, 0, 0, false),
            (FINALIZER, deleted, 1, 1, false),
            (FINALIZER, deleted, 1, 0, true),
            (FINALIZER, deleted, 0, 0, true),
            ("other", None, 1, 0, false),
            ("other", deleted, 0, 0, false),
        ] {
            let reserved = vec![json!({"resource": "pods", "name": "p", "uid": "u"}); before];
            let claim = json!({"metadata": {"finalizers": [finalizer], "deletionTimestamp": deleted},
                "spec": {}, "status": {"reservedFor": reserved}});
            let parsed: ResourceClaim = serde_json::from_value(claim.clone()).expect("a claim");
            assert_eq!(ends_allocation(&parsed, remaining), expect, "{claim} {remaining}");
        }
    }

    #[test]
    fn a_deleted_pod_keeps_its_resource_claims_while_it_may_still_run_on_a_node() {
        let deleted = Some("2026-01-01T00:00:00Z");
        for (phase, node, deleted, expect) in [
            ("Pending", "", None, false),
            ("Pending", "", deleted, true),
            ("Pending", "n", deleted, false),
            ("Running", "n", deleted, false),
            ("Succeeded", "n", None, true),
            ("Failed", "n", None, true),
        ] {
            let pod = json!({"metadata": {"deletionTimestamp": deleted},
                "spec": {"containers": [], "nodeName": node}, "status": {"phase": phase}});
            let pod: Pod = serde_json::from_value(pod).expect("a pod");
            assert_eq!(is_done(&pod), expect, "{phase} {node} {deleted:?}");
        }
    }
}
