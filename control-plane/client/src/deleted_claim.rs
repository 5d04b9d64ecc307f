//! Determines what happened to the data of a deleted claim, and how to recreate the claim to get the data back.
//!
//! A claim whose data still exists keeps `spec.volumeName`. No provisioner creates a volume for such a claim, so it gets its old data or
//! stays Pending. This module writes nothing.

use std::fmt::{self, Display, Formatter};

use api_machinery::{SignedDuration, Status, Timestamp};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Client;
use crate::storage::{self, local};

/// The annotations that the volume binder and the scheduler set on a PersistentVolumeClaim. They set them again if a deleted claim is
/// recreated.
const BINDING: [&str; 5] = [
    storage::BIND_COMPLETED,
    storage::BOUND_BY_CONTROLLER,
    storage::SELECTED_NODE,
    storage::STORAGE_PROVISIONER,
    storage::BETA_STORAGE_PROVISIONER,
];

/// How long to wait for a Node to report whether it keeps the data of a deleted local PersistentVolume. The PersistentVolume is not removed
/// until the report arrives, which usually takes about a second. After this timeout the node is considered down.
const REPORT_TIMEOUT: SignedDuration = SignedDuration::from_secs(5);

/// The state of a claim's PersistentVolume at the time the claim was deleted. The claim does not record it, and the volume may have been
/// deleted too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FormerVolume {
    /// The name of the node on which the volume was stored, if it was a local volume.
    node: Option<String>,
    is_retained: bool,
}

impl FormerVolume {
    /// Extracts the state of `volume`. Returns `None` unless it is bound to the claim with the UID `claim_uid`.
    pub fn of(volume: &Value, claim_uid: &str) -> Option<Self> {
        let volume = PersistentVolume::deserialize(volume).ok()?;
        (storage::claim_ref(&volume)?.uid.as_deref() == Some(claim_uid)).then(|| Self {
            node: local::node_of(&volume).map(str::to_owned),
            is_retained: storage::reclaim_policy(&volume) == "Retain",
        })
    }
}

/// The state of a deleted claim's data. `Display` formats it as a sentence for an undo plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimData {
    /// The claim had no volume.
    Unbound,
    /// The claim's PersistentVolume still exists, and will be bound to the claim again.
    Retained { volume: String },
    /// The claim's local volume is being deleted, and the node is about to report whether it keeps the data.
    Deleting,
    /// The deleted claim's local volume is kept on `node` until the time `until`, which is in RFC 3339 format.
    Kept { node: String, until: String },
    /// The claim's local volume is still on `node`, but has lost its PersistentVolume.
    Orphaned { node: String },
    /// The deleted claim's data may still exist, but its PersistentVolume was deleted or given to another claim.
    Unavailable { volume: String },
    /// The volume was deleted with its data.
    Gone,
}

impl Display for ClaimData {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unbound => f.write_str("it had no volume"),
            Self::Retained { volume } => {
                write!(f, "its data is retained in PersistentVolume {volume}")
            }
            Self::Deleting => f.write_str("its volume is still being deleted"),
            Self::Kept { node, until } => {
                write!(f, "its data is kept on node {node} until {until}")
            }
            Self::Orphaned { node } => write!(f, "its data is still on node {node}, and gets the policy Retain"),
            Self::Unavailable { volume } => write!(
                f,
                "its PersistentVolume {volume} was deleted or has another claim; the claim stays Pending until that volume is available"
            ),
            Self::Gone => f.write_str("its data is gone; the claim gets a new volume"),
        }
    }
}

/// Returns where the data of the `deleted` claim is, and the claim object to create in order to restore it with its old UID.
///
/// # Errors
///
/// Fails if `deleted` is not a claim, or if `client` cannot list PersistentVolumes and Nodes.
pub async fn recover_claim(
    client: &Client,
    deleted: &Value,
    former: &FormerVolume,
) -> Result<(ClaimData, Value), Status> {
    let claim = PersistentVolumeClaim::deserialize(deleted)
        .map_err(|error| Status::internal_error(format!("invalid deleted claim: {error}")))?;
    let Some(name) = storage::volume_name(&claim) else {
        let data = ClaimData::Unbound;
        let claim = to_create(deleted, &data, None);
        return Ok((data, claim));
    };
    // In this order: a PersistentVolume is deleted only after its Node has said what it keeps.
    let volume = client.list_one::<PersistentVolume>(None, name).await?;
    let node = match &volume {
        Some(volume) => local::node_of(volume),
        None => former_node(&claim, former),
    };
    let found = volume.as_ref().and_then(|found| in_volume(&claim, found, Timestamp::now()));
    let data = match (found, node) {
        (Some(data), _) => data,
        (None, Some(node)) => {
            let node = client.list_one::<Node>(None, node).await?;
            without_volume(&claim, former, node.as_ref())
        }
        (None, None) => without_volume(&claim, former, None),
    };
    let claim = to_create(deleted, &data, node);
    Ok((data, claim))
}

