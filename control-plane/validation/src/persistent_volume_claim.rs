//! Defaulting and validation of PersistentVolumeClaims and their status.
//!
//! Upstream: `pkg/registry/core/persistentvolumeclaim`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Quantity, internal_diff, qualified_name_errors};
use serde_json::{Map, Value, json};

use super::RestStrategy;
use super::checks::{Errors, invalid_each};
use super::claim_checks::{claim_spec, claim_spec_warnings};
use super::resources::is_native;
use super::values::{fill, get_mut};

const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const STORAGE: [&str; 4] = ["spec", "resources", "requests", "storage"];
const RESIZE_STATUSES: [&str; 5] = [
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];

pub(super) struct PersistentVolumeClaim;

impl RestStrategy for PersistentVolumeClaim {
    fn default(&self, object: &mut Value) {
        claim_defaults(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], json!({"phase": "Pending"}));
        settle_data_sources(object, None);
    }

    fn prepare_update(&self, object: &mut Value, old: &Value) {
        settle_data_sources(object, Some(old));
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
        claim_spec(spec, &FieldPath::root("spec"), errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        // An update is not refused for a source's group, because older versions stored invalid ones.
        let had_group =
            ["dataSource", "dataSourceRef"].iter().any(|source| old.field(&["spec", source, "apiGroup"]).is_some());
        let mut own = Errors::new();
        self.validate_create(object, &mut own);
        errors.extend(own.iter().filter(|error| !(had_group && error.field.ends_with(".apiGroup"))).cloned());
        fixed_spec(object, old, errors);
        let size = |object: &Value, path: &[&str]| Quantity::parse(object.text(path)).unwrap_or(Quantity::ZERO);
        let new_size = size(object, &STORAGE);
        if new_size < size(old, &STORAGE) && new_size <= size(old, &["status", "capacity", "storage"]) {
            let path = FieldPath::root("spec.resources.requests.storage");
            let detail = "field can not be less than status.capacity";
            errors.push(FieldError::forbidden(&path, detail));
        }
        let mode = |object: &Value| object.field(&["spec", "volumeMode"]).cloned();
        if mode(object) != mode(old) {
            let value = mode(object).unwrap_or(Value::Null);
            errors.push(FieldError::immutable(&FieldPath::root("volumeMode"), value));
        }
        keep_attributes_class(object, old, errors);
    }

    fn validate_status_update(&self, object: &Value, _: &Value, errors: &mut Errors) {
        let status = FieldPath::root("status");
        amounts(object, "capacity", &status, errors);
        let path = status.child("allocatedResourceStatuses");
        let statuses = object.map(&["status", "allocatedResourceStatuses"]);
        for (resource, state) in statuses.into_iter().flatten() {
            resource_key(resource, &path, errors);
            if !RESIZE_STATUSES.iter().any(|known| state == known) {
                let resource = resource.as_str();
                errors.push(FieldError::not_supported(&path, resource, &RESIZE_STATUSES));
            }
        }
        let path = status.child("allocatedResources");
        let allocated = object.map(&["status", "allocatedResources"]);
        for (resource, _) in allocated.into_iter().flatten() {
            resource_key(resource, &path, errors);
        }
        amounts(object, "allocatedResources", &status, errors);
    }

    fn warnings(&self, object: &Value, _: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();
        if object.annotation(CLASS_ANNOTATION).is_some() {
            warnings.push(format!(
                "metadata.annotations[{CLASS_ANNOTATION}]: deprecated since v1.8; use \"storageClassName\" attribute instead"
            ));
        }
        let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
        warnings.extend(claim_spec_warnings(spec, &FieldPath::root("spec")));
        warnings
    }
}

/// Applies the defaults of a claim, which also apply to the claim templates of StatefulSets.
pub(super) fn claim_defaults(object: &mut Value) {
    if let Some(spec) = get_mut(object, &["spec"]) {
        fill(spec, "volumeMode", "Filesystem");
    }
    if object.text(&["status", "phase"]).is_empty() {
        object.set(&["status", "phase"], "Pending");
    }
}

