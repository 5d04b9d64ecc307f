//! Validation of what CSI drivers report: the drivers that run on a node (CSINode), and their storage capacity (CSIStorageCapacity).
//!
//! Upstream: `pkg/apis/storage/validation`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Quantity, as_internal};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, immutable_text, label_selector, not_negative};
use super::immutable::immutable_field;
use super::names;
use super::node_selectors::label_selector_warnings;

/// The maximum length of the ID by which a CSI driver knows a node.
const NODE_ID_LIMIT: usize = 256;

pub(super) struct CsiNode;

impl RestStrategy for CsiNode {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let list = FieldPath::root("spec.drivers");
        let mut seen = HashSet::new();
        for (i, driver) in object.list(&["spec", "drivers"]).iter().enumerate() {
            let path = list.index(i);
            node_driver(driver, &path, errors);
            let name = driver.text(&["name"]);
            if !seen.insert(name) {
                errors.push(FieldError::duplicate(&path.child("name"), name));
            }
            topology_keys(driver, &path, errors);
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        let drivers = |object: &Value| object.list(&["spec", "drivers"]).to_vec();
        let new = drivers(object);
        for mut old in drivers(old) {
            old.remove_field(&["allocatable"]);
            for driver in new.iter().filter(|driver| driver["name"] == old["name"]) {
                let mut driver = driver.clone();
                driver.remove_field(&["allocatable"]);
                if driver != old {
                    let path = FieldPath::root("spec.drivers");
                    errors.push(FieldError::immutable(&path, as_internal("storage.CSINodeDriver", &driver)));
                }
            }
        }
    }
}

fn node_driver(driver: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    names::driver(driver.text(&["name"]), &path.child("name"), errors);
    let id = driver.text(&["nodeID"]);
    let id_path = path.child("nodeID");
    if id.is_empty() {
        errors.push(FieldError::required(&id_path, ""));
    }
    if id.len() > NODE_ID_LIMIT {
        let detail = format!("must be {NODE_ID_LIMIT} characters or less");
        errors.push(FieldError::invalid(&id_path, id, detail));
    }
    if let Some(allocatable) = driver.field(&["allocatable"]) {
        not_negative(allocatable, "count", &path.child("allocatable"), errors);
    }
}

fn topology_keys(driver: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for key in driver.list(&["topologyKeys"]) {
        let key = key.as_str().unwrap_or_default();
        if key.is_empty() {
            errors.push(FieldError::required(path, ""));
        }
        if !seen.insert(key) {
            errors.push(FieldError::duplicate(path, key));
        }
        names::qualified(key, path, errors);
    }
}

pub(super) struct CsiStorageCapacity;

impl RestStrategy for CsiStorageCapacity {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        if let Some(selector) = object.field(&["nodeTopology"]) {
            label_selector(selector, &FieldPath::root("nodeTopology"), errors);
        }
        let class = object.text(&["storageClassName"]);
        names::subdomain(class, &FieldPath::root("storageClassName"), errors);
        let capacity = object.text(&["capacity"]);
        if Quantity::parse(capacity).is_ok_and(|capacity| capacity.sign() < 0) {
            let path = FieldPath::root("capacity");
            let detail = "must be greater than or equal to 0";
            errors.push(FieldError::invalid(&path, capacity, detail));
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        const TOPOLOGY: &str = "*metav1.LabelSelector";
        immutable_field(TOPOLOGY, object, old, &["nodeTopology"], errors);
        immutable_text(object, old, &["storageClassName"], errors);
    }

    fn warnings(&self, object: &Value, _: Option<&Value>) -> Vec<String> {
        let selector = object.field(&["nodeTopology"]);
        selector.map_or_else(Vec::new, |selector| label_selector_warnings(selector, &FieldPath::root("nodeTopology")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    #[test]
    fn csi_node_driver_entry_is_immutable_except_for_its_allocatable_count() {
        let node = |id: &str, count: i64| {
            json!({"spec": {"drivers": [{"name": "d", "nodeID": id, "topologyKeys": ["zone"],
                "allocatable": {"count": count}}]}})
        };
        let old = node("n", 1);
        assert_eq!(updated(&CsiNode, node("n", 2), &old), [""; 0]);
        assert_eq!(updated(&CsiNode, node("m", 1), &old).len(), 1);
        assert_eq!(
            created(&CsiNode, node("", -1)),
            [
                "spec.drivers[0].nodeID: Required value",
                "spec.drivers[0].allocatable.count: Invalid value: -1: must be greater than or equal to 0"
            ]
        );
    }

    #[test]
    fn storage_capacity_cannot_be_negative_or_change_its_class() {
        let old = json!({"storageClassName": "fast", "capacity": "1Gi"});
        let new = json!({"storageClassName": "slow", "capacity": "-1"});
        assert_eq!(
            updated(&CsiStorageCapacity, new, &old),
            [
                "capacity: Invalid value: \"-1\": must be greater than or equal to 0",
                "storageClassName: Invalid value: \"slow\": field is immutable"
            ]
        );
    }
}
