//! ResourceClaims as the informer shows them, and the allocations that are in flight.
//!
//! An allocation is written on condition that the claim has a certain resourceVersion. Its devices count as allocated from
//! the decision until the informer shows a later version, for only then is it known whether the write took place: a request
//! that timed out or was cancelled may still be committed.
//!
//! Upstream: `pkg/scheduler/framework/plugins/dynamicresources/dra_manager.go`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api_client::ObjectKey;
use api_client::devices::allocation;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};

use super::usage::Usage;

/// The lock that serializes the scheduler's own reservations and deallocations of one claim.
pub type WriteLock = Arc<tokio::sync::Mutex<()>>;

/// A shared cell that is set once the scheduler has sent the write of an allocation to a ResourceClaim. It holds the claim's
/// resourceVersion on which that write was conditional.
#[derive(Clone, Debug, Default)]
pub struct Sent(Arc<AtomicU64>);

impl Sent {
    /// Records the resourceVersion of `claim`, on which the scheduler's next write of the claim's allocation is conditional. Call this
    /// before sending that write.
    pub fn on_top_of(&self, claim: &ResourceClaim) {
        self.0.store(version(claim), Ordering::SeqCst);
    }

    /// Records that the API server has definitely rejected the allocation write.
    pub fn rejected(&self) {
        self.0.store(0, Ordering::SeqCst);
    }

    fn version(&self) -> Option<u64> {
        Some(self.0.load(Ordering::SeqCst)).filter(|version| *version > 0)
    }
}

/// Returns the claim's resourceVersion as a number, which is the store's revision.
pub fn version(claim: &ResourceClaim) -> u64 {
    let text = claim.metadata.resource_version.as_deref();
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

#[derive(Debug)]
struct InFlight {
    pod_uid: String,
    allocation: AllocationResult,
    sent: Sent,
}

/// The ResourceClaims as the informer shows them, together with the device allocations that the scheduler has made but that the informer
/// does not show yet.
#[derive(Debug, Default)]
pub struct Claims {
    stored: BTreeMap<ObjectKey, (Arc<ResourceClaim>, WriteLock)>,
    in_flight: HashMap<ObjectKey, InFlight>,
    /// The devices that are in use, counting both the allocations stored in ResourceClaims and those that the scheduler is still writing.
    pub usage: Usage,
}

impl Claims {
    pub fn get(&self, key: &ObjectKey) -> Option<&Arc<ResourceClaim>> {
        self.stored.get(key).map(|(claim, _)| claim)
    }

    /// Returns the claims in the namespace whose names begin with `prefix`.
    pub fn with_prefix(&self, namespace: &str, prefix: &str) -> Vec<&Arc<ResourceClaim>> {
        let from = self.stored.range(ObjectKey::new(namespace, prefix)..);
        let found = from.take_while(|(key, _)| key.namespace == namespace && key.name.starts_with(prefix));
        found.map(|(_, (claim, _))| claim).collect()
    }

    pub fn write_lock(&self, claim: &ResourceClaim) -> WriteLock {
        let stored = self.stored.get(&ObjectKey::of(claim));
        stored.map(|(_, lock)| lock.clone()).unwrap_or_default()
    }

    /// Returns the device allocation of a ResourceClaim: the one that the scheduler has made and is still writing, or else the stored one.
    pub fn held(&self, key: &ObjectKey) -> Option<&AllocationResult> {
        let in_flight = self.in_flight.get(key).map(|write| &write.allocation);
        in_flight.or_else(|| allocation(self.get(key)?))
    }

    pub fn is_in_flight(&self, key: &ObjectKey) -> bool {
        self.in_flight.contains_key(key)
    }

    /// Returns the key of a claim whose allocation for the pod `pod_uid` is still being written, if there is one.
    pub fn in_flight_for(&self, pod_uid: &str) -> Option<&ObjectKey> {
        let mut all = self.in_flight.iter();
        all.find_map(|(key, write)| (write.pod_uid == pod_uid).then_some(key))
    }

    pub fn apply(&mut self, claim: Arc<ResourceClaim>) {
        let key = ObjectKey::of(claim.as_ref());
        let (old, lock) = self.stored.remove(&key).unzip();
        self.usage.count(old.as_deref().and_then(allocation), -1);
        self.usage.count(allocation(&claim), 1);
        self.stored.insert(key.clone(), (claim, lock.unwrap_or_default()));
        if self.is_settled(&key) {
            self.end_flight(&key);
        }
    }

    pub fn remove(&mut self, key: &ObjectKey) {
        if let Some((old, _)) = self.stored.remove(key) {
            self.usage.count(allocation(&old), -1);
        }
        self.end_flight(key);
    }

    /// Records a device allocation for the ResourceClaim `key` before it is written to the API, so that no other claim gets the same
    /// devices.
    pub fn assume(&mut self, key: ObjectKey, pod_uid: &str, allocation: AllocationResult) -> Sent {
        self.end_flight(&key);
        self.usage.count(Some(&allocation), 1);
        let sent = Sent::default();
        let write = InFlight { pod_uid: pod_uid.to_owned(), allocation, sent: sent.clone() };
        self.in_flight.insert(key, write);
        sent
    }

    /// Frees the devices that were tentatively allocated to the pod's ResourceClaims, unless the write of such an allocation may still be
    /// committed. Call it when no more writes will be sent for the pod.
    pub fn release(&mut self, pod_uid: &str) {
        let own = self.in_flight.iter().filter(|(_, write)| write.pod_uid == pod_uid);
        let over = own.filter(|(key, write)| write.sent.version().is_none() || self.is_settled(key));
        for key in over.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.end_flight(&key);
        }
    }

    /// Returns whether the outcome of the allocation write for this claim is known. That is the case once the stored claim is newer than
    /// the resourceVersion on which the write was conditional.
    fn is_settled(&self, key: &ObjectKey) -> bool {
        let sent = self.in_flight.get(key).and_then(|write| write.sent.version());
        sent.zip(self.get(key)).is_some_and(|(sent, claim)| version(claim) > sent)
    }

    fn end_flight(&mut self, key: &ObjectKey) {
        if let Some(write) = self.in_flight.remove(key) {
            self.usage.count(Some(&write.allocation), -1);
        }
    }
}
