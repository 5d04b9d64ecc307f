//! Validation of a volume claim's spec, wherever it appears: in a PersistentVolumeClaim, in a StatefulSet's templates, or in a pod's
//! volume.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use api_machinery::{FieldError, FieldPath, ObjectExt, Quantity};
use serde_json::{Value, json};

use super::checks::{Errors, label_selector, supported};
use super::names;

const ACCESS_MODES: [&str; 4] = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
const VOLUME_MODES: [&str; 2] = ["Block", "Filesystem"];
const CLAIM: &str = "PersistentVolumeClaim";

/// Validates the `spec` of a new claim.
pub(super) fn claim_spec(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if spec.list(&["accessModes"]).is_empty() {
        let detail = "at least 1 access mode is required";
        errors.push(FieldError::required(&path.child("accessModes"), detail));
    }
    if let Some(selector) = spec.field(&["selector"]) {
        label_selector(selector, &path.child("selector"), errors);
    }
    access_modes(spec, path, errors);
    let resources = path.child("resources");
    let size_path = resources.key("storage");
    match spec.field(&["resources", "requests", "storage"]) {
        None => errors.push(FieldError::required(&size_path, "")),
        Some(amount) => positive(amount, &size_path, errors),
    }
    class_name(spec, "storageClassName", path, errors);
    if let Some(mode) = spec.field(&["volumeMode"]) {
        volume_mode(mode, path, errors);
    }
    data_sources(spec, path, errors);
    class_name(spec, "volumeAttributesClassName", path, errors);
}

/// Returns the warnings for the `spec` of a claim.
pub(super) fn claim_spec_warnings(spec: &Value, path: &FieldPath<'_>) -> Vec<String> {
    let resources = path.child("resources");
    let warning = |field: &&str| {
        let amount = Quantity::parse(spec.text(&["resources", field, "storage"])).ok()?;
        let list = resources.child(field);
        let path = list.key("storage");
        (!amount.is_whole())
            .then(|| format!("{path}: fractional byte value \"{amount}\" is invalid, must be an integer"))
    };
    ["requests", "limits"].iter().filter_map(warning).collect()
}

/// Validates the access modes: each must be known, and `ReadWriteOncePod` cannot be combined with others.
pub(super) fn access_modes(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("accessModes");
    let (mut single, mut others) = (false, false);
    for mode in spec.list(&["accessModes"]) {
        match mode.as_str().unwrap_or_default() {
            "ReadWriteOncePod" => single = true,
            text if ACCESS_MODES.contains(&text) => others = true,
            text => errors.push(FieldError::not_supported(&path, text, &ACCESS_MODES)),
        }
    }
    if single && others {
        let detail = "may not use ReadWriteOncePod with other access modes";
        errors.push(FieldError::forbidden(&path, detail));
    }
}

pub(super) fn volume_mode(mode: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let mode = mode.as_str().unwrap_or_default();
    supported(mode, &VOLUME_MODES, &path.child("volumeMode"), errors);
}

/// Checks that an amount of storage is positive.
pub(super) fn positive(amount: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let text = amount.as_str().unwrap_or_default();
    if Quantity::parse(text).is_ok_and(|amount| amount.sign() <= 0) {
        errors.push(FieldError::invalid(path, text, "must be greater than zero"));
    }
}

fn class_name(spec: &Value, field: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let name = spec.text(&[field]);
    if !name.is_empty() {
        names::subdomain(name, &path.child(field), errors);
    }
}

/// Validates a claim's data source, which may be given in the old field `dataSource`, in the new `dataSourceRef`, or identically in both.
fn data_sources(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let old = spec.field(&["dataSource"]);
    let new = spec.field(&["dataSourceRef"]);
    for (field, source) in [("dataSource", old), ("dataSourceRef", new)] {
        if let Some(source) = source {
            data_source(source, &path.child(field), errors);
        }
    }
    let (Some(old), Some(new)) = (old, new) else {
        return;
    };
    let same = |field: &&str| old.field(&[field]) == new.field(&[field]);
    let detail = if !new.text(&["namespace"]).is_empty() {
        "may not be specified when dataSourceRef.namespace is specified"
    } else if !["apiGroup", "kind", "name"].iter().all(same) {
        "must match dataSourceRef"
    } else {
        return;
    };
    // Upstream shows a thing of its own here, which has no fields.
    errors.push(FieldError::invalid(path, json!({}), detail));
}

fn data_source(source: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["name", "kind"] {
        if source.text(&[field]).is_empty() {
            errors.push(FieldError::required(&path.child(field), ""));
        }
    }
    let kind = source.text(&["kind"]);
    match source.text(&["apiGroup"]) {
        "" if kind != CLAIM => {
            let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errors.push(FieldError::invalid(path, kind, detail));
        }
        "" => {}
        group => names::subdomain(group, &path.child("apiGroup"), errors),
    }
    let namespace = source.text(&["namespace"]);
    if !namespace.is_empty() {
        names::label(namespace, &path.child("namespace"), errors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persistent_volume_claim_specs_are_validated() {
        const SIZE: &str = "spec.resources[storage]";
        let spec = |field: &str, value: Value| {
            let mut spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
            spec[field] = value;
            spec
        };
        let volume = |name: &str| json!({"kind": "PersistentVolumeClaim", "name": name});
        let mut copied = spec("dataSource", volume("a"));
        copied["dataSourceRef"] = volume("b");
        for (spec, expected) in [
            (spec("volumeMode", json!("Block")), vec![]),
            (
                spec("accessModes", json!([])),
                vec!["spec.accessModes: Required value: at least 1 access mode is required".to_owned()],
            ),
            (
                spec("accessModes", json!(["ReadWriteOncePod", "ReadWriteOncePod"])),
                vec![],
            ),
            (
                spec("accessModes", json!(["ReadWriteOncePod", "ReadWriteMany"])),
                vec!["spec.accessModes: Forbidden: may not use ReadWriteOncePod with other access modes".to_owned()],
            ),
            (
                spec("resources", json!({})),
                vec![format!("{SIZE}: Required value")],
            ),
            (
                spec("resources", json!({"requests": {"storage": "-1"}})),
                vec![format!("{SIZE}: Invalid value: \"-1\": must be greater than zero")],
            ),
            (
                spec("dataSource", json!({"kind": "Disk", "name": "x"})),
                vec!["spec.dataSource: Invalid value: \"Disk\": must be 'PersistentVolumeClaim' when referencing the default \
                      apiGroup".to_owned()],
            ),
            (
                copied,
                vec!["spec: Invalid value: {}: must match dataSourceRef".to_owned()],
            ),
        ] {
            let mut errors = Errors::new();
            claim_spec(&spec, &FieldPath::root("spec"), &mut errors);
            let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(texts, expected, "{spec}");
        }
    }

    #[test]
    fn fractional_byte_amounts_cause_a_warning() {
        let spec = json!({"resources": {"requests": {"storage": "500m"}, "limits": {"storage": "1Gi"}}});
        assert_eq!(
            claim_spec_warnings(&spec, &FieldPath::root("spec")),
            ["spec.resources.requests[storage]: fractional byte value \"500m\" is invalid, must be an integer"]
        );
    }
}
