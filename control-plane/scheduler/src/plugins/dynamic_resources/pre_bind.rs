//! Writes allocations and reservations into a pod's claims, and waits until their devices are attached.

use std::sync::Arc;
use std::time::Duration;

use api_client::devices::{FINALIZER, allocation, is_reserved_for, reserve_for};
use api_client::{Client, EventType, ObjectKey, Patch};
use api_machinery::Status;
use k8s_openapi::api::core::v1::{ContainerExtendedResourceRequest, Pod};
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;

use super::deallocation::without_finalizer;
use crate::devices::{BindingState, Sent, WriteLock, version};
use crate::framework::Handle;
use crate::pod_info::PodInfo;

/// The maximum number of attempts to reserve a claim while other writers cause conflicts.
const CONFLICTS_LIMIT: usize = 8;
/// The interval at which the scheduler checks a pod's ResourceClaims in the informer while it waits for a driver to attach their devices.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delays, in seconds, between attempts to roll back a device allocation when it is unknown whether its write succeeded.
const SETTLE_BACKOFF: [u64; 9] = [1, 2, 5, 10, 30, 60, 120, 300, 600];

#[derive(Debug, thiserror::Error)]
pub enum PreBindError {
    #[error("{action} {object}: {}", .status.message)]
    Write { action: &'static str, object: ObjectKey, status: Box<Status> },
    #[error("claim {0} got {1} in the meantime")]
    Changed(ObjectKey, &'static str),
    #[error("device binding timeout: claim={0}")]
    BindingTimeout(String),
    #[error("device binding failed: claim={claim}, reason={reason}, message={message:?}")]
    BindingFailed { claim: String, reason: String, message: String },
}

fn failed(action: &'static str, object: &ObjectKey) -> impl FnOnce(Status) -> PreBindError {
    let object = object.clone();
    move |status| PreBindError::Write { action, object, status: Box::new(status) }
}

/// A new allocation for a claim that had no devices when the pod was scheduled.
pub struct Allocation {
    /// The claim to allocate. If it has no resourceVersion, it has yet to be created.
    pub claim: Arc<ResourceClaim>,
    pub result: AllocationResult,
    pub sent: Sent,
}

/// The allocations and reservations to write before one pod is bound.
pub struct Binding {
    pub pod: Arc<PodInfo>,
    pub node: String,
    /// The claims that are already allocated and need only a reservation.
    pub allocated: Vec<(Arc<ResourceClaim>, WriteLock)>,
    pub allocations: Vec<Allocation>,
    /// For each extended resource of the pod's containers, the device request that serves it. This is set only if the last entry of
    /// `allocations` is the ResourceClaim for those resources.
    pub mappings: Option<Vec<ContainerExtendedResourceRequest>>,
}

impl Binding {
    pub async fn run(self, handle: Handle) -> Result<(), PreBindError> {
        let client = &handle.client;
        let mut written = Vec::new();
        for (claim, lock) in &self.allocated {
            let _alone = lock.lock().await;
            written.push(reserve(client, &self.pod.pod, claim).await?);
        }
        for allocation in &self.allocations {
            written.push(allocation.write(client, &self.pod.pod).await?);
        }
        if let Some((mappings, claim)) = self.mappings.as_ref().zip(written.last()) {
            let status = json!({"resourceClaimName": claim.metadata.name, "requestMappings": mappings});
            let patch = json!({"metadata": {"uid": self.pod.uid}, "status": {"extendedResourceClaimStatus": status}});
            let key = &self.pod.key;
            let patched = client.patch::<Pod>(key.namespace(), &key.name, "status", &Patch::Merge(patch)).await;
            patched.map_err(failed("update ExtendedResourceClaimStatus of pod", key))?;
        }
        if are_attached(&handle, &written)? {
            return Ok(());
        }
        let message = format!("waiting for binding conditions for device on node {}", self.node);
        handle.recorder.record(&self.pod.pod, EventType::Normal, "BindingConditionsPending", message);
        while !are_attached(&handle, &written)? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Checks that the claim's current version `now` still has the devices that were allocated in `before`.
fn is_unchanged(before: &ResourceClaim, now: &ResourceClaim) -> Result<(), PreBindError> {
    let changed = |how| Err(PreBindError::Changed(ObjectKey::of(before), how));
    if now.metadata.uid != before.metadata.uid || now.metadata.deletion_timestamp.is_some() {
        return changed("deleted");
    }
    if allocation(now) == allocation(before) { Ok(()) } else { changed("deallocated elsewhere") }
}

/// Adds the pod to the `status.reservedFor` of an allocated ResourceClaim. It reads the claim from the API first, even if the informer
/// already shows that reservation, because the claim may have been deallocated since.
async fn reserve(client: &Client, pod: &Pod, decided: &ResourceClaim) -> Result<ResourceClaim, PreBindError> {
    let key = ObjectKey::of(decided);
    let mut conflicts = 0;
    loop {
        let claim = client.get::<ResourceClaim>(key.namespace(), &key.name).await;
        let mut claim = claim.map_err(failed("get claim", &key))?;
        is_unchanged(decided, &claim)?;
        if is_reserved_for(&claim, pod) {
            return Ok(claim);
        }
        reserve_for(&mut claim, pod);
        match client.update_status(&claim, &claim.status).await {
            Err(status) if status.is_conflict() && conflicts < CONFLICTS_LIMIT => conflicts += 1,
            written => return written.map_err(failed("add reservation to claim", &key)),
        }
    }
}

impl Allocation {
    /// Writes the allocation to the claim. A conflict is not retried, because the pod's next attempt decides again.
    async fn write(&self, client: &Client, pod: &Pod) -> Result<ResourceClaim, PreBindError> {
        let key = ObjectKey::of(self.claim.as_ref());
        let mut claim = ResourceClaim::clone(&self.claim);
        let finalizers = claim.metadata.finalizers.get_or_insert_default();
        if claim.metadata.resource_version.is_none() {
            let created = client.create(key.namespace(), &claim).await;
            claim = created.map_err(failed("create claim for extended resources", &key))?;
        } else if !finalizers.iter().any(|name| name == FINALIZER) {
            finalizers.push(FINALIZER.to_owned());
            let updated = client.update(&claim).await;
            claim = updated.map_err(failed("add finalizer to claim", &key))?;
        }
        let mut unsettled = Unsettled(Some((client.clone(), without_finalizer(&claim))));
        self.sent.on_top_of(&claim);
        claim.status.get_or_insert_default().allocation =
            Some(AllocationResult { allocation_timestamp: Some(Time(Timestamp::now())), ..self.result.clone() });
        reserve_for(&mut claim, pod);
        let written = client.update_status(&claim, &claim.status).await;
        match &written {
            Ok(_) => unsettled.0 = None,
            Err(status) if status.is_conflict() => unsettled.0 = None,
            Err(status) if status.code < 500 => self.sent.rejected(),
            Err(_) => {}
        }
        written.map_err(failed("add allocation and reservation to claim", &key))
    }
}

/// A guard that removes the finalizer that the scheduler added to a ResourceClaim, if the write of the claim's allocation failed, timed out
/// or was cancelled. Whichever of the two writes is committed gives the claim a new resourceVersion. Once the scheduler sees that version,
/// it stops treating the allocation as pending.
struct Unsettled(Option<(Client, ResourceClaim)>);

impl Drop for Unsettled {
    fn drop(&mut self) {
        let runtime = tokio::runtime::Handle::try_current().ok();
        let Some(((client, claim), runtime)) = self.0.take().zip(runtime) else {
            return;
        };
        runtime.spawn(async move {
            for seconds in SETTLE_BACKOFF {
                match client.update(&claim).await {
                    Err(status) if !status.is_conflict() && !status.is_not_found() => {
                        tracing::warn!(claim = %ObjectKey::of(&claim), %status, "failed to roll back an allocation");
                        tokio::time::sleep(Duration::from_secs(seconds)).await;
                    }
                    _ => return,
                }
            }
        });
    }
}

fn are_attached(handle: &Handle, written: &[ResourceClaim]) -> Result<bool, PreBindError> {
    let informer = handle.informers.get::<ResourceClaim>();
    let timeout = handle.args.dynamic_resources.binding_timeout;
    let mut are_all = true;
    for claim in written {
        let key = ObjectKey::of(claim);
        let newer = informer.get(&key).filter(|now| version(now) > version(claim));
        let now = newer.as_deref().unwrap_or(claim);
        is_unchanged(claim, now)?;
        match BindingState::of(now, timeout, Timestamp::now()) {
            BindingState::Ready => {}
            BindingState::Pending => are_all = false,
            BindingState::TimedOut => return Err(PreBindError::BindingTimeout(key.name)),
            BindingState::Failed { reason, message } => {
                return Err(PreBindError::BindingFailed { claim: key.name, reason, message });
            }
        }
    }
    Ok(are_all)
}
