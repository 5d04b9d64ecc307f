//! Makes the decisions for provisioning a local volume. It builds the request to the node's agent for a claim, selects a node if the
//! scheduler has not, and builds the PersistentVolume that records the volume's location. It does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_client::storage::{self, local::KEEP_DELETED};
use component_helpers::parse_duration_with_days;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeSpec, Pod, TopologySelectorTerm, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;

use super::agent::{AgentError, CreateVolumeRequest, CreatedVolume};
use super::capacity::free_bytes;
use super::{HOSTNAME, NAME};
use crate::support::{Meta, is_ready_node};
use crate::volumes::provision;

/// The StorageClass parameters that select the file system type: the current CSI name, and the legacy name.
const FS_TYPE: [&str; 2] = ["csi.storage.k8s.io/fstype", "fstype"];
/// The key of the CSI volume attribute that holds the path of a local volume's data on its node.
pub(super) const PATH: &str = "path";
const ACCESS_MODES: [&str; 2] = ["ReadWriteOnce", "ReadWriteOncePod"];
pub(super) const DEFAULT_KEEP_SECONDS: u64 = 24 * 3600;
/// The PersistentVolume annotation that holds a copy of the StorageClass's [`KEEP_DELETED`] annotation, made when the volume was created.
/// The copy says how long the volume's data is kept after deletion if the StorageClass no longer exists.
const CLASS_KEEP_DELETED: &str = "local.xebec.io/class-keep-deleted";

/// Returns the number of seconds for which a node keeps the volume after its deletion. The volume's own annotation overrides that of its
/// class.
pub(super) fn keep_seconds(volume: &PersistentVolume, class: Option<&StorageClass>) -> Result<u64, AgentError> {
    match (volume.annotation(KEEP_DELETED), class) {
        (Some(own), _) => parse_keep_seconds(Some(own), "PersistentVolume"),
        (None, Some(class)) => parse_keep_seconds(class.annotation(KEEP_DELETED), "StorageClass"),
        (None, None) => parse_keep_seconds(volume.annotation(CLASS_KEEP_DELETED), "StorageClass"),
    }
}

/// Fails if the StorageClass's annotation for how long deleted volumes are kept is not a valid duration. An invalid value would be ignored
/// when the class's volumes are deleted.
pub(super) fn check_keep_seconds(class: &StorageClass) -> Result<(), AgentError> {
    parse_keep_seconds(class.annotation(KEEP_DELETED), "StorageClass").map(drop)
}

fn parse_keep_seconds(text: Option<&str>, kind: &str) -> Result<u64, AgentError> {
    let Some(text) = text else {
        return Ok(DEFAULT_KEEP_SECONDS);
    };
    let duration = parse_duration_with_days(text).ok();
    let seconds = duration.and_then(|duration| u64::try_from(duration.as_secs()).ok());
    seconds.ok_or_else(|| {
        AgentError::of_all(format!(
            "annotation {KEEP_DELETED} of the {kind} is {text:?}: it must be a duration such as 12h or 7d, or 0"
        ))
    })
}

/// Builds the request with which an agent is asked to create the claim's volume.
pub(super) fn wanted(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<CreateVolumeRequest, AgentError> {
    let spec = claim.spec.clone().unwrap_or_default();
    let modes = spec.access_modes.unwrap_or_default();
    if let Some(mode) = modes.iter().find(|m| !ACCESS_MODES.contains(&m.as_str())) {
        return Err(AgentError::of_all(format!(
            "access mode {mode} is not possible: a local volume is on one node, so ReadWriteOnce or ReadWriteOncePod"
        )));
    }
    if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        return Err(AgentError::of_all("a local volume cannot be made from a snapshot or another claim"));
    }
    let parameters = class.parameters.clone().unwrap_or_default();
    if let Some(name) = parameters.keys().find(|name| !FS_TYPE.contains(&name.as_str())) {
        let known = FS_TYPE[0];
        return Err(AgentError::of_all(format!("unknown parameter \"{name}\": {known} is known")));
    }
    let fs_type = FS_TYPE.iter().find_map(|name| parameters.get(*name));
    let bytes = storage::requested(claim).value();
    Ok(CreateVolumeRequest {
        handle: provision::volume_name(claim),
        bytes: u64::try_from(bytes).unwrap_or_default(),
        fs_type: fs_type.cloned().unwrap_or_default(),
        block: spec.volume_mode.as_deref() == Some("Block"),
        claim: format!("{}/{}", claim.namespace(), claim.name()),
    })
}

