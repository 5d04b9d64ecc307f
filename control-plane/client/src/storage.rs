//! Pure rules for claims and volumes: which are bound to each other, and which volume matches which claim.
//!
//! The binder uses them for claims that bind immediately, and the scheduler for claims that wait for a pod, so that both agree. This module
//! uses no informer and writes nothing.
//!
//! Upstream: `staging/src/k8s.io/component-helpers/storage/volume`.

pub mod local;
mod names;
mod pods;
mod suitable;

use std::collections::BTreeMap;

use api_machinery::Quantity;
use corev1_helpers::node_selector_matches;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::ObjectKey;

pub use names::*;
pub use pods::{BY_CLAIM, claim_keys, claim_names, is_made_for};
pub use suitable::{MatchingVolumes, VolumeMismatch, fit, is_of_same_mode, suitable};

/// The annotation's value, where the object has it.
pub fn annotation<'a>(metadata: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

/// Returns the StorageClass that a claim names: `Some("")` if it wants a volume without a class, and `None` if it does not say.
pub fn claim_class(claim: &PersistentVolumeClaim) -> Option<&str> {
    let named = || claim.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&claim.metadata, BETA_STORAGE_CLASS).or_else(named)
}

/// The StorageClass of a volume; empty where it has none.
pub fn volume_class(volume: &PersistentVolume) -> &str {
    let named = || volume.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&volume.metadata, BETA_STORAGE_CLASS).or_else(named).unwrap_or_default()
}

/// The volume that a claim is bound to, or that it asks for by name.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    let name = claim.spec.as_ref()?.volume_name.as_deref();
    name.filter(|name| !name.is_empty())
}

/// Returns the volume's `status.phase`, which is empty until it is first set.
pub fn volume_phase(volume: &PersistentVolume) -> &str {
    let status = volume.status.as_ref();
    status.and_then(|s| s.phase.as_deref()).unwrap_or_default()
}

/// Returns whether the volume is Released and being deleted. Such a volume is not bound again, even if its claim is recreated with the same
/// UID.
pub fn is_leaving(volume: &PersistentVolume) -> bool {
    volume.metadata.deletion_timestamp.is_some() && volume_phase(volume) == "Released"
}

/// Returns the volume's reclaim policy, which decides what happens to it after its claim is deleted.
pub fn reclaim_policy(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|s| s.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or_default()
}

/// Returns whether the binding of the claim to its volume is complete, so that a pod may use the volume.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim).is_some() && annotation(&claim.metadata, BIND_COMPLETED).is_some()
}

/// The size that a claim asks for.
pub fn requested(claim: &PersistentVolumeClaim) -> Quantity {
    let resources = claim.spec.as_ref().and_then(|s| s.resources.as_ref());
    storage_of(resources.and_then(|r| r.requests.as_ref()))
}

/// The size of a volume.
pub fn capacity(volume: &PersistentVolume) -> Quantity {
    storage_of(volume.spec.as_ref().and_then(|s| s.capacity.as_ref()))
}

/// The amount of `storage` in a list of resources; zero where it is absent.
pub fn storage_of(resources: Option<&BTreeMap<String, ApiQuantity>>) -> Quantity {
    let amount = resources.and_then(|r| r.get("storage"));
    amount.and_then(|amount| Quantity::parse(&amount.0).ok()).unwrap_or(Quantity::ZERO)
}

/// Whether claims of the class are bound only when a pod needs them.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some(WAIT_FOR_FIRST_CONSUMER)
}

/// Returns whether the StorageClass is a default class, which claims without a class may get.
pub fn is_default_class(class: &StorageClass) -> bool {
    let names = api_machinery::DEFAULT_STORAGE_CLASS_MARKS;
    names.iter().any(|name| annotation(&class.metadata, name) == Some("true"))
}

/// Returns whether the volume is reserved for the claim or bound to it. A volume that a user reserved has no claim UID yet.
pub fn is_reserved(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(reference) = claim_ref(volume) else {
        return false;
    };
    let uid = reference.uid.as_deref().filter(|uid| !uid.is_empty());
    reference.name == claim.metadata.name
        && reference.namespace == claim.metadata.namespace
        && (uid.is_none() || uid == claim.metadata.uid.as_deref())
}

/// Returns the reference to the claim for which a volume is reserved or to which it is bound.
pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Returns the informer key of the claim for which a volume is reserved or to which it is bound.
pub fn claim_key(volume: &PersistentVolume) -> Option<ObjectKey> {
    let reference = claim_ref(volume)?;
    let part = |part: &Option<String>| part.clone().unwrap_or_default();
    Some(ObjectKey::new(part(&reference.namespace), part(&reference.name)))
}

/// Whether the node with this name and these labels can use the volume.
pub fn is_reachable(volume: &PersistentVolume, node_name: &str, node_labels: &BTreeMap<String, String>) -> bool {
    let affinity = volume.spec.as_ref().and_then(|s| s.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    required.is_none_or(|selector| node_selector_matches(selector, node_name, node_labels))
}

/// Returns the volume updated to be bound to the claim, or `None` if it already is.
pub fn bind(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<PersistentVolume> {
    let is_reserved = is_reserved(volume, claim);
    if is_reserved && claim_ref(volume).is_some_and(|r| r.uid == claim.metadata.uid) {
        return None;
    }
    let mut bound = volume.clone();
    bound.spec.get_or_insert_default().claim_ref = Some(ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        resource_version: claim.metadata.resource_version.clone(),
        field_path: None,
    });
    if !is_reserved {
        let annotations = bound.metadata.annotations.get_or_insert_default();
        annotations.insert(BOUND_BY_CONTROLLER.into(), "yes".into());
    }
    Some(bound)
}

#[cfg(test)]
mod tests;
