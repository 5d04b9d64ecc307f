//! Admission checks of the features that a pod needs from the operating system and the runtime. They do no I/O.
//!
//! Upstream: `pkg/kubelet/lifecycle/predicate.go`, `pkg/kubelet/lifecycle/handlers.go`.

use k8s_openapi::api::core::v1::{AppArmorProfile, Pod};
use node_core::spec;

use super::{AdmitAttributes, Rejection};

const SYSTEM: &str = "linux";
const SYSTEM_LABEL: &str = "kubernetes.io/os";

pub(super) fn system(pod: &Pod, _: &AdmitAttributes<'_>) -> Result<(), Rejection> {
    let label = pod.metadata.labels.as_ref();
    if label.is_some_and(|l| l.get(SYSTEM_LABEL).is_some_and(|os| os != SYSTEM)) {
        return Err(Rejection::new(
            "PodOSSelectorNodeLabelDoesNotMatch",
            "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label",
        ));
    }
    let requested = pod.spec.as_ref().and_then(|s| s.os.as_ref());
    if requested.is_some_and(|os| os.name != SYSTEM) {
        return Err(Rejection::new("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS"));
    }
    Ok(())
}

/// Rejects a pod with `supplementalGroupsPolicy: Strict` if the runtime does not support it, since only the runtime can leave out the
/// image's groups.
pub(super) fn groups(pod: &Pod, attributes: &AdmitAttributes<'_>) -> Result<(), Rejection> {
    let context = spec::security_context(pod);
    let strict = context.and_then(|c| c.supplemental_groups_policy.as_deref()) == Some("Strict");
    if strict && attributes.runtime_features.supplemental_groups_policy != Some(true) {
        return Err(Rejection::new(
            "SupplementalGroupsPolicyNotSupported",
            "SupplementalGroupsPolicy=Strict is not supported in this node",
        ));
    }
    Ok(())
}

pub(super) fn app_armor(pod: &Pod, attributes: &AdmitAttributes<'_>) -> Result<(), Rejection> {
    let reject = |why: &str| {
        let message = format!("Cannot enforce AppArmor: {why}");
        Err(Rejection::new("AppArmor", message))
    };
    let of_pod = spec::security_context(pod).and_then(|c| c.app_armor_profile.clone());
    let of_containers = spec::every_container(pod).filter_map(|c| spec::app_armor_profile(pod, &c));
    let profiles: Vec<AppArmorProfile> = of_pod.into_iter().chain(of_containers).collect();
    if profiles.iter().all(|p| p.type_ == "Unconfined") {
        return Ok(());
    }
    if !attributes.app_armor {
        return reject("AppArmor is not enabled on the host");
    }
    let nameless = |p: &AppArmorProfile| {
        let name = p.localhost_profile.as_deref().unwrap_or_default();
        p.type_ == "Localhost" && name.trim().is_empty()
    };
    if profiles.iter().any(nameless) {
        return reject("invalid empty AppArmor profile name");
    }
    Ok(())
}