/// Returns the node with the most free storage, among the ready and schedulable nodes that the StorageClass allows. Fails if none of them
/// has `bytes` free.
pub(super) fn node(nodes: Vec<Arc<Node>>, class: &StorageClass, bytes: u64) -> Result<Arc<Node>, AgentError> {
    let topologies = class.allowed_topologies.as_deref().unwrap_or_default();
    let suits = |node: &Arc<Node>| {
        let is_open = node.spec.as_ref().and_then(|s| s.unschedulable) != Some(true);
        is_open
            && is_ready_node(node)
            && (topologies.is_empty() || topologies.iter().any(|t| is_in_topology(node, t)))
            && free_bytes(node).is_some_and(|free_bytes| free_bytes >= bytes)
    };
    let found = nodes.into_iter().filter(suits).max_by_key(|node| free_bytes(node));
    found.ok_or_else(|| AgentError::of_all("no node has enough free storage"))
}

fn is_in_topology(node: &Node, term: &TopologySelectorTerm) -> bool {
    let mut all = term.match_label_expressions.iter().flatten();
    all.all(|wanted| {
        let label = node.labels().get(&wanted.key);
        label.is_some_and(|label| wanted.values.contains(label))
    })
}

/// Builds the PersistentVolume for a volume that an agent has created or restored.
pub(super) fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Node,
    handle: &str,
    made: &CreatedVolume,
) -> PersistentVolume {
    let mut volume = provision::volume(claim, class, made.bytes, volume_spec(node, handle, made));
    if let Some(duration) = class.annotation(KEEP_DELETED) {
        let annotations = volume.metadata.annotations.get_or_insert_default();
        annotations.insert(CLASS_KEEP_DELETED.into(), duration.into());
    }
    volume
}

/// Marks the volume as not to be kept after its deletion, if its claim is that of an ephemeral volume of one of the `pods`. Nothing could
/// bring it back, and it would keep the claim of a StatefulSet's next pod from its room.
pub(super) fn mark_ephemeral(volume: &mut PersistentVolume, claim: &PersistentVolumeClaim, pods: &[Arc<Pod>]) {
    let is_its_own = |pod: &Arc<Pod>| {
        storage::is_made_for(claim, pod)
            && storage::claim_names(pod).any(|(name, is_ephemeral)| is_ephemeral && name == claim.name())
    };
    if pods.iter().any(is_its_own) {
        volume.metadata.annotations.get_or_insert_default().insert(KEEP_DELETED.into(), "0".into());
    }
}

