//! What became of the data of a deleted claim, and how the claim must be created again to get it back.
//!
//! A claim whose data still exists keeps `spec.volumeName`. No provisioner makes a volume for such a claim, so it gets its old data
//! or stays Pending. Nothing is written here.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use api_machinery::Status;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use serde::Deserialize;
use serde_json::Value;

use crate::Client;
use crate::storage::{self, local};

/// What binder and scheduler wrote on the claim; they write it again.
const BINDING: [&str; 5] = [
    storage::BIND_COMPLETED,
    storage::BOUND_BY_CONTROLLER,
    storage::SELECTED_NODE,
    storage::STORAGE_PROVISIONER,
    storage::BETA_STORAGE_PROVISIONER,
];

/// A local PersistentVolume stays for about a second after its deletion, until its Node says whether the data is kept.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_POLLS: usize = 25;

/// Where the data of a deleted claim is. `Display` gives the sentence for a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimData {
    /// The claim had no volume.
    Unbound,
    /// Its PersistentVolume still exists, and binds again.
    Retained { volume: String },
    /// A node keeps the deleted local volume. `until` is in RFC 3339.
    Kept { node: String, until: String },
    /// The data may exist, but its PersistentVolume was deleted or given to another claim.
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
            Self::Kept { node, until } => {
                write!(f, "its data is kept on node {node} until {until}")
            }
            Self::Unavailable { volume } => write!(
                f,
                "its PersistentVolume {volume} was deleted or has another claim; the claim stays Pending until that volume is available"
            ),
            Self::Gone => f.write_str("its data is gone; the claim gets a new volume"),
        }
    }
}

/// Returns where the data of the `deleted` claim is, and the claim as it is to be created with its old UID.
///
/// # Errors
/// `deleted` is no claim, or `client` cannot list PersistentVolumes and Nodes.
pub async fn recover_claim(client: &Client, deleted: &Value) -> Result<(ClaimData, Value), Status> {
    let claim = PersistentVolumeClaim::deserialize(deleted)
        .map_err(|error| Status::internal_error(format!("invalid deleted claim: {error}")))?;
    let Some(name) = storage::volume_name(&claim) else {
        let data = ClaimData::Unbound;
        let claim = to_create(deleted, &data, None);
        return Ok((data, claim));
    };
    // In this order: a PersistentVolume is deleted only after its Node has said what it keeps.
    let volume = settled_volume(client, name).await?;
    let data = match volume.as_ref().and_then(|found| in_volume(&claim, found)) {
        Some(data) => data,
        None => on_nodes(&claim, &possible_nodes(client, &claim).await?),
    };
    let claim = to_create(deleted, &data, volume.as_ref().and_then(local::node_of));
    Ok((data, claim))
}

async fn settled_volume(client: &Client, name: &str) -> Result<Option<PersistentVolume>, Status> {
    for _ in 0..MAX_POLLS {
        match client.list_one::<PersistentVolume>(None, name).await? {
            Some(volume) if storage::is_leaving(&volume) && local::node_of(&volume).is_some() => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            settled => return Ok(settled),
        }
    }
    client.list_one(None, name).await
}

/// The nodes that may have a local volume of the claim. Where the claim names one, no other is believed.
async fn possible_nodes(
    client: &Client,
    claim: &PersistentVolumeClaim,
) -> Result<Vec<Node>, Status> {
    let annotation = |name| storage::annotation(&claim.metadata, name);
    match [storage::STORAGE_PROVISIONER, storage::SELECTED_NODE].map(annotation) {
        [Some(local::DRIVER), Some(node)] => {
            Ok(Vec::from_iter(client.list_one::<Node>(None, node).await?))
        }
        [Some(local::DRIVER) | None, _] => client.list(None).await,
        [Some(_), _] => Ok(Vec::new()),
    }
}

/// None if the PersistentVolume is about to disappear.
fn in_volume(claim: &PersistentVolumeClaim, found: &PersistentVolume) -> Option<ClaimData> {
    let volume = found.metadata.name.clone().unwrap_or_default();
    let is_own = storage::is_reserved(found, claim);
    let is_local = local::node_of(found).is_some();
    let has_provisioner = storage::annotation(&found.metadata, storage::PROVISIONED_BY).is_some();
    match storage::reclaim_policy(found) {
        "Recycle" => Some(ClaimData::Gone),
        _ if !is_own && storage::claim_ref(found).is_some() => {
            Some(ClaimData::Unavailable { volume })
        }
        // Another driver may be deleting the data at this moment.
        "Delete" if is_own && has_provisioner && !is_local => Some(ClaimData::Gone),
        // The provisioner moves the data back if the node has put it aside meanwhile.
        "Delete" if is_own && has_provisioner => Some(ClaimData::Retained { volume }),
        _ if found.metadata.deletion_timestamp.is_some() => None,
        _ => Some(ClaimData::Retained { volume }),
    }
}

