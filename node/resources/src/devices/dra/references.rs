//! Determines which ResourceClaims a pod and its containers refer to, and whether the pod may use them. It does no I/O.
//!
//! Upstream: `staging/src/k8s.io/dynamic-resource-allocation/resourceclaim`.

use k8s_openapi::api::core::v1::{Container, Pod, PodExtendedResourceClaimStatus, PodResourceClaim};
use k8s_openapi::api::resource::v1::ResourceClaim;
use node_core::spec;

use super::ClaimError;

/// A pod's reference to a ResourceClaim.
pub(super) struct Reference<'a> {
    /// The name of the ResourceClaim object.
    pub(super) name: &'a str,
    /// Whether the claim was generated for the pod from a template.
    is_generated: bool,
}

/// A container's use of a ResourceClaim, or of one device request within that claim.
pub(in crate::devices) struct Use<'a> {
    /// The name of the ResourceClaim object.
    pub(in crate::devices) claim: &'a str,
    pub(super) request: Option<&'a str>,
    /// The name under which the container's `allocatedResourcesStatus` lists the ResourceClaim, or `None` if the claim backs an extended
    /// resource.
    pub(super) status_name: Option<String>,
}

fn extended(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

/// Whether the scheduler has met the pod's requests for this extended resource with a ResourceClaim.
pub fn is_backed_by_dra(pod: &Pod, resource: &str) -> bool {
    let mut mappings = extended(pod).into_iter().flat_map(|e| &e.request_mappings);
    mappings.any(|mapping| mapping.resource_name == resource)
}

fn pod_claims(pod: &Pod) -> &[PodResourceClaim] {
    let claims = pod.spec.as_ref().and_then(|s| s.resource_claims.as_deref());
    claims.unwrap_or_default()
}

/// Resolves an entry of the pod's `resourceClaims` to its ResourceClaim. Returns `None` if the pod's status says that no claim is needed.
fn resolve<'a>(pod: &'a Pod, claim: &'a PodResourceClaim) -> Result<Option<Reference<'a>>, ClaimError> {
    let reference = |is_generated| move |name| Reference { name, is_generated };
    if claim.resource_claim_name.is_some() {
        return Ok(claim.resource_claim_name.as_deref().map(reference(false)));
    }
    let statuses = pod.status.iter().flat_map(|s| &s.resource_claim_statuses);
    match statuses.flatten().find(|status| status.name == claim.name) {
        Some(status) => Ok(status.resource_claim_name.as_deref().map(reference(true))),
        None => Err(ClaimError::NotCreated(full_name(pod))),
    }
}

fn full_name(pod: &Pod) -> String {
    format!("{}/{}", spec::namespace(pod), spec::name(pod))
}

/// All claims of the pod, whether a container uses them or not.
pub(super) fn of_pod(pod: &Pod) -> Result<Vec<Reference<'_>>, ClaimError> {
    let mut all = Vec::new();
    for claim in pod_claims(pod) {
        all.extend(resolve(pod, claim)?);
    }
    all.extend(extended(pod).map(|status| Reference { name: &status.resource_claim_name, is_generated: false }));
    Ok(all)
}

pub(super) fn of_container<'a>(pod: &'a Pod, container: &'a Container) -> Vec<Use<'a>> {
    let mut all = Vec::new();
    for used in container.resources.iter().flat_map(|r| &r.claims).flatten() {
        let claim = pod_claims(pod).iter().find(|claim| claim.name == used.name);
        let Some(Ok(Some(reference))) = claim.map(|claim| resolve(pod, claim)) else {
            continue;
        };
        let request = used.request.as_deref().filter(|name| !name.is_empty());
        all.push(Use {
            claim: reference.name,
            request,
            status_name: Some(match request {
                Some(request) => format!("claim:{}/{request}", used.name),
                None => format!("claim:{}", used.name),
            }),
        });
    }
    if let Some(status) = extended(pod) {
        let mappings = status.request_mappings.iter();
        let own = mappings.filter(|mapping| mapping.container_name == container.name);
        all.extend(own.map(|mapping| Use {
            claim: &status.resource_claim_name,
            request: Some(&mapping.request_name),
            status_name: None,
        }));
    }
    all
}

impl Reference<'_> {
    /// Returns an error unless the pod may use the ResourceClaim. The node must check this, since a pod that sets its own node bypasses the
    /// scheduler.
    pub(super) fn check(&self, pod: &Pod, claim: &ResourceClaim) -> Result<(), ClaimError> {
        let uid = spec::uid(pod);
        let mut owners = claim.metadata.owner_references.iter().flatten();
        if self.is_generated && !owners.any(|o| o.uid == uid && o.controller == Some(true)) {
            return Err(ClaimError::NotOwner {
                claim: format!("{}/{}", spec::namespace(pod), self.name),
                pod: full_name(pod),
            });
        }
        let consumers = claim.status.iter().flat_map(|status| &status.reserved_for);
        if !consumers.flatten().any(|consumer| consumer.uid == uid) {
            let claim_uid = claim.metadata.uid.as_deref().unwrap_or_default();
            return Err(ClaimError::NotReserved {
                pod: format!("{} ({uid})", spec::name(pod)),
                claim: format!("{} ({claim_uid})", self.name),
            });
        }
        Ok(())
    }
}