/// Builds the part of a PersistentVolume's spec that says where the volume is.
fn volume_spec(node: &Node, handle: &str, made: &CreatedVolume) -> PersistentVolumeSpec {
    // Agents keep this label at their node's name, by which the volume's node is found again.
    let hostname =
        NodeSelectorRequirement { key: HOSTNAME.into(), operator: "In".into(), values: Some(vec![node.name().into()]) };
    let term = NodeSelectorTerm { match_expressions: Some(vec![hostname]), ..NodeSelectorTerm::default() };
    PersistentVolumeSpec {
        csi: Some(CSIPersistentVolumeSource {
            driver: NAME.into(),
            volume_handle: handle.into(),
            fs_type: made.fs_type.clone(),
            volume_attributes: Some(BTreeMap::from([(PATH.into(), made.path.clone())])),
            ..CSIPersistentVolumeSource::default()
        }),
        node_affinity: Some(VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: vec![term] }) }),
        ..PersistentVolumeSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn class(change: Value) -> StorageClass {
        let mut class = json!({"metadata": {"name": "local"}, "provisioner": NAME});
        json_patch::merge(&mut class, &change);
        serde_json::from_value(class).expect("a class")
    }

    #[test]
    fn claim_is_converted_to_a_create_volume_request_or_rejected_with_the_supported_values() {
        let check = |spec: Value, parameters: Value, expect: Result<(&str, bool), &str>| {
            let mut claim = json!({"metadata": {"name": "c", "namespace": "ns", "uid": "u"}, "spec": {
                "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
            json_patch::merge(&mut claim["spec"], &spec);
            let claim = serde_json::from_value(claim).expect("a claim");
            let metadata = json!({"annotations": {KEEP_DELETED: "an invalid duration stops no claim"}});
            let found = wanted(&claim, &class(json!({"metadata": metadata, "parameters": parameters})));
            let found = found.map_err(|failure| failure.to_string());
            let expect = expect.map(|(fs_type, block)| CreateVolumeRequest {
                handle: "pvc-u".into(),
                bytes: 1 << 30,
                fs_type: fs_type.into(),
                block,
                claim: "ns/c".into(),
            });
            assert_eq!(found, expect.map_err(str::to_owned), "{spec} {parameters}");
        };
        check(json!({}), json!({}), Ok(("", false)));
        check(json!({"volumeMode": "Block"}), json!({}), Ok(("", true)));
        let xfs = json!({"csi.storage.k8s.io/fstype": "xfs"});
        check(json!({}), xfs, Ok(("xfs", false)));
        check(json!({}), json!({"type": "ssd"}), Err("unknown parameter \"type\": csi.storage.k8s.io/fstype is known"));
        check(
            json!({"accessModes": ["ReadWriteMany"]}),
            json!({}),
            Err(
                "access mode ReadWriteMany is not possible: a local volume is on one node, so ReadWriteOnce or ReadWriteOncePod",
            ),
        );
        check(
            json!({"dataSource": {"kind": "PersistentVolumeClaim", "name": "other"}}),
            json!({}),
            Err("a local volume cannot be made from a snapshot or another claim"),
        );
    }

    #[test]
    fn ephemeral_volume_is_not_kept_but_another_that_the_pod_owns_is() {
        let pod = json!({"metadata": {"name": "db-0", "uid": "u"}, "spec": {"containers": [], "volumes": [
            {"name": "scratch", "ephemeral": {}},
            {"name": "data", "persistentVolumeClaim": {"claimName": "db-0-data"}},
        ]}});
        let pods = [Arc::new(serde_json::from_value(pod).unwrap())];
        for (name, uid, expected) in
            [("db-0-scratch", "u", 0), ("db-0-data", "u", 86_400), ("db-0-scratch", "v", 86_400)]
        {
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "db-0", "uid": uid, "controller": true});
            let claim =
                serde_json::from_value(json!({"metadata": {"name": name, "ownerReferences": [owner]}})).unwrap();
            let mut volume = PersistentVolume::default();
            mark_ephemeral(&mut volume, &claim, &pods);
            assert_eq!(keep_seconds(&volume, None), Ok(expected), "{name} of {uid}");
        }
    }

    #[test]
    fn retention_time_of_a_deleted_volume_comes_from_an_annotation_on_it_or_its_storage_class() {
        let check = |text: Option<&str>, expect: Option<u64>| {
            let class = class(json!({"metadata": {"annotations": {KEEP_DELETED: text}}}));
            let (claim, node, made) = Default::default();
            let mut volume = volume(&claim, &class, &node, "v", &made);
            assert_eq!(keep_seconds(&volume, Some(&class)).ok(), expect, "{text:?}");
            assert_eq!(keep_seconds(&volume, None).ok(), expect, "{text:?}");
            let changed = StorageClass::default();
            assert_eq!(keep_seconds(&volume, Some(&changed)), Ok(86_400));
            volume.metadata.annotations = Some([(KEEP_DELETED.into(), "7s".into())].into());
            assert_eq!(keep_seconds(&volume, Some(&class)), Ok(7));
        };
        check(None, Some(86_400));
        check(Some("0"), Some(0));
        check(Some("1h30m"), Some(5400));
        check(Some("7d"), Some(604_800));
        for invalid in ["", "1w", "-1h", "false"] {
            check(Some(invalid), None);
        }
    }

    #[test]
    fn local_volume_of_a_claim_without_a_selected_node_goes_to_the_node_with_the_most_free_space() {
        let node = |name: &str, zone: &str, free_bytes: &str| {
            let node = json!({
                "metadata": {"name": name, "labels": {"zone": zone}, "annotations": {"local.xebec.io/room": free_bytes}},
                "status": {"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": null}]},
            });
            Arc::new(serde_json::from_value::<Node>(node).expect("a node"))
        };
        let nodes = vec![node("a", "x", "5"), node("b", "y", "9"), node("c", "x", "7")];
        let check = |topologies: Value, bytes: u64, expect: Option<&str>| {
            let class = class(json!({ "allowedTopologies": topologies }));
            let found = super::node(nodes.clone(), &class, bytes).ok();
            assert_eq!(found.as_ref().map(|node| node.name()), expect);
        };
        check(json!(null), 1, Some("b"));
        check(json!(null), 10, None);
        let zone = json!([{"matchLabelExpressions": [{"key": "zone", "values": ["x"]}]}]);
        check(zone, 1, Some("c"));
    }
}
