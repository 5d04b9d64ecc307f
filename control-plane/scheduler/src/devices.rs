//! The scheduler's state for dynamic resource allocation: the available devices, the claims, and the pods that wait for each claim.
//!
//! `inventory` has the slices and classes, `claims` has the completed and in-flight allocations, and `allocator` finds devices for claims
//! on one node. None of this does I/O, and the state is empty in a cluster without devices.
//!
//! Upstream: `pkg/scheduler/framework/plugins/dynamicresources/dra_manager.go`.

mod allocator;
mod binding_conditions;
mod claims;
mod extended;
mod inventory;
mod pod_claims;
mod selectors;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::{BTreeSet, HashMap};

use api_client::devices::{owning_pod, pod_claims};
use api_client::{Change, ObjectKey};
use features::Gate;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice};

pub use allocator::Steps;
pub use binding_conditions::BindingState;
pub use claims::{Sent, WriteLock, version};
pub use pod_claims::{Fit, NOT_ON_NODE, PodClaims, Unfit, are_generated, is_available_on};

use crate::cache::Cluster;
use crate::changes::node_of;
use crate::cluster_events::ClusterEvents;
use crate::event_handlers::EventHandlers;

/// The scheduler's state for dynamic resource allocation: the available devices, the claims, and the pods that wait for them.
#[derive(Debug, Default)]
pub struct Devices {
    pub inventory: inventory::Inventory,
    pub claims: claims::Claims,
    /// The keys of the unscheduled pods, indexed by the ResourceClaims that they name. Claims generated from a template need no entry,
    /// because such a claim has its pod as its owner.
    waiters: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
}

pub fn watch(handlers: &mut EventHandlers) {
    handlers.watch(slice_changed);
    handlers.watch(class_changed);
    handlers.watch(claim_changed);
    handlers.watch_filtered(has_claims, pod_changed);
    if handlers.features.enabled(Gate::DRADeviceTaintRules) {
        handlers.watch(rule_changed);
    }
}

fn rule_changed(cluster: &mut Cluster, change: &Change<DeviceTaintRule>) -> ClusterEvents {
    cluster.devices.inventory.rule_changed(change);
    match change {
        Change::Applied { old, new } if old.as_ref().is_none_or(|old| old.spec == new.spec) => ClusterEvents::NONE,
        _ => ClusterEvents::DEVICES,
    }
}

fn slice_changed(cluster: &mut Cluster, change: &Change<ResourceSlice>) -> ClusterEvents {
    cluster.devices.inventory.slice_changed(change);
    // Also one that goes: its pool may have had one too many.
    ClusterEvents::DEVICES
}

fn class_changed(cluster: &mut Cluster, change: &Change<DeviceClass>) -> ClusterEvents {
    cluster.devices.inventory.class_changed(change);
    // Classes decide which extended resources a node must have itself.
    cluster.invalidate_nodes();
    ClusterEvents::DEVICES.or(ClusterEvents::NODE_ALLOCATABLE)
}

fn claim_changed(cluster: &mut Cluster, change: &Change<ResourceClaim>) -> ClusterEvents {
    let claim = change.object().as_ref();
    let key = ObjectKey::of(claim);
    let claims = &mut cluster.devices.claims;
    let before = claims.held(&key).cloned();
    let after = match change {
        Change::Applied { new, .. } => {
            claims.apply(new.clone());
            claims.held(&key)
        }
        Change::Deleted(_) => {
            claims.remove(&key);
            None
        }
    };
    let frees = before.is_some_and(|before| after.is_none_or(|now| now.devices != before.devices));
    let owner = owning_pod(claim).map(|pod| ObjectKey::new(&key.namespace, &pod.name));
    let waiters = cluster.devices.waiters.get(&key).into_iter().flatten();
    let pods = waiters.cloned().chain(owner);
    cluster.woken.extend(pods.map(|pod| (pod, ClusterEvents::DEVICES)));
    if frees { ClusterEvents::DEVICES } else { ClusterEvents::NONE }
}

fn has_claims(change: &Change<Pod>) -> bool {
    let old = match change {
        Change::Applied { old, .. } => old.as_ref(),
        Change::Deleted(_) => None,
    };
    let mut forms = old.into_iter().chain([change.object()]);
    forms.any(|pod| node_of(pod).is_none() && !pod_claims(pod).is_empty())
}

fn pod_changed(cluster: &mut Cluster, change: &Change<Pod>) -> ClusterEvents {
    let key = ObjectKey::of(change.object().as_ref());
    let named = |pod: &Pod| -> Vec<ObjectKey> {
        let entries = pod_claims(pod).iter().filter(|_| node_of(pod).is_none());
        let names = entries.filter_map(|entry| entry.resource_claim_name.as_ref());
        names.map(|name| ObjectKey::new(&key.namespace, name)).collect()
    };
    let (old, new) = match change {
        Change::Applied { old, new } => (old.as_deref(), Some(new.as_ref())),
        Change::Deleted(old) => (Some(old.as_ref()), None),
    };
    let waiters = &mut cluster.devices.waiters;
    for claim in old.into_iter().flat_map(named) {
        let pods = waiters.entry(claim.clone()).or_default();
        pods.remove(&key);
        if pods.is_empty() {
            waiters.remove(&claim);
        }
    }
    for claim in new.into_iter().flat_map(named) {
        waiters.entry(claim).or_default().insert(key.clone());
    }
    ClusterEvents::NONE
}
