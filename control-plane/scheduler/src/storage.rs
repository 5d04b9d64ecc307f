//! The scheduler's state about volumes, which the volume plugins query.
//!
//! This module does no I/O. Claims, volumes, classes and the drivers' reports about nodes come from informers, and are combined with the
//! bindings assumed for pods that are about to be bound. Everything is indexed so that evaluating one node costs the same in a cluster of
//! five nodes as in one of five thousand.
//!
//! Upstream: `pkg/scheduler/framework/plugins/volumebinding`.

mod attached;
mod by_node;
mod capacities;
mod changes;
mod in_use;
mod pod_claims;
mod reserved;
mod sources;
#[cfg(test)]
mod tests;
mod volumes;
mod waiters;

use std::collections::HashMap;
use std::sync::Arc;

use api_client::ObjectKey;
use api_client::storage::claim_names;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, StorageClass};
use tokio::sync::Notify;

use crate::pod_info::PodInfo;
use capacities::StorageCapacities;
use in_use::InUse;
use reserved::Reserved;
use volumes::Volumes;
use waiters::Waiters;

pub use attached::Attached;
pub use changes::watch;
pub use pod_claims::PodVolumeClaims;
pub use sources::not_found;

/// The scheduler's state about volumes and claims, and the pods that use them.
#[derive(Debug, Default)]
pub struct Storage {
    claims: HashMap<ObjectKey, Arc<PersistentVolumeClaim>>,
    volumes: Volumes,
    classes: HashMap<String, Arc<StorageClass>>,
    drivers: HashMap<String, Arc<CSIDriver>>,
    csi_nodes: HashMap<String, Arc<CSINode>>,
    capacities: StorageCapacities,
    in_use: InUse,
    reserved: Reserved,
    waiters: Waiters,
}

impl Storage {
    /// Records that the pod uses its claims on the node.
    pub fn add_pod(&mut self, pod: &Arc<PodInfo>, node: &str) {
        self.in_use.add(claims_of(&pod.pod), node);
    }

    /// Removes the pod's use of its claims on the node, and the volume bindings that were assumed for it. It is also called when a pod has
    /// been bound, just before that pod is added again.
    pub fn remove(&mut self, pod: &PodInfo, node: &str) {
        self.in_use.remove(claims_of(&pod.pod), node);
        self.reserved.release(&pod.key);
    }

    pub fn claim(&self, key: &ObjectKey) -> Option<&PersistentVolumeClaim> {
        self.claims.get(key).map(AsRef::as_ref)
    }

    pub fn volume(&self, name: &str) -> Option<&PersistentVolume> {
        self.volumes.get(name)
    }

    pub fn class(&self, name: &str) -> Option<&StorageClass> {
        self.classes.get(name).map(AsRef::as_ref)
    }

    /// Reserves the bindings in `found` for the pod's claims on the node, so that no other pod gets those volumes. Returns a `Notify` that
    /// is signaled whenever the claims, the node or the pod change.
    pub fn assume(
        &mut self,
        pod: &ObjectKey,
        node: &str,
        found: &[(PersistentVolumeClaim, Option<PersistentVolume>)],
    ) -> Arc<Notify> {
        let name = |volume: &PersistentVolume| volume.metadata.name.clone();
        let bindings = found.iter().map(|(claim, volume)| (ObjectKey::of(claim), volume.as_ref().and_then(name)));
        self.reserved.assume(pod, node, bindings.collect())
    }

    /// Reverts the bindings of claims to volumes that the scheduler has assumed for the pod.
    pub fn release(&mut self, pod: &ObjectKey) {
        self.reserved.release(pod);
    }

    /// Returns the number of assigned pods that use the claim.
    pub fn users(&self, claim: &ObjectKey) -> usize {
        self.in_use.users(claim)
    }
}

/// The claims that the pod uses, each once. Most pods have none.
pub fn claims_of(pod: &Pod) -> Vec<ObjectKey> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let mut claims = Vec::new();
    for (name, _) in claim_names(pod) {
        let key = ObjectKey::new(namespace, name);
        if !claims.contains(&key) {
            claims.push(key);
        }
    }
    claims
}
