//! The volume bindings that the scheduler assumes for pods that it has chosen a node for but has not bound yet. For each claim, it records
//! either the existing volume that was chosen, or the node for which a new volume will be provisioned.
//!
//! The API shows a binding only once it is written, and another pod may be scheduled before that. The assumption ends when the pod is bound
//! or its attempt fails.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::ObjectKey;
use tokio::sync::Notify;

/// A claim, and the name of the volume chosen for it, or `None` if one is to be provisioned.
pub type AssumedBinding = (ObjectKey, Option<String>);

/// The bindings of claims to volumes that the scheduler has assumed for its pods.
#[derive(Debug, Default)]
pub struct Reserved {
    pods: HashMap<ObjectKey, Reservation>,
    claims: HashMap<ObjectKey, Assumed>,
    /// The claim that each volume is assumed to be bound to, by volume name.
    volumes: HashMap<String, ObjectKey>,
}

/// The assumed volume bindings of one pod.
#[derive(Debug)]
struct Reservation {
    node: String,
    claims: Vec<ObjectKey>,
    /// Wakes a pod that waits for its volumes to be bound, when its claims, its node or the pod itself change.
    changed: Arc<Notify>,
}

/// The node, and possibly the volume, that the scheduler has chosen for one PersistentVolumeClaim. The scheduler assumes this binding until
/// it sees the claim bound.
#[derive(Debug)]
pub struct Assumed {
    pub node: String,
    pub volume: Option<String>,
    /// The pods that have assumed this binding. Several pods may share a claim.
    pods: Vec<ObjectKey>,
}

impl Reserved {
    /// Records the volume bindings that the scheduler assumes for the pod's claims on the node. Returns a `Notify` that is signaled
    /// whenever those claims, the node or the pod change.
    pub fn assume(&mut self, pod: &ObjectKey, node: &str, bindings: Vec<AssumedBinding>) -> Arc<Notify> {
        self.release(pod);
        let changed = Arc::new(Notify::new());
        for (claim, volume) in &bindings {
            if let Some(volume) = volume {
                self.volumes.insert(volume.clone(), claim.clone());
            }
            let assumed = self.claims.entry(claim.clone());
            let assumed =
                assumed.or_insert_with(|| Assumed { node: node.to_owned(), volume: volume.clone(), pods: Vec::new() });
            assumed.pods.push(pod.clone());
        }
        let reservation = Reservation {
            node: node.to_owned(),
            claims: bindings.into_iter().map(|(claim, _)| claim).collect(),
            changed: changed.clone(),
        };
        self.pods.insert(pod.clone(), reservation);
        changed
    }

    /// Reverts the bindings of claims to volumes that the scheduler has assumed for the pod.
    pub fn release(&mut self, pod: &ObjectKey) {
        let Some(reservation) = self.pods.remove(pod) else {
            return;
        };
        for claim in &reservation.claims {
            let Some(assumed) = self.claims.get_mut(claim) else {
                continue;
            };
            assumed.pods.retain(|other| other != pod);
            if assumed.pods.is_empty()
                && let Some(volume) = self.claims.remove(claim).and_then(|p| p.volume)
            {
                self.volumes.remove(&volume);
            }
        }
        reservation.changed.notify_one();
    }

    pub fn claim(&self, claim: &ObjectKey) -> Option<&Assumed> {
        self.claims.get(claim)
    }

    pub fn has_volume(&self, volume: &str) -> bool {
        self.volumes.contains_key(volume)
    }

    /// Notifies the pods that wait for the claim to be bound.
    pub fn claim_changed(&self, claim: &ObjectKey) {
        let pods = self.claims.get(claim).into_iter().flat_map(|p| &p.pods);
        pods.filter_map(|pod| self.pods.get(pod)).for_each(|reservation| reservation.changed.notify_one());
    }

    /// Notifies the pods that wait for volumes on a node that was deleted.
    pub fn node_gone(&self, node: &str) {
        let on_node = self.pods.values().filter(|r| r.node == node);
        on_node.for_each(|reservation| reservation.changed.notify_one());
    }

    /// Returns the volume bindings that the scheduler has assumed for the pod's claims. Tests use this to play the part of the API server.
    #[cfg(test)]
    pub fn of(&self, pod: &ObjectKey) -> Vec<AssumedBinding> {
        let claims = self.pods.get(pod).into_iter().flat_map(|r| &r.claims);
        let assume = |claim: &ObjectKey| (claim.clone(), self.claims[claim].volume.clone());
        claims.map(assume).collect()
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.pods.is_empty() && self.claims.is_empty() && self.volumes.is_empty()
    }
}
