//! Finds the ConfigMaps, Secrets and PersistentVolumeClaims that a pod's spec refers to. It does no I/O.
//!
//! Upstream: `pkg/api/v1/pod/util.go`.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;

use crate::spec;
use crate::spec::claim_name;

/// The names of the objects that a pod refers to, all in the pod's own namespace.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References {
    pub config_maps: BTreeSet<String>,
    pub secrets: BTreeSet<String>,
    pub claims: BTreeSet<String>,
    /// Whether a volume projects ClusterTrustBundles, which are cluster-scoped and may be selected by labels.
    pub has_trust_bundles: bool,
}

/// Returns the names of all ConfigMaps, Secrets and claims that the pod refers to.
pub fn references(pod: &Pod) -> References {
    let mut found = References::default();
    for container in spec::every_container(pod) {
        for from in container.env_from.iter().flatten() {
            found.config_maps.extend(from.config_map_ref.as_ref().map(|r| r.name.clone()));
            found.secrets.extend(from.secret_ref.as_ref().map(|r| r.name.clone()));
        }
        for source in container.env.iter().flatten().filter_map(|v| v.value_from.as_ref()) {
            found.config_maps.extend(source.config_map_key_ref.as_ref().map(|r| r.name.clone()));
            found.secrets.extend(source.secret_key_ref.as_ref().map(|r| r.name.clone()));
        }
    }
    for volume in spec::volumes(pod) {
        found.claims.extend(claim_name(pod, volume));
        found.config_maps.extend(volume.config_map.as_ref().map(|v| v.name.clone()));
        found.secrets.extend(volume.secret.as_ref().and_then(|v| v.secret_name.clone()));
        for source in volume.projected.iter().flat_map(|p| p.sources.iter().flatten()) {
            found.config_maps.extend(source.config_map.as_ref().map(|s| s.name.clone()));
            found.secrets.extend(source.secret.as_ref().map(|s| s.name.clone()));
            found.has_trust_bundles |= source.cluster_trust_bundle.is_some();
        }
    }
    let pull = pod.spec.iter().flat_map(|s| s.image_pull_secrets.iter().flatten());
    found.secrets.extend(pull.map(|r| r.name.clone()));
    found.secrets.remove("");
    found.config_maps.remove("");
    found
}
