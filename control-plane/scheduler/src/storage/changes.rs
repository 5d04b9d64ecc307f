//! Feeds claims, volumes and related objects into the scheduler's cache, and determines which waiting pods each change may help.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::storage::{BIND_COMPLETED, SELECTED_NODE, annotation, claim_class, claim_key, volume_name};
use api_client::{Change, ObjectKey};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};

use super::Storage;
use super::capacities::largest_volume;
use super::volumes::name_of;
use super::waiters::Waiters;
use crate::cache::Cluster;
use crate::cluster_events::ClusterEvents;
use crate::event_handlers::EventHandlers;

/// The waiting pods that a change of a claim or volume may make schedulable.
#[derive(Debug, PartialEq, Eq)]
pub enum Requeue {
    Nobody,
    UsersOf(ObjectKey),
    /// Requeues all pods that are waiting for a change of claims, volumes or other storage objects.
    Everyone,
}

/// Keeps [`Cluster::storage`](crate::cache::Cluster::storage) current.
pub fn watch(handlers: &mut EventHandlers) {
    handlers.watch(|cluster, change| {
        let helped = cluster.storage.claim_changed(change);
        wake(cluster, &helped)
    });
    handlers.watch(|cluster, change| {
        let helped = cluster.storage.volume_changed(change);
        wake(cluster, &helped)
    });
    handlers.watch(|cluster, change| cluster.storage.class_changed(change));
    handlers.watch(|cluster, change| cluster.storage.driver_changed(change));
    handlers.watch(|cluster, change| cluster.storage.csi_node_changed(change));
    handlers.watch(|cluster, change| cluster.storage.capacity_changed(change));
    handlers.watch(|cluster, change| cluster.storage.attachment_changed(change));
    handlers.watch_filtered(Waiters::concerns, |cluster, change| {
        cluster.storage.waiters.pod_changed(change);
        ClusterEvents::NONE
    });
    let is_deleted = |change: &Change<Node>| matches!(change, Change::Deleted(_));
    handlers.watch_filtered(is_deleted, |cluster, change| {
        let name = change.object().metadata.name.as_deref();
        cluster.storage.reserved.node_gone(name.unwrap_or_default());
        ClusterEvents::NONE
    });
}

/// Requeues the unschedulable pods that a change of a storage object may have made schedulable. If `helped` names one claim, the pods that
/// use the claim are requeued directly, and no cluster event is returned. If `helped` covers all waiting pods, the storage event is
/// returned for the caller to broadcast.
fn wake(cluster: &mut Cluster, helped: &Requeue) -> ClusterEvents {
    match helped {
        Requeue::Nobody => ClusterEvents::NONE,
        Requeue::UsersOf(claim) => {
            let pods = cluster.storage.waiters.of(claim).cloned();
            cluster.woken.extend(pods.map(|pod| (pod, ClusterEvents::STORAGE)));
            ClusterEvents::NONE
        }
        Requeue::Everyone => ClusterEvents::STORAGE,
    }
}

impl Storage {
    pub(super) fn claim_changed(&mut self, change: &Change<PersistentVolumeClaim>) -> Requeue {
        let key = ObjectKey::of(change.object().as_ref());
        self.reserved.claim_changed(&key);
        let (old, new) = match change {
            Change::Applied { old, new } => (old, new),
            Change::Deleted(_) => {
                self.claims.remove(&key);
                return Requeue::Nobody;
            }
        };
        self.claims.insert(key.clone(), new.clone());
        if old.as_deref().is_some_and(|old| use_of(old) == use_of(new)) {
            Requeue::Nobody
        } else {
            Requeue::UsersOf(key)
        }
    }

