//! The rules of dynamic resource allocation that the scheduler and the controllers must apply in the same way. This module does no I/O.
//!
//! Upstream: `staging/src/k8s.io/dynamic-resource-allocation/resourceclaim`.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClaim, DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, DeviceToleration,
    ResourceClaim, ResourceClaimConsumerReference,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

/// The finalizer that protects a claim while it holds the scheduler's allocation. The ResourceClaim controller removes it.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// The maximum number of entries in `status.reservedFor`.
const CONSUMERS_LIMIT: usize = 256;

/// Which ResourceClaim an entry of `spec.resourceClaims` stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimName<'a> {
    /// The name of a ResourceClaim that the user created and that the pod's spec names directly.
    Given(&'a str),
    /// The name of a claim that was generated from a template. The pod must be its owner.
    Generated(&'a str),
    /// The claim has yet to be generated from a template.
    Pending,
    /// The pod's status says that this entry of `spec.resourceClaims` needs no ResourceClaim.
    Unneeded,
}

impl<'a> ClaimName<'a> {
    pub fn of(pod: &'a Pod, entry: &'a PodResourceClaim) -> Self {
        if let Some(name) = &entry.resource_claim_name {
            return Self::Given(name);
        }
        let statuses = pod.status.iter();
        let mut statuses = statuses.flat_map(|s| s.resource_claim_statuses.iter().flatten());
        let Some(status) = statuses.find(|status| status.name == entry.name) else {
            return Self::Pending;
        };
        let name = status.resource_claim_name.as_deref();
        name.map_or(Self::Unneeded, Self::Generated)
    }

    pub fn known(self) -> Option<&'a str> {
        match self {
            Self::Given(name) | Self::Generated(name) => Some(name),
            Self::Pending | Self::Unneeded => None,
        }
    }
}

/// Returns the pod's `spec.resourceClaims`.
pub fn pod_claims(pod: &Pod) -> &[PodResourceClaim] {
    let claims = pod.spec.as_ref().and_then(|s| s.resource_claims.as_deref());
    claims.unwrap_or_default()
}

/// The claim that the scheduler made for the pod's extended resources.
pub fn extended_claim_name(pod: &Pod) -> Option<&str> {
    let status = pod.status.as_ref()?;
    let extended = status.extended_resource_claim_status.as_ref()?;
    Some(&extended.resource_claim_name)
}

/// Returns the names of the pod's ResourceClaims, as far as those names are known yet.
pub fn claim_names(pod: &Pod) -> impl Iterator<Item = &str> {
    let entries = pod_claims(pod).iter();
    let named = entries.filter_map(|entry| ClaimName::of(pod, entry).known());
    named.chain(extended_claim_name(pod))
}

/// Returns the owner reference to the pod for which the claim was created, if there is one.
pub fn owning_pod(claim: &ResourceClaim) -> Option<&OwnerReference> {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    owners.find(|o| o.controller == Some(true) && o.kind == "Pod" && o.api_version == "v1")
}

pub fn is_made_for(claim: &ResourceClaim, pod: &Pod) -> bool {
    owning_pod(claim).is_some_and(|owner| pod.metadata.uid.as_ref() == Some(&owner.uid))
}

/// Returns the owner reference that makes the pod the owner of a claim.
pub fn owner_reference(pod: &Pod) -> OwnerReference {
    OwnerReference {
        api_version: "v1".into(),
        kind: "Pod".into(),
        name: pod.metadata.name.clone().unwrap_or_default(),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: None,
    }
}

/// Returns what the claim asks for, `spec.devices`.
pub fn device_claim(claim: &ResourceClaim) -> Option<&DeviceClaim> {
    claim.spec.as_ref()?.devices.as_ref()
}

pub fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

pub fn allocated_devices(allocation: &AllocationResult) -> &[DeviceRequestAllocationResult] {
    let devices = allocation.devices.as_ref();
    let results = devices.and_then(|devices| devices.results.as_deref());
    results.unwrap_or_default()
}

/// Returns the claim's consumers, `status.reservedFor`.
pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    let status = claim.status.as_ref();
    let reserved = status.and_then(|status| status.reserved_for.as_deref());
    reserved.unwrap_or_default()
}

pub fn is_reserved_for(claim: &ResourceClaim, pod: &Pod) -> bool {
    let mut consumers = consumers(claim).iter();
    consumers.any(|consumer| pod.metadata.uid.as_ref() == Some(&consumer.uid))
}

pub fn can_be_reserved(claim: &ResourceClaim) -> bool {
    consumers(claim).len() < CONSUMERS_LIMIT
}

/// Adds the pod to the claim's consumers.
pub fn reserve_for(claim: &mut ResourceClaim, pod: &Pod) {
    let status = claim.status.get_or_insert_default();
    let consumers = status.reserved_for.get_or_insert_default();
    consumers.push(ResourceClaimConsumerReference {
        api_group: None,
        resource: "pods".into(),
        name: pod.metadata.name.clone().unwrap_or_default(),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
    });
}

/// Returns whether the toleration tolerates the device taint. The rules are the same as for node taints.
pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    use k8s_openapi::api::core::v1::{Taint, Toleration};
    let toleration = Toleration {
        effect: toleration.effect.clone(),
        key: toleration.key.clone(),
        operator: toleration.operator.clone(),
        toleration_seconds: None,
        value: toleration.value.clone(),
    };
    let taint =
        Taint { effect: taint.effect.clone(), key: taint.key.clone(), time_added: None, value: taint.value.clone() };
    corev1_helpers::tolerates(&toleration, &taint)
}

/// Returns whether the rule taints a device. A rule without a selector taints none, and one with an empty selector taints all.
pub fn rule_selects(rule: &DeviceTaintRule, driver: &str, pool: &str, device: &str) -> bool {
    let allows = |wanted: &Option<String>, actual: &str| wanted.as_deref().is_none_or(|wanted| wanted == actual);
    rule.spec.device_selector.as_ref().is_some_and(|selector| {
        allows(&selector.driver, driver) && allows(&selector.pool, pool) && allows(&selector.device, device)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn device_taint_rule_selects_the_devices_that_match_all_fields_of_its_selector() {
        let table = [
            (json!(null), false),
            (json!({}), true),
            (json!({"driver": "a", "pool": "b", "device": "c"}), true),
            (json!({"driver": "x"}), false),
            (json!({"driver": "a", "pool": "x"}), false),
            (json!({"device": "x"}), false),
        ];
        for (selector, expected) in table {
            let rule = serde_json::from_value(json!({"metadata": {}, "spec": {"deviceSelector": selector}})).unwrap();
            assert_eq!(rule_selects(&rule, "a", "b", "c"), expected, "{selector}");
        }
    }
}
