//! The PostFilter of DynamicResources. If a pod fits on no node, it deallocates those of the pod's ResourceClaims whose allocated devices
//! are not available on nodes that would otherwise fit.

use std::sync::Arc;
use std::time::Duration;

use api_client::devices::{FINALIZER, consumers, is_reserved_for};
use api_client::{Client, DeleteOptions, ObjectKey, Patch};
use api_machinery::Status;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;

use crate::devices::{NOT_ON_NODE, PodClaims, is_available_on};
use crate::filters::{Diagnosis, Filters};
use crate::framework::{Cycle, PostFilterResult, TaskError};
use crate::pod_info::PodInfo;

/// The delay before the scheduler retries a deallocation of a ResourceClaim whose write the API server rejected.
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub fn post_filter<'a>(cycle: Cycle<'a>, _: &Filters<'a>, diagnosis: &Diagnosis<'a>) -> PostFilterResult {
    let (pod, devices) = (cycle.pod, &cycle.cluster.devices);
    if let Some(claim) = PodClaims::leftover(pod, devices) {
        // One deletion at a time: a late second one would clear the status that the pod's next attempt has written.
        let Ok(alone) = devices.claims.write_lock(claim).try_lock_owned() else {
            return PostFilterResult::default();
        };
        let (pod, claim) = (pod.clone(), claim.clone());
        let key = ObjectKey::of(claim.as_ref());
        return writing("deletion of ResourceClaim completed", key, |client| async move {
            let _alone = alone;
            delete(client, pod, claim).await
        });
    }
    let Ok(Some(own)) = PodClaims::of(pod, devices, cycle.cluster.features) else {
        return PostFilterResult::default();
    };
    let (timeout, now) = (cycle.args.dynamic_resources.binding_timeout, Timestamp::now());
    let nodes = diagnosis.nodes.iter().filter(|(_, rejection)| rejection.reasons == [NOT_ON_NODE]);
    for claim in own.claims {
        let is_in_the_way = nodes.clone().any(|(node, _)| !is_available_on(claim, node, timeout, now));
        let Some(changed) = given_up(claim, pod).filter(|_| is_in_the_way) else {
            continue;
        };
        // Who holds it is changing the claim, and that wakes this pod.
        let Ok(alone) = devices.claims.write_lock(claim).try_lock_owned() else {
            continue;
        };
        let key = ObjectKey::of(&changed);
        return writing("deallocation of ResourceClaim completed", key, |client| async move {
            let _alone = alone;
            client.update_status(&changed, &changed.status).await.map(drop)
        });
    }
    PostFilterResult { message: "still not schedulable".into(), ..PostFilterResult::default() }
}

/// Returns a copy of the ResourceClaim that is no longer reserved for the pod. The copy is also deallocated if it has no other reservation.
/// Returns `None` if there is nothing to change.
fn given_up(claim: &ResourceClaim, pod: &PodInfo) -> Option<ResourceClaim> {
    if !consumers(claim).is_empty() && !is_reserved_for(claim, &pod.pod) {
        return None;
    }
    let mut others = consumers(claim).to_vec();
    others.retain(|consumer| consumer.uid != pod.uid);
    let mut changed = claim.clone();
    let status = changed.status.as_mut()?;
    if others.is_empty() {
        *status = Default::default();
    } else {
        status.reserved_for = Some(others);
    }
    Some(changed)
}

fn writing<F>(message: &str, claim: ObjectKey, write: impl FnOnce(Client) -> F + Send + 'static) -> PostFilterResult
where
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    PostFilterResult {
        message: message.to_owned(),
        nominated: None,
        task: Some(Box::new(|handle| {
            Box::pin(async move {
                match write(handle.client).await {
                    // After a conflict the claim's change wakes the pod.
                    Err(status) if !status.is_conflict() && !status.is_not_found() => {
                        tokio::time::sleep(RETRY_DELAY).await;
                        Err(TaskError::Deallocation { claim, status: Box::new(status) })
                    }
                    _ => Ok(()),
                }
            })
        })),
    }
}

pub fn without_finalizer(claim: &ResourceClaim) -> ResourceClaim {
    let mut changed = claim.clone();
    changed.metadata.finalizers.get_or_insert_default().retain(|name| name != FINALIZER);
    changed
}

/// Deletes the ResourceClaim that the scheduler created for the pod's extended resources. The claim is removed from the pod's status first,
/// because the node that is chosen next may provide these resources through a device plugin, without a claim.
async fn delete(client: Client, pod: Arc<PodInfo>, claim: Arc<ResourceClaim>) -> Result<(), Status> {
    let key = ObjectKey::of(claim.as_ref());
    // Fails with a conflict where this is a second attempt that has not seen the first.
    client.update(&without_finalizer(&claim)).await?;
    let patch = Patch::Merge(json!({"metadata": {"uid": pod.uid}, "status": {"extendedResourceClaimStatus": null}}));
    client.send_patch::<Pod>(key.namespace(), &pod.key.name, "status", &patch).await?;
    let options = DeleteOptions { uid: claim.metadata.uid.clone(), ..DeleteOptions::default() };
    client.delete::<ResourceClaim>(key.namespace(), &key.name, &options).await
}