    pub(super) fn volume_changed(&mut self, change: &Change<PersistentVolume>) -> Requeue {
        if let Some(claim) = claim_key(change.object()) {
            self.reserved.claim_changed(&claim);
        }
        let (old, new) = match change {
            Change::Applied { old, new } => (old, new),
            Change::Deleted(last) => {
                self.volumes.remove(name_of(last));
                return Requeue::Nobody;
            }
        };
        self.volumes.set(new);
        if let Some(claim) = old.as_deref().and_then(claim_key) {
            self.reserved.claim_changed(&claim);
        }
        match claim_key(new) {
            Some(claim) => Requeue::UsersOf(claim),
            None => Requeue::Everyone,
        }
    }

    pub(super) fn class_changed(&mut self, change: &Change<StorageClass>) -> ClusterEvents {
        let name = change.object().metadata.name.clone().unwrap_or_default();
        let old = apply(&mut self.classes, name, change);
        storage_if(helps(change, old, |old, new| old.allowed_topologies != new.allowed_topologies))
    }

    pub(super) fn driver_changed(&mut self, change: &Change<CSIDriver>) -> ClusterEvents {
        let name = change.object().metadata.name.clone().unwrap_or_default();
        let old = apply(&mut self.drivers, name, change);
        storage_if(helps(change, old, |old, new| {
            old.spec.storage_capacity != new.spec.storage_capacity
                || old.spec.prevent_pod_scheduling_if_missing != new.spec.prevent_pod_scheduling_if_missing
        }))
    }

    pub(super) fn csi_node_changed(&mut self, change: &Change<CSINode>) -> ClusterEvents {
        let name = change.object().metadata.name.clone().unwrap_or_default();
        let old = apply(&mut self.csi_nodes, name, change);
        storage_if(helps(change, old, |old, new| old.spec.drivers != new.spec.drivers))
    }

    pub(super) fn capacity_changed(&mut self, change: &Change<CSIStorageCapacity>) -> ClusterEvents {
        match change {
            Change::Applied { old, new } => {
                self.capacities.set(old.as_deref(), new);
                let before = old.as_deref().and_then(largest_volume);
                let grew = largest_volume(new) > before;
                storage_if(old.is_none() || grew)
            }
            Change::Deleted(last) => {
                self.capacities.remove(last);
                ClusterEvents::NONE
            }
        }
    }

    pub(super) fn attachment_changed(&mut self, change: &Change<VolumeAttachment>) -> ClusterEvents {
        match change {
            Change::Applied { new, .. } => {
                self.in_use.attach(new);
                ClusterEvents::NONE
            }
            Change::Deleted(last) => {
                self.in_use.detach(last);
                ClusterEvents::DETACHED
            }
        }
    }
}

/// Applies a watch event to the map `known`, and returns the object that was stored under `name` before.
fn apply<K>(known: &mut HashMap<String, Arc<K>>, name: String, change: &Change<K>) -> Option<Arc<K>> {
    match change {
        Change::Applied { new, .. } => known.insert(name, new.clone()),
        Change::Deleted(_) => known.remove(&name),
    }
}

/// Returns whether a watch event may make a pod schedulable. That is so if it adds an object, or if it updates one and `differs` returns
/// true for the `old` and the new object. It is never so for a deletion.
fn helps<K>(change: &Change<K>, old: Option<Arc<K>>, differs: fn(&K, &K) -> bool) -> bool {
    match change {
        Change::Applied { new, .. } => old.is_none_or(|old| differs(&old, new)),
        Change::Deleted(_) => false,
    }
}

fn storage_if(helps: bool) -> ClusterEvents {
    if helps { ClusterEvents::STORAGE } else { ClusterEvents::NONE }
}

/// Returns the properties of a claim that affect the scheduling of its pods, for comparing two versions.
fn use_of(claim: &PersistentVolumeClaim) -> impl PartialEq + '_ {
    let phase = claim.status.as_ref().and_then(|s| s.phase.as_deref());
    (
        volume_name(claim),
        // A claim without one gets the default class when there is one.
        claim_class(claim),
        annotation(&claim.metadata, BIND_COMPLETED).is_some(),
        annotation(&claim.metadata, SELECTED_NODE),
        phase == Some("Lost"),
        &claim.metadata.uid,
    )
}
