//! What a pod that a node made itself may hold: nothing by which the node would see other objects of the API.

use api_machinery::{ObjectExt, Referent, go_quote};
use serde_json::Value;

use api_machinery::pod_references;

const NAMED: [(Referent, &str); 3] = [
    (Referent::ServiceAccount, "serviceaccounts"),
    (Referent::Secret, "secrets"),
    (Referent::ConfigMap, "configmaps"),
];

/// Volume sources that name no object of the API but what the search for Secrets finds. Any other source is refused, so
/// that a new one has to be thought about.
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

/// Sources of volumes, and of projected ones, that do: what they name, in upstream's words.
const API_VOLUMES: [(&str, &str); 7] = [
    ("configMap", "configmaps (via configmap volumes)"),
    ("secret", "secrets (via secret volumes)"),
    ("csi", "csidrivers (via CSI volumes)"),
    ("glusterfs", "endpoints (via glusterFS volumes)"),
    ("persistentVolumeClaim", "persistentvolumeclaims"),
    (
        "ephemeral",
        "persistentvolumeclaims (via ephemeral volumes)",
    ),
    ("azureFile", "secrets (via azureFile volumes)"),
];
const API_PROJECTIONS: [(&str, &str); 5] = [
    ("configMap", "configmaps (via projected volumes)"),
    ("secret", "secrets (via projected volumes)"),
    (
        "serviceAccountToken",
        "serviceaccounts (via projected volumes)",
    ),
    ("clusterTrustBundle", "clustertrustbundles"),
    ("podCertificate", "podcertificates"),
];
const PLAIN_PROJECTION: &str = "downwardAPI";

/// The kind of API object that a pod refers to, if there is one.
///
/// # Errors
/// Where it has a volume that is not known.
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