/// Drops data sources that cannot be used, and mirrors the remaining one in `dataSource` and `dataSourceRef`, for old and new clients.
fn settle_data_sources(object: &mut Value, old: Option<&Value>) {
    let had = |field: &str| old.is_some_and(|old| old.field(&["spec", field]).is_some());
    let Some(spec) = get_mut(object, &["spec"]) else {
        return;
    };
    // Content from other namespaces needs a feature that is off.
    if !spec.text(&["dataSourceRef", "namespace"]).is_empty() && !had("dataSourceRef") {
        spec.remove_field(&["dataSourceRef"]);
    }
    let is_known = matches!(
        (spec.text(&["dataSource", "apiGroup"]), spec.text(&["dataSource", "kind"])),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    );
    if !is_known && spec.field(&["dataSourceRef"]).is_none() && !had("dataSource") {
        spec.remove_field(&["dataSource"]);
    }
    copy_data_source(spec);
}

fn copy_data_source(spec: &mut Value) {
    let (from, to) = match (spec.field(&["dataSource"]), spec.field(&["dataSourceRef"])) {
        (Some(source), None) => (source, "dataSourceRef"),
        (None, Some(source)) if source.text(&["namespace"]).is_empty() => (source, "dataSource"),
        _ => return,
    };
    let fields = ["apiGroup", "kind", "name"].into_iter();
    let copy: Map<String, Value> =
        fields.filter_map(|field| Some((field.to_owned(), from.get(field)?.clone()))).collect();
    spec.set(&[to], copy);
}

/// Checks that a claim's spec has not changed, except for binding it, setting its class for the first time, and resizing it once it is
/// bound.
fn fixed_spec(object: &Value, old: &Value, errors: &mut Errors) {
    let spec = |object: &Value| object.field(&["spec"]).cloned().unwrap_or_default();
    let (mut new_spec, mut old_spec) = (spec(object), spec(old));
    copy_data_source(&mut old_spec);
    let take = |to: &mut Value, from: &Value, path: &[&str]| match from.field(path) {
        Some(value) => to.set(path, value.clone()),
        None => drop(to.remove_field(path)),
    };
    if old_spec.text(&["volumeName"]).is_empty() {
        take(&mut old_spec, &new_spec, &["volumeName"]);
    }
    let class = |spec: &Value| spec.text(&["storageClassName"]).to_owned();
    let gets_class = old_spec.field(&["storageClassName"]).is_none() && new_spec.field(&["storageClassName"]).is_some();
    // Long ago the class stood in an annotation. It may move from there to its field.
    let (old_note, new_note) = (old.annotation(CLASS_ANNOTATION), object.annotation(CLASS_ANNOTATION));
    let is_moved = gets_class && new_note.is_none() && old_note == Some(&class(&new_spec));
    if !is_moved && new_note.unwrap_or_default() != old_note.unwrap_or_default() {
        let path = FieldPath::root("metadata.annotations");
        let path = path.child(CLASS_ANNOTATION);
        errors.push(FieldError::immutable(&path, new_note.unwrap_or_default()));
    }
    if gets_class && old_note.is_none_or(|note| note == class(&new_spec)) {
        new_spec.remove_field(&["storageClassName"]);
    }
    if object.text(&["status", "phase"]) == "Bound" {
        if new_spec.field(&["resources", "requests"]).is_some() {
            take(&mut new_spec, &old_spec, &STORAGE[1..]);
        }
        take(&mut new_spec, &old_spec, &["volumeAttributesClassName"]);
    }
    if new_spec != old_spec {
        let diff = internal_diff("core.PersistentVolumeClaimSpec", &old_spec, &new_spec);
        let detail = format!(
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound \
             claims\n{diff}"
        );
        errors.push(FieldError::forbidden(&FieldPath::root("spec"), detail));
    }
}

/// Checks that an update does not unset a claim's `volumeAttributesClassName` once a VolumeAttributesClass has been applied to its volume.
fn keep_attributes_class(object: &Value, old: &Value, errors: &mut Errors) {
    const CLASS: [&str; 2] = ["spec", "volumeAttributesClassName"];
    let new = object.field(&CLASS);
    if new == old.field(&CLASS) || old.field(&["status", "currentVolumeAttributesClassName"]).is_none() {
        return;
    }
    let what = match new.and_then(Value::as_str) {
        None => "nil",
        Some("") => "empty string",
        Some(_) => return,
    };
    let detail = format!("update to {what} is forbidden when status.currentVolumeAttributesClassName is not nil");
    let path = FieldPath::root("spec.volumeAttributesClassName");
    errors.push(FieldError::forbidden(&path, detail));
}

fn amounts(object: &Value, field: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child(field);
    for (resource, amount) in object.map(&["status", field]).into_iter().flatten() {
        let amount = Quantity::parse(amount.as_str().unwrap_or_default());
        if let Some(amount) = amount.ok().map(Quantity::value).filter(|amount| *amount < 0) {
            let detail = "must be a valid resource quantity";
            errors.push(FieldError::invalid(&path.key(resource), amount, detail));
        }
    }
}

