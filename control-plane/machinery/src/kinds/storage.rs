//! The built-in kinds of the API group `storage.k8s.io`.

use features::{Features, KubernetesVersion};

use super::row::{cluster, namespaced};
use crate::kind::Kind;

const STORAGE: &str = "storage.k8s.io";

pub(super) fn kinds(features: Features) -> Vec<Kind> {
    vec![
        cluster(STORAGE, "CSIDriver", "csidrivers").keeps_generation(),
        cluster(STORAGE, "CSINode", "csinodes").when(features.since(KubernetesVersion::V1_37), Kind::status),
        namespaced(STORAGE, "CSIStorageCapacity", "csistoragecapacities"),
        cluster(STORAGE, "StorageClass", "storageclasses").short(&["sc"]),
        cluster(STORAGE, "VolumeAttachment", "volumeattachments").status(),
        cluster(STORAGE, "VolumeAttributesClass", "volumeattributesclasses").short(&["vac"]),
    ]
}
