//! Maintains the condition `Unused` on bound PersistentVolumeClaims. Its transition time says since when no pod has used the claim.
//!
//! While its feature gate is off, the condition is removed. It would otherwise stay true for a claim that is used again, and users rely on
//! it to decide which claims to delete.
//!
//! Upstream: `pkg/controller/volume/pvcprotection`.

use std::sync::Arc;

use api_client::storage::{BY_CLAIM, claim_keys, claim_names, is_made_for};
use api_client::{Change, Informer, ObjectKey};
use dyn_async::dyn_async;
use features::Gate;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::Outcome;
use crate::support::{Meta, is_terminal};

const UNUSED: &str = "Unused";
const REASON_USED: &str = "PodUsingPVC";
const REASON_UNUSED: &str = "NoPodsUsingPVC";

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let claims = context.informer::<PersistentVolumeClaim>();
    enqueue_on_change(&claims, queue);
    if !context.options.features.enabled(Gate::PersistentVolumeClaimUnusedSinceTime) {
        let context = context.clone();
        return Arc::new(StaleConditions { context, claims });
    }
    let pods = context.informer::<Pod>();
    pods.add_index(BY_CLAIM, claim_keys);
    let keys = queue.clone();
    pods.on_change(move |change| {
        // The old pod may be another one of the same name, with other claims.
        let old = match change {
            Change::Applied { old, .. } => old.as_ref(),
            Change::Deleted(_) => None,
        };
        for pod in old.into_iter().chain([change.object()]) {
            for (claim, _) in claim_names(pod) {
                keys.add(ObjectKey::new(pod.namespace(), claim));
            }
        }
    });
    Arc::new(UnusedClaims { context: context.clone(), claims, pods })
}

struct UnusedClaims {
    context: Context,
    claims: Informer<PersistentVolumeClaim>,
    pods: Informer<Pod>,
}

#[dyn_async]
impl Controller for UnusedClaims {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(claim) = self.claims.get(key) else {
            return Ok(());
        };
        let pods = self.pods.by_index(BY_CLAIM, &key.to_string());
        let is_used = pods.iter().any(|pod| uses(pod, &claim));
        if let Some(changed) = with_condition(&claim, is_used, self.context.now()) {
            self.context.client.send_status(&changed, &changed.status).await?;
        }
        Ok(())
    }
}

struct StaleConditions {
    context: Context,
    claims: Informer<PersistentVolumeClaim>,
}

#[dyn_async]
impl Controller for StaleConditions {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let claim = self.claims.get(key);
        if let Some(changed) = claim.and_then(|claim| without_condition(&claim)) {
            self.context.client.send_status(&changed, &changed.status).await?;
        }
        Ok(())
    }
}

/// Returns a copy of the claim without the `Unused` condition that this controller sets, or `None` if the claim has no such condition.
fn without_condition(claim: &PersistentVolumeClaim) -> Option<PersistentVolumeClaim> {
    let is_own = |condition: &PersistentVolumeClaimCondition| {
        let reason = condition.reason.as_deref();
        condition.type_ == UNUSED && matches!(reason, Some(REASON_USED | REASON_UNUSED))
    };
    let conditions = claim.status.as_ref()?.conditions.as_ref()?;
    let index = conditions.iter().position(is_own)?;
    let mut changed = claim.clone();
    changed.status.as_mut()?.conditions.as_mut()?.remove(index);
    Some(changed)
}

/// Returns whether the pod uses the claim or will use it. A pod that is not scheduled yet counts.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let is_this = |(name, is_ephemeral): (std::borrow::Cow<'_, str>, bool)| {
        name == claim.name() && (!is_ephemeral || is_made_for(claim, pod))
    };
    !is_terminal(pod) && claim_names(pod).any(is_this)
}

/// Returns a copy of the claim whose condition `Unused` reflects `is_used`, or `None` if the claim needs no change.
fn with_condition(claim: &PersistentVolumeClaim, is_used: bool, now: Timestamp) -> Option<PersistentVolumeClaim> {
    let (status, reason, message) = if is_used {
        ("False", REASON_USED, "A pod is currently referencing this PVC")
    } else {
        ("True", REASON_UNUSED, "No pods are currently referencing this PVC")
    };
    let old = claim.status.as_ref()?;
    let is_current = old.conditions.iter().flatten().any(|c| c.type_ == UNUSED && c.status == status);
    if is_current || claim.is_deleting() || old.phase.as_deref() != Some("Bound") {
        return None;
    }
    let mut changed = claim.clone();
    let conditions = changed.status.as_mut()?.conditions.get_or_insert_default();
    conditions.retain(|c| c.type_ != UNUSED);
    conditions.push(PersistentVolumeClaimCondition {
        type_: UNUSED.into(),
        status: status.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_transition_time: Some(Time(now)),
        last_probe_time: None,
    });
    Some(changed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn claim_condition_named_unused_is_removed_only_if_this_controller_set_it() {
        for (reason, expected) in [(REASON_UNUSED, Some(1)), ("OfAnOperator", None)] {
            let conditions =
                json!([{"type": "Resizing", "status": "True"}, {"type": UNUSED, "status": "True", "reason": reason}]);
            let claim = json!({"metadata": {}, "status": {"conditions": conditions}});
            let changed = without_condition(&serde_json::from_value(claim).unwrap());
            let left = changed.and_then(|claim| claim.status?.conditions);
            assert_eq!(left.map(|left| left.len()), expected, "{reason}");
        }
    }

    #[test]
    fn condition_named_unused_is_written_only_for_a_bound_claim_and_only_if_its_status_changes() {
        let table = [
            ("Pending", None, false, None),
            ("Bound", None, false, Some("True")),
            ("Bound", None, true, Some("False")),
            ("Bound", Some("True"), false, None),
            ("Bound", Some("True"), true, Some("False")),
            ("Bound", Some("False"), true, None),
            ("Bound", Some("False"), false, Some("True")),
        ];
        for (phase, old, is_used, expected) in table {
            let conditions = old.map(|status| json!([{"type": UNUSED, "status": status}]));
            let claim = json!({"metadata": {}, "status": {"phase": phase, "conditions": conditions}});
            let changed = with_condition(&serde_json::from_value(claim).unwrap(), is_used, Timestamp::UNIX_EPOCH);
            let status = changed.map(|claim| json!(claim)["status"]["conditions"][0]["status"].clone());
            assert_eq!(status, expected.map(Into::into), "{phase} {old:?} {is_used}");
        }
    }
}