/// Returns the name of the node that had the deleted claim's local volume. Only that node is trusted when it reports that the data still
/// exists. Otherwise, any node could attract the claim's pods by reporting that it has the data.
fn former_node<'a>(claim: &'a PersistentVolumeClaim, former: &'a FormerVolume) -> Option<&'a str> {
    let annotation = |name| storage::annotation(&claim.metadata, name);
    let is_local = annotation(storage::STORAGE_PROVISIONER) == Some(local::DRIVER);
    let selected = annotation(storage::SELECTED_NODE).filter(|_| is_local);
    former.node.as_deref().or(selected)
}

/// Returns what has become of a deleted claim's data, such as retained or gone, given the claim's former PersistentVolume `found`, which
/// still exists. Returns `None` if that volume is about to disappear.
fn in_volume(claim: &PersistentVolumeClaim, found: &PersistentVolume, now: Timestamp) -> Option<ClaimData> {
    let volume = found.metadata.name.clone().unwrap_or_default();
    let is_own = storage::is_reserved(found, claim);
    let is_local = local::node_of(found).is_some();
    let has_provisioner = storage::annotation(&found.metadata, storage::PROVISIONED_BY).is_some();
    let deleted = found.metadata.deletion_timestamp.as_ref();
    let is_recent = deleted.is_some_and(|at| now.duration_since(at.0).abs() < REPORT_TIMEOUT);
    match storage::reclaim_policy(found) {
        "Recycle" => Some(ClaimData::Gone),
        _ if !is_own && storage::claim_ref(found).is_some() => Some(ClaimData::Unavailable { volume }),
        // Another driver may be deleting the data at this moment.
        "Delete" if is_own && has_provisioner && !is_local => Some(ClaimData::Gone),
        "Delete" if is_local && is_recent => Some(ClaimData::Deleting),
        // The provisioner moves the data back if the node has put it aside meanwhile.
        "Delete" if is_own && has_provisioner => Some(ClaimData::Retained { volume }),
        _ if deleted.is_some() => None,
        _ => Some(ClaimData::Retained { volume }),
    }
}

/// Returns the state of a deleted claim's data, such as kept on a node or gone, when its PersistentVolume no longer exists. `node` is the
/// node that had the volume, if the volume was local.
fn without_volume(claim: &PersistentVolumeClaim, former: &FormerVolume, node: Option<&Node>) -> ClaimData {
    let uid = claim.metadata.uid.as_deref().unwrap_or_default();
    if let Some(node) = node
        && let Some(until) = local::kept_until(node, uid)
    {
        return ClaimData::Kept { node: node.metadata.name.clone().unwrap_or_default(), until: until.to_owned() };
    }
    let volume = storage::volume_name(claim).unwrap_or_default().to_owned();
    if let Some(node) = node.filter(|node| local::has_used(node, &format!("pvc-{uid}"))) {
        return ClaimData::Orphaned { node: node.metadata.name.clone().unwrap_or_default() };
    }
    let is_gone = match storage::annotation(&claim.metadata, storage::STORAGE_PROVISIONER) {
        // A Node that is missing, or has just registered again, may still turn out to have the data.
        Some(local::DRIVER) => node.is_some_and(|node| {
            storage::annotation(&node.metadata, local::CAPACITY).is_some() && !local::has_used(node, &volume)
        }),
        provisioner => provisioner.is_some() && !former.is_retained,
    };
    if is_gone { ClaimData::Gone } else { ClaimData::Unavailable { volume } }
}

