//! Tracks which unscheduled pods use which claims, so that a change of a claim wakes only its pods.

use std::collections::{BTreeSet, HashMap};

use api_client::storage::claim_names;
use api_client::{Change, ObjectKey};
use k8s_openapi::api::core::v1::Pod;

use super::claims_of;
use crate::changes::node_of;

/// The unscheduled pods that use each claim.
#[derive(Debug, Default)]
pub struct Waiters(HashMap<ObjectKey, BTreeSet<ObjectKey>>);

impl Waiters {
    /// Returns whether [`pod_changed`](Self::pod_changed) has anything to record for this change. It has if the pod uses
    /// PersistentVolumeClaims, which most pods do not, and the pod is new, is deleted, or has started or stopped waiting to be scheduled.
    pub fn concerns(change: &Change<Pod>) -> bool {
        let pod = change.object();
        let is_news = match change {
            Change::Applied { old, .. } => old.as_ref().is_none_or(|old| waits(old) != waits(pod)),
            Change::Deleted(_) => true,
        };
        is_news && claim_names(pod).next().is_some()
    }

    pub fn pod_changed(&mut self, change: &Change<Pod>) {
        let pod = change.object().as_ref();
        let waits = matches!(change, Change::Applied { .. }) && waits(pod);
        for claim in claims_of(pod) {
            let pods = self.0.entry(claim.clone()).or_default();
            if waits {
                pods.insert(ObjectKey::of(pod))
            } else {
                pods.remove(&ObjectKey::of(pod))
            };
            if pods.is_empty() {
                self.0.remove(&claim);
            }
        }
    }

    pub fn of(&self, claim: &ObjectKey) -> impl Iterator<Item = &ObjectKey> {
        self.0.get(claim).into_iter().flatten()
    }
}

fn waits(pod: &Pod) -> bool {
    node_of(pod).is_none()
}
