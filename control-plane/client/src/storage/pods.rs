//! Finds the PersistentVolumeClaims that a pod uses.
//!
//! Upstream: `staging/src/k8s.io/component-helpers/storage/ephemeral`.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

/// The name of the informer index that finds pods by the PersistentVolumeClaims that they use. [`claim_keys`] computes its keys.
pub const BY_CLAIM: &str = "by claim";

/// Returns the name of each PersistentVolumeClaim that the pod uses, with a flag that is true if the claim belongs to a generic ephemeral
/// volume of the pod.
pub fn claim_names(pod: &Pod) -> impl Iterator<Item = (Cow<'_, str>, bool)> {
    let volumes = pod.spec.iter().filter_map(|s| s.volumes.as_ref()).flatten();
    volumes.filter_map(|volume| {
        if let Some(source) = &volume.persistent_volume_claim {
            return Some((Cow::Borrowed(source.claim_name.as_str()), false));
        }
        volume.ephemeral.as_ref()?;
        let pod = pod.metadata.name.as_deref().unwrap_or_default();
        Some((format!("{pod}-{}", volume.name).into(), true))
    })
}

/// Returns `NAMESPACE/NAME` for every PersistentVolumeClaim that the pod refers to. These are the keys under which an informer indexes the
/// pod by claim.
pub fn claim_keys(pod: &Pod) -> Vec<String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let key = |(claim, _)| format!("{namespace}/{claim}");
    claim_names(pod).map(key).collect()
}

/// Returns whether the claim was created for this pod, as the claim of a generic ephemeral volume must be.
pub fn is_made_for(claim: &PersistentVolumeClaim, pod: &Pod) -> bool {
    let owners = claim.metadata.owner_references.iter().flatten();
    let mut controllers = owners.filter(|owner| owner.controller == Some(true));
    controllers.any(|owner| Some(&owner.uid) == pod.metadata.uid.as_ref())
}