/// Builds the PersistentVolumeClaim that is created to restore the `deleted` one. If the claim had a local volume, `node` names the node on
/// which that volume is or was stored.
fn to_create(deleted: &Value, data: &ClaimData, node: Option<&str>) -> Value {
    let mut claim = deleted.clone();
    let mut remove = |parent: &str, names: &[&str]| {
        if let Some(Value::Object(fields)) = claim.pointer_mut(parent) {
            fields.retain(|name, _| !names.contains(&name.as_str()));
        }
    };
    remove("", &["status"]);
    if matches!(data, ClaimData::Gone | ClaimData::Unbound) {
        remove("/metadata/annotations", &BINDING);
        remove("/spec", &["volumeName"]);
        return claim;
    }
    remove("/metadata/annotations", &[storage::BIND_COMPLETED]);
    if let Some(node) = node {
        let annotations = &mut claim["metadata"]["annotations"];
        annotations[storage::STORAGE_PROVISIONER] = local::DRIVER.into();
        annotations[storage::SELECTED_NODE] = node.into();
    }
    claim
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn deleted() -> Value {
        json!({"metadata": {"name": "c", "namespace": "ns", "uid": "u", "annotations": {
            storage::BIND_COMPLETED: "yes", storage::STORAGE_PROVISIONER: local::DRIVER, storage::SELECTED_NODE: "first", "own": "x"}},
            "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}})
    }

    #[test]
    fn location_of_a_deleted_claims_data_is_derived_from_its_remaining_persistent_volume() {
        let check = |policy: &str, change: Value, expect: Option<ClaimData>| {
            let mut volume = json!({"metadata": {"name": "v", "annotations": {storage::PROVISIONED_BY: "any"}},
                "spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": {"name": "c", "namespace": "ns", "uid": "u"}}});
            json_patch::merge(&mut volume, &change);
            let volume = serde_json::from_value(volume).expect("a volume");
            let claim = serde_json::from_value(deleted()).expect("a claim");
            let now = "2026-01-01T00:01:00Z".parse().expect("a time");
            assert_eq!(in_volume(&claim, &volume, now), expect, "{policy} {change}");
        };
        let retained = || Some(ClaimData::Retained { volume: "v".into() });
        check("Retain", json!({}), retained());
        check("Retain", json!({"spec": {"claimRef": null}}), retained());
        let taken = Some(ClaimData::Unavailable { volume: "v".into() });
        check("Retain", json!({"spec": {"claimRef": {"uid": "w"}}}), taken);
        let deleting = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        check("Retain", deleting, None);
        check("Recycle", json!({}), Some(ClaimData::Gone));
        check("Delete", json!({}), Some(ClaimData::Gone));
        let by_hand = json!({"metadata": {"annotations": null}});
        check("Delete", by_hand, retained());
        let mut local = json!({"spec": {"csi": {"driver": local::DRIVER, "volumeHandle": "v"}, "nodeAffinity": {"required": {
            "nodeSelectorTerms": [{"matchExpressions": [{"key": local::HOSTNAME, "operator": "In", "values": ["n"]}]}]}}}});
        check("Delete", local.clone(), retained());
        local["metadata"] = json!({"deletionTimestamp": "2026-01-01T00:00:59Z"});
        check("Delete", local.clone(), Some(ClaimData::Deleting));
        local["metadata"] = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        check("Delete", local, retained());
    }

    #[test]
    fn undoing_a_pvc_deletion_takes_the_node_and_reclaim_policy_from_the_pvcs_former_volume() {
        let check = |driver: &str, policy: &str, node: Option<&str>, expect: &str| {
            let volume = json!({"metadata": {}, "spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": {"uid": "u"},
                "csi": {"driver": driver, "volumeHandle": "v"}, "nodeAffinity": {"required": {
                "nodeSelectorTerms": [{"matchExpressions": [{"key": local::HOSTNAME, "operator": "In", "values": ["n"]}]}]}}}});
            assert_eq!(FormerVolume::of(&volume, "another"), None);
            let former = FormerVolume::of(&volume, "u").expect("it is bound");
            let mut claim = deleted();
            claim["metadata"]["annotations"] = json!({storage::STORAGE_PROVISIONER: driver});
            let claim = serde_json::from_value(claim).expect("a claim");
            assert_eq!(former_node(&claim, &former), node);
            let data = without_volume(&claim, &former, None);
            assert!(data.to_string().contains(expect), "{data}");
        };
        check(local::DRIVER, "Delete", Some("n"), "stays Pending");
        check("example.com", "Retain", None, "stays Pending");
        check("example.com", "Delete", None, "is gone");
    }

    #[test]
    fn restored_claim_gets_a_new_volume_only_if_the_data_of_its_old_volume_is_gone() {
        let check = |annotations: Value, expect: &str, volume: Value, node: Value| {
            let found = json!({"metadata": {"name": "n", "annotations": annotations}});
            let found = serde_json::from_value(found).expect("a node");
            let claim = serde_json::from_value(deleted()).expect("a claim");
            let data = without_volume(&claim, &FormerVolume::default(), Some(&found));
            assert!(data.to_string().contains(expect), "{data}");
            let claim = to_create(&deleted(), &data, Some("n"));
            let annotations = &claim["metadata"]["annotations"];
            assert_eq!(claim["spec"]["volumeName"], volume);
            assert_eq!(annotations[storage::SELECTED_NODE], node);
            assert_eq!(annotations["own"], "x");
            assert!(annotations[storage::BIND_COMPLETED].is_null() && claim["status"].is_null());
        };
        let kept = json!({local::KEPT: "ns/c/w=2026-01-01T00:00:00Z,ns/c/u=2026-01-02T00:00:00Z"});
        check(kept, "node n until 2026-01-02", json!("v"), json!("n"));
        check(json!({}), "stays Pending", json!("v"), json!("n"));
        let of_another = json!({local::CAPACITY: "0", local::KEPT: "ns/c/w=2026-01-01T00:00:00Z"});
        check(of_another, "is gone", json!(null), json!(null));
        let orphaned = json!({local::CAPACITY: "0", local::USED: "v=ns/c"});
        check(orphaned, "stays Pending", json!("v"), json!("n"));
    }
}