/// The claim's PersistentVolume does not exist any more.
fn on_nodes(claim: &PersistentVolumeClaim, nodes: &[Node]) -> ClaimData {
    let uid = claim.metadata.uid.as_deref().unwrap_or_default();
    let kept = nodes.iter().find_map(|node| {
        let until = local::kept_until(node, uid)?.to_owned();
        let node = node.metadata.name.clone()?;
        Some(ClaimData::Kept { node, until })
    });
    kept.unwrap_or_else(|| {
        let volume = storage::volume_name(claim).unwrap_or_default().to_owned();
        let is_orphaned = nodes.iter().any(|node| local::has_used(node, &volume));
        // A Node that is missing, or has just registered again, may still turn out to have the data.
        let has_reported =
            |node: &Node| storage::annotation(&node.metadata, local::CAPACITY).is_some();
        let is_gone = match storage::annotation(&claim.metadata, storage::STORAGE_PROVISIONER) {
            Some(local::DRIVER) => nodes.iter().any(has_reported) && !is_orphaned,
            provisioner => provisioner.is_some(),
        };
        match is_gone {
            true => ClaimData::Gone,
            false => ClaimData::Unavailable { volume },
        }
    })
}

/// `node` has the claim's local PersistentVolume, if that still exists.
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
    let node = match data {
        ClaimData::Kept { node, .. } => Some(node.as_str()),
        _ => node,
    };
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
    fn a_persistent_volume_says_where_the_data_is() {
        let check = |policy: &str, change: Value, expect: Option<ClaimData>| {
            let mut volume = json!({"metadata": {"name": "v", "annotations": {storage::PROVISIONED_BY: "any"}},
                "spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": {"name": "c", "namespace": "ns", "uid": "u"}}});
            json_patch::merge(&mut volume, &change);
            let volume = serde_json::from_value(volume).expect("a volume");
            let claim = serde_json::from_value(deleted()).expect("a claim");
            assert_eq!(in_volume(&claim, &volume), expect, "{policy} {change}");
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
        let local = json!({"spec": {"csi": {"driver": local::DRIVER, "volumeHandle": "v"}, "nodeAffinity": {"required": {
            "nodeSelectorTerms": [{"matchExpressions": [{"key": local::HOSTNAME, "operator": "In", "values": ["n"]}]}]}}}});
        check("Delete", local, retained());
    }

    #[test]
    fn only_a_claim_whose_data_is_gone_may_get_a_new_volume() {
        let check = |annotations: Value, expect: &str, volume: Value, node: Value| {
            let found = json!({"metadata": {"name": "n", "annotations": annotations}});
            let found = serde_json::from_value(found).expect("a node");
            let claim = serde_json::from_value(deleted()).expect("a claim");
            let data = on_nodes(&claim, &[found]);
            assert!(data.to_string().contains(expect), "{data}");
            let claim = to_create(&deleted(), &data, None);
            let annotations = &claim["metadata"]["annotations"];
            assert_eq!(claim["spec"]["volumeName"], volume);
            assert_eq!(annotations[storage::SELECTED_NODE], node);
            assert_eq!(annotations["own"], "x");
            assert!(annotations[storage::BIND_COMPLETED].is_null() && claim["status"].is_null());
        };
        let kept = json!({local::KEPT: "ns/c/w=2026-01-01T00:00:00Z,ns/c/u=2026-01-02T00:00:00Z"});
        check(kept, "node n until 2026-01-02", json!("v"), json!("n"));
        check(json!({}), "stays Pending", json!("v"), json!("first"));
        let of_another = json!({local::CAPACITY: "0", local::KEPT: "ns/c/w=2026-01-01T00:00:00Z"});
        check(of_another, "is gone", json!(null), json!(null));
        let orphaned = json!({local::CAPACITY: "0", local::USED: "v=ns/c"});
        check(orphaned, "stays Pending", json!("v"), json!("first"));
    }
}
