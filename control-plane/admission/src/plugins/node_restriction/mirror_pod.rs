//! Restricts mirror pods, which a node creates itself: they must not refer to API objects, to which the node would gain access.

use api_machinery::{ObjectExt, Referent, go_quote};
use serde_json::Value;

use api_machinery::pod_references;

const NAMED: [(Referent, &str); 3] =
    [(Referent::ServiceAccount, "serviceaccounts"), (Referent::Secret, "secrets"), (Referent::ConfigMap, "configmaps")];

/// The volume sources that a mirror pod may use, because they need no API object. Some of them can also refer to a Secret, which is checked
/// separately. Any source that is not listed is rejected, so that a newly added one has to be reviewed first.
const PLAIN_VOLUMES: [&str; 24] = [
    "awsElasticBlockStore",
    "azureDisk",
    "cephfs",
    "cinder",
    "downwardAPI",
    "emptyDir",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "hostPath",
    "image",
    "iscsi",
    "nfs",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
    // No source, but a field of every volume.
    "name",
    // Looked into below.
    "projected",
];

/// The volume sources that refer to API objects. Each is paired with the words in which upstream's error message names those objects.
const API_VOLUMES: [(&str, &str); 7] = [
    ("configMap", "configmaps (via configmap volumes)"),
    ("secret", "secrets (via secret volumes)"),
    ("csi", "csidrivers (via CSI volumes)"),
    ("glusterfs", "endpoints (via glusterFS volumes)"),
    ("persistentVolumeClaim", "persistentvolumeclaims"),
    ("ephemeral", "persistentvolumeclaims (via ephemeral volumes)"),
    ("azureFile", "secrets (via azureFile volumes)"),
];
const API_PROJECTIONS: [(&str, &str); 5] = [
    ("configMap", "configmaps (via projected volumes)"),
    ("secret", "secrets (via projected volumes)"),
    ("serviceAccountToken", "serviceaccounts (via projected volumes)"),
    ("clusterTrustBundle", "clustertrustbundles"),
    ("podCertificate", "podcertificates"),
];
const PLAIN_PROJECTION: &str = "downwardAPI";

/// Returns the words, such as `secrets`, with which an error message names an API object that the pod refers to, or `None` if the pod
/// refers to no API object.
///
/// # Errors
///
/// Fails if the pod has a volume of an unknown type.
pub fn api_reference(pod: &Value) -> Result<Option<&'static str>, String> {
    for (referent, kind) in NAMED {
        if pod_references(referent).any(pod, &mut |_| true) {
            return Ok(Some(kind));
        }
    }
    if !pod.list(&["spec", "resourceClaims"]).is_empty() {
        return Ok(Some("resourceclaims"));
    }
    for volume in pod.list(&["spec", "volumes"]) {
        if let Some(kind) = volume_reference(volume)? {
            return Ok(Some(kind));
        }
    }
    Ok(None)
}

fn volume_reference(volume: &Value) -> Result<Option<&'static str>, String> {
    let name = || go_quote(volume.text(&["name"]));
    for (source, _) in volume.as_object().into_iter().flatten() {
        if let Some((_, kind)) = API_VOLUMES.iter().find(|(known, _)| known == source) {
            return Ok(Some(kind));
        }
        if !PLAIN_VOLUMES.contains(&source.as_str()) {
            return Err(format!("unknown volume type for volume  {}", name()));
        }
    }
    let sources = volume.list(&["projected", "sources"]).iter();
    for (source, _) in sources.filter_map(Value::as_object).flatten() {
        if let Some((_, kind)) = API_PROJECTIONS.iter().find(|(known, _)| known == source) {
            return Ok(Some(kind));
        }
        if source != PLAIN_PROJECTION {
            return Err(format!("unknown source for projected volume {}", name()));
        }
    }
    Ok(None)
}