/// Validates the name of a volume's resource: `storage`, or a name that a driver defines.
fn resource_key(resource: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let messages = qualified_name_errors(resource);
    if messages.is_empty() && is_native(resource) && resource != "storage" {
        errors.push(FieldError::not_supported(path, resource, &["storage"]));
    }
    invalid_each(path, resource, messages, errors);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, stored, updated};

    fn claim(change: Value) -> Value {
        let mut claim = json!({"metadata": {"name": "c"}, "spec": {"accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "2Gi"}}}});
        json_patch::merge(&mut claim, &change);
        claim
    }

    fn size(size: &str) -> Value {
        json!({"spec": {"resources": {"requests": {"storage": size}}}})
    }

    #[test]
    fn a_claims_data_source_and_data_source_ref_are_filled_in_from_each_other() {
        let snapshot = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"});
        let other = json!({"apiGroup": "example.com", "kind": "Disk", "name": "d"});
        let far = json!({"kind": "PersistentVolumeClaim", "name": "c", "namespace": "far"});
        let null = Value::Null;
        for (given, old, new) in [
            (json!({"dataSource": snapshot}), &snapshot, &snapshot),
            (json!({"dataSourceRef": other}), &other, &other),
            (json!({"dataSource": other}), &null, &null),
            (json!({"dataSourceRef": far}), &null, &null),
        ] {
            let claim = claim(json!({"spec": given}));
            assert_eq!(created(&PersistentVolumeClaim, claim.clone()), [""; 0]);
            let stored = stored(&PersistentVolumeClaim, claim);
            assert_eq!((&stored["spec"]["dataSource"], &stored["spec"]["dataSourceRef"]), (old, new));
        }
    }

    #[test]
    fn claim_cannot_be_resized_until_it_is_bound() {
        let errors = |change: Value, old: &Value, status: Value| {
            let mut old = stored(&PersistentVolumeClaim, old.clone());
            old["status"] = status;
            let mut new = old.clone();
            json_patch::merge(&mut new, &change);
            let mut errors = Errors::new();
            PersistentVolumeClaim.validate_update(&new, &old, &mut errors);
            let field = |error: &FieldError| error.field.clone();
            errors.iter().map(field).collect::<Vec<_>>()
        };
        let plain = claim(json!({}));
        let pending = || json!({"phase": "Pending"});
        let bound = || json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
        for (change, status, expected) in [
            (json!({"spec": {"volumeName": "v"}}), pending(), vec![]),
            (json!({"spec": {"storageClassName": "fast"}}), pending(), vec![]),
            (size("3Gi"), pending(), vec!["spec"]),
            (size("3Gi"), bound(), vec![]),
            (size("1500Mi"), bound(), vec![]),
            (size("1Gi"), bound(), vec!["spec.resources.requests.storage"]),
            (json!({"spec": {"volumeMode": "Block"}}), bound(), vec!["spec", "volumeMode"]),
            (json!({"spec": {"volumeAttributesClassName": "gold"}}), bound(), vec![]),
        ] {
            assert_eq!(errors(change.clone(), &plain, status), expected, "{change}");
        }
        let annotated = claim(json!({"metadata": {"annotations": {CLASS_ANNOTATION: "slow"}}}));
        for (class, expected) in [("slow", vec![]), ("fast", vec!["spec"])] {
            let change = json!({"spec": {"storageClassName": class}});
            assert_eq!(errors(change, &annotated, pending()), expected, "{class}");
        }
        assert_eq!(updated(&PersistentVolumeClaim, plain.clone(), &plain), [""; 0]);
    }

    #[test]
    fn claim_status_accepts_only_known_resize_states() {
        let status = |field: &str, value: Value| json!({"status": {field: value}});
        for (object, count) in [
            (status("capacity", json!({"storage": "-1"})), 1),
            (status("allocatedResourceStatuses", json!({"storage": "NodeResizePending"})), 0),
            (status("allocatedResourceStatuses", json!({"storage": "Growing"})), 1),
            (status("allocatedResources", json!({"memory": "1"})), 1),
            (status("allocatedResources", json!({"example.com/iops": "1"})), 0),
        ] {
            let mut errors = Errors::new();
            PersistentVolumeClaim.validate_status_update(&object, &object, &mut errors);
            assert_eq!(errors.len(), count, "{object}");
        }
    }
}
