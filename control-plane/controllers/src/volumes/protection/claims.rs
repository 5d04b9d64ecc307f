//! Lets a deleted PersistentVolumeClaim be removed once no pod uses it.
//!
//! The queue holds the keys of namespaces, so that a namespace's pods are read once for all of its waiting claims, however many were
//! deleted.

use std::sync::Arc;

use api_client::storage::{BY_CLAIM, claim_keys, claim_names, is_made_for};
use api_client::{Change, Informer, ObjectKey};
use dyn_async::dyn_async;
use futures::StreamExt;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use super::{is_unsettled, settle};
use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;
use crate::support::{Meta, node_name};

const FINALIZER: &str = "kubernetes.io/pvc-protection";
/// The name of the informer index that lists, for each namespace, the claims whose protection finalizer must be added or removed.
const UNSETTLED: &str = "unsettled protection";
/// The number of PersistentVolumeClaims whose protection finalizer is added or removed concurrently.
const PARALLEL_WRITES: usize = 16;

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let claims = context.informer::<PersistentVolumeClaim>();
    let pods = context.informer::<Pod>();
    claims.add_index(UNSETTLED, |claim| {
        let unsettled = is_unsettled(claim, FINALIZER);
        unsettled.then(|| claim.namespace().to_owned()).into_iter().collect()
    });
    pods.add_index(BY_CLAIM, claim_keys);
    let keys = queue.clone();
    claims.on_change(move |change| {
        if is_unsettled(change.object().as_ref(), FINALIZER) {
            keys.add(ObjectKey::new("", change.object().namespace()));
        }
    });
    let (keys, known) = (queue.clone(), claims.clone());
    pods.on_change(move |change| {
        // A pod may have been replaced by another of its name between two looks.
        let former = match change {
            Change::Applied { old: Some(old), new } if old.uid() != new.uid() => Some(old),
            _ => None,
        };
        let waits = |pod: &Pod| {
            claim_names(pod).any(|(claim, _)| {
                known
                    .get(&ObjectKey::new(pod.namespace(), claim))
                    .is_some_and(|claim| is_unsettled(claim.as_ref(), FINALIZER))
            })
        };
        let pod = change.object();
        if waits(pod) || former.is_some_and(|pod| waits(pod)) {
            keys.add(ObjectKey::new("", pod.namespace()));
        }
    });
    Arc::new(Claims { context: context.clone(), claims, pods })
}

struct Claims {
    context: Context,
    claims: Informer<PersistentVolumeClaim>,
    pods: Informer<Pod>,
}

#[dyn_async]
impl Controller for Claims {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let client = &self.context.client;
        let mut due = self.claims.by_index(UNSETTLED, &key.name);
        due.retain(|claim| !claim.is_deleting() || !self.is_known_to_be_used(claim));
        if due.iter().any(|claim| claim.is_deleting()) {
            // The informer may not show a new pod yet: only the API knows for certain that there is none.
            let keep_unused = |pod: Pod| {
                if claim_names(&pod).next().is_some() {
                    due.retain(|claim| !claim.is_deleting() || !uses(&pod, claim));
                }
            };
            client.visit(Some(&key.name), keep_unused).await?;
        }
        // A claim that cannot be written does not hold up the others.
        futures::stream::iter(due)
            .map(|claim| async move { settle(client, claim.as_ref(), FINALIZER).await })
            .buffer_unordered(PARALLEL_WRITES)
            .fold(Ok(()), |all: Outcome, one| std::future::ready(all.and(one)))
            .await
    }
}

impl Claims {
    fn is_known_to_be_used(&self, claim: &PersistentVolumeClaim) -> bool {
        let key = format!("{}/{}", claim.namespace(), claim.name());
        let pods = self.pods.by_index(BY_CLAIM, &key);
        pods.iter().any(|pod| uses(pod, claim))
    }
}

/// Returns whether the pod blocks the removal of a deleted claim. An unscheduled pod does not: it can never start with that claim, and
/// waits for a new one of the same name.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    !node_name(pod).is_empty()
        && claim_names(pod).any(|(name, is_ephemeral)| {
            // A StatefulSet also makes a pod the owner of its claim, when it scales down with `whenScaled: Delete`.
            name == claim.name() && if is_made_for(claim, pod) { !is_shut_down(pod) } else { !is_ephemeral }
        })
}

/// Returns whether a deleted pod has been shut down by its node agent, or was force-deleted. Such a pod exists only because of its
/// finalizers, which may be waiting for the deletion of its PersistentVolumeClaim.
fn is_shut_down(pod: &Pod) -> bool {
    pod.is_deleting() && pod.metadata.deletion_grace_period_seconds == Some(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn only_scheduled_pods_that_can_still_use_a_claim_block_its_deletion() {
        let check = |expect: bool, what: &str, metadata: Value, node: &str, volume: Value| {
            let owner = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true}]);
            let claim = json!({"metadata": {"name": "p-data", "ownerReferences": owner}});
            let claim = serde_json::from_value(claim).expect("a claim");
            let mut pod =
                json!({"metadata": metadata, "spec": {"containers": [], "nodeName": node, "volumes": [volume]}});
            pod["metadata"]["name"] = json!("p");
            let pod = serde_json::from_value(pod).expect("a pod");
            assert_eq!(uses(&pod, &claim), expect, "{what}");
        };
        let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "p-data"}});
        let own = json!({"name": "data", "ephemeral": {}});
        let other = json!({"name": "v", "persistentVolumeClaim": {"claimName": "other"}});
        let controlled = json!({"uid": "p", "ownerReferences": [
            {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "s", "uid": "s", "controller": true}]});
        let gone = json!({"uid": "p", "deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0});
        let alone = || json!({"uid": "p"});
        check(true, "placed", alone(), "n", named.clone());
        check(false, "another claim", alone(), "n", other);
        check(false, "waits alone", alone(), "", named.clone());
        check(false, "waits, and would be recreated", controlled.clone(), "", named.clone());
        check(true, "placed, with a controller", controlled, "n", named.clone());
        check(true, "its own", alone(), "n", own.clone());
        check(false, "made for a former pod", json!({"uid": "q"}), "n", own.clone());
        check(false, "its own, shut down", gone.clone(), "n", own);
        check(false, "named and its own, shut down", gone.clone(), "n", named.clone());
        let mut stranger = gone;
        stranger["uid"] = json!("q");
        check(true, "named, shut down", stranger, "n", named);
    }
}
