//! The PersistentVolumes, indexed by whether they are free or reserved for a claim.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use api_client::ObjectKey;
use api_client::storage::{claim_key, volume_class};
use k8s_openapi::api::core::v1::PersistentVolume;

use super::by_node::{Anchor, ByNode, anchors_of_nodes};

/// All PersistentVolumes, indexed by whether they are free or reserved for a claim.
#[derive(Debug, Default)]
pub struct Volumes {
    by_name: HashMap<String, Arc<PersistentVolume>>,
    /// The volumes without a `claimRef`, by storage class.
    free: HashMap<String, ByNode<PersistentVolume>>,
    /// The names of the reserved PersistentVolumes, keyed by the claim in their `claimRef`.
    kept: HashMap<ObjectKey, BTreeSet<String>>,
}

impl Volumes {
    pub fn get(&self, name: &str) -> Option<&PersistentVolume> {
        self.by_name.get(name).map(AsRef::as_ref)
    }

    /// Returns the volumes of a storage class that have no `claimRef`.
    pub fn free(&self, class: &str) -> Option<&ByNode<PersistentVolume>> {
        self.free.get(class)
    }

    /// Returns the volumes whose `claimRef` names this claim.
    pub fn kept(&self, claim: &ObjectKey) -> impl Iterator<Item = &PersistentVolume> {
        let names = self.kept.get(claim).into_iter().flatten();
        names.filter_map(move |name| self.get(name))
    }

    pub fn set(&mut self, volume: &Arc<PersistentVolume>) {
        let name = name_of(volume);
        self.remove(name);
        match claim_key(volume) {
            Some(claim) => {
                self.kept.entry(claim).or_default().insert(name.to_owned());
            }
            None => {
                let of_class = self.free.entry(volume_class(volume).to_owned());
                of_class.or_default().insert(name, &anchors(volume), volume);
            }
        }
        self.by_name.insert(name.to_owned(), volume.clone());
    }

    pub fn remove(&mut self, name: &str) {
        let Some(volume) = self.by_name.remove(name) else {
            return;
        };
        if let Some(claim) = claim_key(&volume) {
            if let Some(names) = self.kept.get_mut(&claim) {
                names.remove(name);
                if names.is_empty() {
                    self.kept.remove(&claim);
                }
            }
            return;
        }
        let class = volume_class(&volume);
        if let Some(of_class) = self.free.get_mut(class) {
            of_class.remove(name, &anchors(&volume));
            if of_class.is_empty() {
                self.free.remove(class);
            }
        }
    }
}

pub fn name_of(volume: &PersistentVolume) -> &str {
    volume.metadata.name.as_deref().unwrap_or_default()
}

fn anchors(volume: &PersistentVolume) -> Vec<Anchor<'_>> {
    let affinity = volume.spec.as_ref().and_then(|s| s.node_affinity.as_ref());
    anchors_of_nodes(affinity.and_then(|a| a.required.as_ref()))
}
