//! Prepares the objects from the old datastore that a repair of a master has set aside, so that they can be created again with `kubectl
//! apply`. It does no I/O.

use std::collections::HashSet;

use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::Value;

/// Sorts the objects into an order in which they can be created again, and removes their UIDs.
pub fn prepare_export(objects: &mut [Value]) {
    objects.sort_by_key(order_of_creation);
    forget_uids(objects);
}

/// Returns an object's rank in the order in which exported objects must be created. Namespaces and CRDs come before their objects. Claims
/// come before workloads, whose controllers would otherwise create empty claims in their place.
fn order_of_creation(object: &Value) -> usize {
    const FIRST: [&str; 7] = [
        "Namespace",
        "CustomResourceDefinition",
        "PersistentVolume",
        "PersistentVolumeClaim",
        "ServiceAccount",
        "Secret",
        "ConfigMap",
    ];
    let position = FIRST.iter().position(|kind| *kind == object.kind());
    position.unwrap_or(FIRST.len())
}

/// Removes the UIDs from exported objects, and their references to each other's UIDs, so that the objects can be created again with new
/// UIDs. A reference to an old UID would make the garbage collector delete a dependent, or would make a PersistentVolume count as released
/// from its claim.
fn forget_uids(objects: &mut [Value]) {
    let uids: HashSet<String> = objects.iter().map(|one| one.uid().to_owned()).collect();
    let is_exported = |reference: &Value| uids.contains(reference.text(&["uid"]));
    for object in objects {
        for field in ["uid", "resourceVersion", "managedFields"] {
            object.remove_field(&["metadata", field]);
        }
        if let Some(Value::Array(owners)) = object.pointer_mut("/metadata/ownerReferences") {
            owners.retain(|owner| !is_exported(owner));
        }
        // The two then bind by their names.
        match object.kind() {
            "PersistentVolume" if is_exported(&object["spec"]["claimRef"]) => {
                object.remove_field(&["spec", "claimRef", "uid"]);
                object.remove_field(&["spec", "claimRef", "resourceVersion"]);
            }
            "PersistentVolumeClaim" => {
                object.remove_field(&["metadata", "annotations", "pv.kubernetes.io/bind-completed"]);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn export_orders_persistent_volume_claims_after_namespaces_and_before_workloads() {
        let kinds = ["Namespace", "PersistentVolume", "PersistentVolumeClaim", "StatefulSet"];
        let places = kinds.map(|kind| order_of_creation(&json!({"kind": kind})));
        assert!(places.is_sorted_by(|one, next| one < next), "{places:?}");
    }

    #[test]
    fn export_removes_the_uids_of_exported_objects_and_all_references_to_them() {
        let annotations = json!({"pv.kubernetes.io/bind-completed": "yes"});
        let mut objects = [
            json!({"kind": "StatefulSet", "metadata": {"uid": "set", "resourceVersion": "1"}}),
            json!({"kind": "PersistentVolumeClaim", "metadata": {"uid": "claim", "annotations": annotations, "ownerReferences": [{"uid": "set"}, {"uid": "other"}]}}),
            json!({"kind": "PersistentVolume", "metadata": {"uid": "a"}, "spec": {"claimRef": {"name": "data", "uid": "claim", "resourceVersion": "2"}}}),
            json!({"kind": "PersistentVolume", "metadata": {"uid": "b"}, "spec": {"claimRef": {"uid": "other"}}}),
        ];
        forget_uids(&mut objects);
        let expected = [
            json!({"kind": "StatefulSet", "metadata": {}}),
            json!({"kind": "PersistentVolumeClaim", "metadata": {"annotations": {}, "ownerReferences": [{"uid": "other"}]}}),
            json!({"kind": "PersistentVolume", "metadata": {}, "spec": {"claimRef": {"name": "data"}}}),
            json!({"kind": "PersistentVolume", "metadata": {}, "spec": {"claimRef": {"uid": "other"}}}),
        ];
        assert_eq!(objects, expected);
    }
}
