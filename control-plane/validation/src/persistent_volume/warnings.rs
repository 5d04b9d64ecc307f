//! Warnings about the deprecated fields and storage types of PersistentVolumes.

use api_machinery::{FieldPath, ObjectExt};
use serde_json::Value;

use crate::node_selectors::term_warnings;

pub(super) const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";
const DEPRECATED_ANNOTATIONS: [(&str, &str); 2] = [
    ("volume.beta.kubernetes.io/storage-class", r#"deprecated since v1.8; use "storageClassName" attribute instead"#),
    (MOUNT_OPTIONS, r#"deprecated since v1.31; use "mountOptions" attribute instead"#),
];
/// The deprecated volume sources, each as its field, its name in warnings, and the warning's text.
const DEPRECATED_SOURCES: [(&str, &str, &str); 6] = [
    ("cephfs", "cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("photonPersistentDisk", "photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("scaleIO", "scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("storageos", "storageOS", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("rbd", "rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

pub(super) fn warnings(object: &Value) -> Vec<String> {
    let mut warnings: Vec<String> = DEPRECATED_ANNOTATIONS
        .iter()
        .filter(|(key, _)| object.annotation(key).is_some())
        .map(|(key, message)| format!("metadata.annotations[{key}]: {message}"))
        .collect();
    if object.text(&["spec", "persistentVolumeReclaimPolicy"]) == "Recycle" {
        warnings.push(
            "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended \
         approach is to use dynamic provisioning."
                .to_owned(),
        );
    }
    let terms = ["spec", "nodeAffinity", "required", "nodeSelectorTerms"];
    let path = FieldPath::root("spec.nodeAffinity.required.nodeSelectorTerms");
    for (i, term) in object.list(&terms).iter().enumerate() {
        warnings.extend(term_warnings(term, &path.index(i)));
    }
    let sources = DEPRECATED_SOURCES.iter();
    let sources = sources.filter(|(field, ..)| object.field(&["spec", field]).is_some());
    warnings.extend(sources.map(|(_, shown, message)| format!("spec.{shown}: {message}")));
    warnings
}
