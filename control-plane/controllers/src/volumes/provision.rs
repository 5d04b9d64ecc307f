//! The rules that all provisioners share, as in upstream's provisioner library: which claims need a volume, which volumes to delete, and
//! how to build a PersistentVolume. It does no I/O.

use std::collections::BTreeMap;

use api_client::storage;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::support::Meta;

/// The finalizer that keeps a PersistentVolume until its provisioner has deleted the underlying storage, in whatever order users delete
/// claim and volume.
pub(crate) const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";

/// Returns whether `provisioner` must provision a volume for the claim now.
pub(crate) fn wants_volume(claim: &PersistentVolumeClaim, class: &StorageClass, provisioner: &str) -> bool {
    let may_begin = !storage::waits_for_consumer(class)
        || claim.annotation(storage::SELECTED_NODE).is_some_and(|node| !node.is_empty());
    storage::volume_name(claim).is_none()
        && claim.annotation(storage::STORAGE_PROVISIONER) == Some(provisioner)
        && !claim.is_deleting()
        && may_begin
}

/// Returns the name of the volume that is provisioned for the claim. It is the same for every attempt, so that two attempts never create
/// two volumes.
pub(crate) fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.uid())
}

/// Builds the PersistentVolume for a claim. `spec` gives the volume's source and the nodes that can reach it. The other fields come from
/// the claim and its StorageClass.
pub(crate) fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    bytes: i64,
    spec: PersistentVolumeSpec,
) -> PersistentVolume {
    let wanted = claim.spec.clone().unwrap_or_default();
    let is_deleted = class.reclaim_policy.as_deref() != Some("Retain");
    let provisioner = class.provisioner.clone();
    let volume = PersistentVolume {
        metadata: ObjectMeta {
            name: Some(volume_name(claim)),
            annotations: Some([(storage::PROVISIONED_BY.into(), provisioner)].into()),
            finalizers: is_deleted.then(|| vec![FINALIZER.into()]),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: wanted.access_modes,
            capacity: Some(BTreeMap::from([("storage".into(), size(bytes))])),
            mount_options: class.mount_options.clone(),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: Some(class.name().into()),
            volume_attributes_class_name: wanted.volume_attributes_class_name,
            volume_mode: wanted.volume_mode,
            ..spec
        }),
        status: None,
    };
    let mut volume = storage::bind(&volume, claim).unwrap_or(volume);
    // The binding is the provisioner's, and is not undone: the volume was made for this claim.
    if let Some(annotations) = &mut volume.metadata.annotations {
        annotations.remove(storage::BOUND_BY_CONTROLLER);
    }
    volume
}

/// Converts a number of bytes to a quantity with the largest suffix that represents it exactly.
pub(crate) fn size(bytes: i64) -> Quantity {
    let format = api_machinery::QuantityFormat::BinarySi;
    Quantity(api_machinery::Quantity::from_integer(bytes, format).to_string())
}

/// Returns whether a volume that is not being deleted must have [`FINALIZER`]. That depends on its reclaim policy, which users may change.
pub(crate) fn is_held(volume: &PersistentVolume) -> bool {
    storage::reclaim_policy(volume) == "Delete"
}

/// Returns whether the named provisioner must delete the volume's storage, and then remove [`FINALIZER`] and delete the PersistentVolume.
pub(crate) fn is_to_delete(volume: &PersistentVolume, provisioner: &str) -> bool {
    storage::volume_phase(volume) == "Released"
        && is_held(volume)
        && volume.annotation(storage::PROVISIONED_BY) == Some(provisioner)
        && (!volume.is_deleting() || volume.has_finalizer(FINALIZER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const NAME: &str = "example.com/disk";

    fn class(mode: &str, policy: &str) -> StorageClass {
        let class = json!({"metadata": {"name": "fast"}, "provisioner": NAME, "volumeBindingMode": mode,
            "reclaimPolicy": policy, "mountOptions": ["noatime"]});
        serde_json::from_value(class).expect("a class")
    }

    fn claim(change: Value) -> PersistentVolumeClaim {
        let mut claim = json!({"metadata": {"name": "c", "namespace": "ns", "uid": "u",
            "annotations": {storage::STORAGE_PROVISIONER: NAME}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        json_patch::merge(&mut claim, &change);
        serde_json::from_value(claim).expect("a claim")
    }

    #[test]
    fn binding_mode_decides_whether_a_claim_is_provisioned_at_once_or_after_node_selection() {
        let check = |mode: &str, change: Value, expect: bool| {
            let found = wants_volume(&claim(change.clone()), &class(mode, "Delete"), NAME);
            assert_eq!(found, expect, "{mode} {change}");
        };
        let marked = |name: &str, value: Value| json!({"metadata": {"annotations": {name: value}}});
        check("Immediate", json!({}), true);
        check("WaitForFirstConsumer", json!({}), false);
        let node = marked(storage::SELECTED_NODE, json!("n1"));
        check("WaitForFirstConsumer", node, true);
        let other = marked(storage::STORAGE_PROVISIONER, json!("example.com/other"));
        check("Immediate", other, false);
        check("Immediate", json!({"spec": {"volumeName": "v"}}), false);
        let going = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        check("Immediate", going, false);
    }

    #[test]
    fn a_provisioned_volume_has_the_settings_of_its_claim_and_its_storage_class() {
        let volume = volume(&claim(json!({})), &class("Immediate", "Delete"), 3 << 30, PersistentVolumeSpec::default());
        assert!(storage::is_reserved(&volume, &claim(json!({}))));
        let volume = serde_json::to_value(volume).expect("JSON");
        let expect =
            json!({"name": "pvc-u", "annotations": {storage::PROVISIONED_BY: NAME}, "finalizers": [FINALIZER]});
        assert_eq!(volume["metadata"], expect);
        let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "3Gi"}, "mountOptions": ["noatime"],
            "persistentVolumeReclaimPolicy": "Delete", "storageClassName": "fast", "claimRef": volume["spec"]["claimRef"]});
        assert_eq!(volume["spec"], spec);
    }

    #[test]
    fn provisioner_deletes_a_volume_once_it_is_released_if_its_reclaim_policy_is_delete() {
        let check = |change: Value, expect: bool| {
            let mut volume = json!({"metadata": {"annotations": {storage::PROVISIONED_BY: NAME}},
                "spec": {"persistentVolumeReclaimPolicy": "Delete"}, "status": {"phase": "Released"}});
            json_patch::merge(&mut volume, &change);
            let volume = serde_json::from_value(volume).expect("a volume");
            assert_eq!(is_to_delete(&volume, NAME), expect, "{change}");
        };
        check(json!({}), true);
        check(json!({"status": {"phase": "Bound"}}), false);
        check(json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}), false);
        check(json!({"metadata": {"annotations": null}}), false);
        let going = |finalizers: Value| json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": finalizers}});
        check(going(json!([FINALIZER])), true);
        check(going(json!(["other"])), false);
    }
}
