//! Checks whether a node can satisfy the volume claims of one pod.

use std::collections::BTreeMap;

use api_client::storage::{
    capacity, claim_class, is_bound, is_reachable, requested, suitable, volume_name, waits_for_consumer,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use super::Storage;
use super::sources::{NO_VOLUME, Source};
use super::volumes::name_of;
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

const WRONG_NODE: &str = "node(s) didn't match PersistentVolume's node affinity";
const LOST_VOLUME: &str = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";
const UNBOUND: &str = "pod has unbound immediate PersistentVolumeClaims";

/// An unbound claim of the pod, and the existing volume chosen for it, or `None` if one is to be provisioned.
pub type Found<'a> = (&'a PersistentVolumeClaim, Option<&'a PersistentVolume>);

/// The PersistentVolumeClaims of the pod that is being scheduled. They are looked up once, and then checked against each node.
pub struct PodVolumeClaims<'a> {
    storage: &'a Storage,
    /// The volumes of the pod's bound claims, with `None` for a volume that does not exist.
    bound: Vec<Option<&'a PersistentVolume>>,
    /// The pod's unbound claims that are bound only once a node has been chosen for the pod, sorted by requested size with the smallest
    /// first.
    waiting: Vec<Waiting<'a>>,
}

struct Waiting<'a> {
    claim: &'a PersistentVolumeClaim,
    class: &'a StorageClass,
    source: Source<'a>,
}

impl<'a> PodVolumeClaims<'a> {
    /// Looks up the pod's claims. Returns `None` if it has none.
    ///
    /// # Errors
    ///
    /// Returns the reason why no node can take the pod yet.
    pub fn of(pod: &PodInfo, storage: &'a Storage) -> Result<Option<Self>, String> {
        let claims = storage.usable_claims(pod)?;
        if claims.is_empty() {
            return Ok(None);
        }
        let (bound, unbound): (Vec<_>, Vec<_>) = claims.into_iter().partition(|c| is_bound(c));
        let bound = bound.into_iter().filter_map(volume_name);
        let mut waiting = Vec::with_capacity(unbound.len());
        for claim in unbound {
            // One that names a volume itself is bound by the controller, whatever its class says.
            let class = claim_class(claim).filter(|_| volume_name(claim).is_none());
            let class = class.and_then(|name| storage.class(name));
            waiting.push(Waiting {
                claim,
                class: class.filter(|c| waits_for_consumer(c)).ok_or(UNBOUND)?,
                source: storage.source(claim),
            });
        }
        waiting.sort_by_key(|waiting| requested(waiting.claim));
        let enough = waiting.len();
        waiting.iter_mut().for_each(|w| w.source.leave_out(enough));
        Ok(Some(Self { storage, bound: bound.map(|name| storage.volume(name)).collect(), waiting }))
    }

    /// Returns whether the pod has unbound claims that will be bound only after the pod is scheduled.
    pub fn are_open(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Finds a volume on `node` for each of the pod's unbound claims.
    ///
    /// # Errors
    ///
    /// Returns all reasons why the node is unsuitable, with the same messages as upstream's scheduler.
    pub fn on(&self, node: &NodeInfo) -> Result<Vec<Found<'a>>, Vec<&'static str>> {
        let unusable = self.bound.iter().find_map(|volume| match volume {
            None => Some(LOST_VOLUME),
            Some(volume) => (!is_reachable(volume, &node.name, node.labels())).then_some(WRONG_NODE),
        });
        match (unusable, self.find(node)) {
            (None, found) => found.map_err(|reason| vec![reason]),
            (Some(first), Ok(_)) => Err(vec![first]),
            (Some(first), Err(second)) => Err(vec![first, second]),
        }
    }

    /// Returns one percentage for each storage class: the size that the pod's unbound claims request, relative to the size of the existing
    /// volumes that were found for them on the node. If all volumes have yet to be provisioned, the percentage is relative to the capacity
    /// that the CSI drivers report.
    pub fn utilization(&self, node: &NodeInfo) -> Vec<i64> {
        let found = self.find(node).unwrap_or_default();
        let has_existing = found.iter().any(|(_, volume)| volume.is_some());
        let mut classes: BTreeMap<&str, (i128, i128)> = BTreeMap::new();
        for (claim, volume) in found {
            let (class, size) = (claim_class(claim).unwrap_or_default(), requested(claim).value());
            let reported = || self.storage.reported_capacity(class, size, node.labels());
            if let Some(volume) = volume {
                let (taken, total) = classes.entry(class).or_default();
                *taken += i128::from(size);
                *total += i128::from(capacity(volume).value());
            } else if !has_existing && let Some(bytes) = reported() {
                let (taken, total) = classes.entry(class).or_default();
                *taken += i128::from(size);
                *total = bytes.into();
            }
        }
        let percent = |(taken, total): (i128, i128)| {
            if taken >= total { 100 } else { (taken * 100 / total.max(1)) as i64 }
        };
        classes.into_values().map(percent).collect()
    }

    fn find(&self, node: &NodeInfo) -> Result<Vec<Found<'a>>, &'static str> {
        let mut found: Vec<Found<'a>> = Vec::with_capacity(self.waiting.len());
        for waiting in &self.waiting {
            let volume = match &waiting.source {
                Source::Made(on) if *on != node.name => return Err(NO_VOLUME),
                Source::Made(_) => None,
                Source::Kept(volume) if !is_reachable(volume, &node.name, node.labels()) => {
                    return Err(NO_VOLUME);
                }
                Source::Kept(volume) => Some(*volume),
                Source::Free(anywhere) => self.free(waiting.claim, anywhere, node, &found),
            };
            found.push((waiting.claim, volume));
        }
        let without = |(_, (_, volume)): &(_, &Found<'_>)| volume.is_none();
        let to_make = self.waiting.iter().zip(&found).filter(without);
        let to_make = to_make.map(|(waiting, _)| (waiting.claim, waiting.class));
        self.storage.can_make(to_make, node.labels())?;
        Ok(found)
    }

    /// Returns the best free volume for the claim on the node, skipping the volumes in `found`, which other claims of the
    /// pod have.
    fn free(
        &self,
        claim: &PersistentVolumeClaim,
        anywhere: &[&'a PersistentVolume],
        node: &NodeInfo,
        found: &[Found<'a>],
    ) -> Option<&'a PersistentVolume> {
        let near = self.storage.free_near(claim, node.labels());
        let candidates = near.chain(anywhere.iter().copied()).filter(|volume| {
            let taken = found.iter().filter_map(|(_, volume)| *volume);
            !taken.map(name_of).any(|taken| taken == name_of(volume))
        });
        let suitable = suitable(claim, candidates);
        let mut candidates = suitable.candidates().iter().copied();
        candidates.find(|volume| is_reachable(volume, &node.name, node.labels()))
    }
}
