//! Validation of the classes of volumes: StorageClasses, which say how volumes are provisioned, and the classes of attributes that can be
//! changed later.
//!
//! Upstream: `pkg/registry/storage/storageclass`.

use std::collections::{BTreeMap, BTreeSet};

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::{Map, Value};

use super::RestStrategy;
use super::checks::Errors;
use super::names;
use super::node_selectors::deprecated_node_label;
use super::values::fill;

/// The maximum number of parameters of a StorageClass or VolumeAttributesClass.
const PARAMETERS_LIMIT: usize = 512;
/// The maximum total size of the parameters of a StorageClass or VolumeAttributesClass, in bytes.
const PARAMETERS_BYTES: usize = 256 << 10;
const RECLAIM_POLICIES: [&str; 2] = ["Delete", "Retain"];
const BINDING_MODES: [&str; 2] = ["Immediate", "WaitForFirstConsumer"];

pub(super) struct StorageClass;

impl RestStrategy for StorageClass {
    fn default(&self, object: &mut Value) {
        fill(object, "reclaimPolicy", "Delete");
        fill(object, "volumeBindingMode", "Immediate");
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        provisioner(object, "provisioner", errors);
        parameters(object, errors);
        let policy = object.text(&["reclaimPolicy"]);
        if !policy.is_empty() && !RECLAIM_POLICIES.contains(&policy) {
            let path = FieldPath::root("reclaimPolicy");
            errors.push(FieldError::not_supported(&path, policy, &RECLAIM_POLICIES));
        }
        let mode = object.text(&["volumeBindingMode"]);
        if !BINDING_MODES.contains(&mode) {
            let path = FieldPath::root("volumeBindingMode");
            errors.push(FieldError::not_supported(&path, mode, &BINDING_MODES));
        }
        topologies(object.list(&["allowedTopologies"]), errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        for field in ["parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"] {
            super::checks::immutable(object, old, &[field], errors);
        }
    }

    fn warnings(&self, object: &Value, _: Option<&Value>) -> Vec<String> {
        let list = FieldPath::root("allowedTopologies");
        let mut warnings = Vec::new();
        for (i, term) in object.list(&["allowedTopologies"]).iter().enumerate() {
            let term_path = list.index(i);
            let path = term_path.child("matchLabelExpressions");
            for (j, expression) in term.list(&["matchLabelExpressions"]).iter().enumerate() {
                if let Some(message) = deprecated_node_label(expression.text(&["key"])) {
                    warnings.push(format!("{}: {message}", path.index(j).child("key")));
                }
            }
        }
        warnings
    }
}

pub(super) struct VolumeAttributesClass;

impl RestStrategy for VolumeAttributesClass {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        provisioner(object, "driverName", errors);
        parameters(object, errors);
        if object.map(&["parameters"]).is_none_or(Map::is_empty) {
            let detail = "must contain at least one key/value pair";
            errors.push(FieldError::required(&FieldPath::root("parameters"), detail));
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        for field in ["driverName", "parameters"] {
            if object.field(&[field]) != old.field(&[field]) {
                let detail = format!("updates to {field} are forbidden.");
                errors.push(FieldError::forbidden(&FieldPath::root(field), detail));
            }
        }
        self.validate_create(object, errors);
    }
}

/// Validates the name of the provisioner or driver in `field`. Upper case is accepted.
fn provisioner(object: &Value, field: &str, errors: &mut Errors) {
    let path = FieldPath::root(field);
    match object.text(&[field]) {
        "" => errors.push(FieldError::required(&path, "")),
        name => names::qualified(&name.to_lowercase(), &path, errors),
    }
}

fn parameters(object: &Value, errors: &mut Errors) {
    let path = FieldPath::root("parameters");
    let Some(parameters) = object.map(&["parameters"]) else {
        return;
    };
    if parameters.len() > PARAMETERS_LIMIT {
        errors.push(FieldError::too_long(&path, PARAMETERS_LIMIT));
        return;
    }
    if parameters.contains_key("") {
        errors.push(FieldError::invalid(&path, "", "field can not be empty."));
    }
    let sizes = parameters.iter().map(|(key, value)| key.len() + value.as_str().map_or(0, str::len));
    if sizes.sum::<usize>() > PARAMETERS_BYTES {
        errors.push(FieldError::too_long(&path, PARAMETERS_BYTES));
    }
}

/// A topology selector term: the allowed values of each label.
type Term<'t> = BTreeMap<&'t str, BTreeSet<&'t str>>;

/// Validates `allowedTopologies`, which restricts where volumes may be provisioned.
fn topologies(terms: &[Value], errors: &mut Errors) {
    let list = FieldPath::root("allowedTopologies");
    let mut seen: BTreeMap<Term<'_>, usize> = BTreeMap::new();
    for (i, term) in terms.iter().enumerate() {
        let path = list.index(i);
        let path = path.child("matchLabelExpressions");
        let term = topology(term.list(&["matchLabelExpressions"]), &path, errors);
        // To upstream, a term that asks for nothing repeats each of as many that are not there yet.
        let unmade = if term.is_empty() { terms.len() } else { 0 };
        let known = seen.entry(term).or_default();
        errors.extend((0..unmade + *known).map(|_| FieldError::duplicate(&path, "")));
        *known += 1;
    }
}

fn topology<'t>(expressions: &'t [Value], list: &FieldPath<'_>, errors: &mut Errors) -> Term<'t> {
    let mut term = Term::new();
    for (i, expression) in expressions.iter().enumerate() {
        let path = list.index(i);
        let (key, key_path) = (expression.text(&["key"]), path.child("key"));
        let values = expression.list(&["values"]);
        let values_path = path.child("values");
        if values.is_empty() {
            errors.push(FieldError::required(&values_path, ""));
        }
        let mut set = BTreeSet::new();
        for (j, value) in values.iter().enumerate() {
            let value = value.as_str().unwrap_or_default();
            if !set.insert(value) {
                errors.push(FieldError::duplicate(&values_path.index(j), value));
            }
        }
        names::qualified(key, &key_path, errors);
        if term.insert(key, set).is_some() {
            errors.push(FieldError::duplicate(&key_path, key));
        }
    }
    term
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    fn zones(values: &[&str]) -> Value {
        json!({"matchLabelExpressions": [{"key": "zone", "values": values}]})
    }

    #[test]
    fn invalid_reclaim_policy_provisioner_or_topologies_of_a_storage_class_are_rejected() {
        const TERM: &str = "allowedTopologies[1].matchLabelExpressions";
        for (field, value, expected) in [
            ("reclaimPolicy", json!(""), vec![]),
            (
                "reclaimPolicy",
                json!("Recycle"),
                vec![
                    "reclaimPolicy: Unsupported value: \"Recycle\": supported values: \"Delete\", \"Retain\""
                        .to_owned(),
                ],
            ),
            ("provisioner", json!(""), vec!["provisioner: Required value".to_owned()]),
            ("provisioner", json!("Example.com/Disk"), vec![]),
            ("allowedTopologies", json!([zones(&["a"]), zones(&["b"])]), vec![]),
            (
                "allowedTopologies",
                json!([zones(&["a", "b"]), zones(&["b", "a"])]),
                vec![format!("{TERM}: Duplicate value: \"\"")],
            ),
            (
                "allowedTopologies",
                json!([zones(&["a"]), zones(&["a", "c", "c"])]),
                vec![format!("{TERM}[0].values[2]: Duplicate value: \"c\"")],
            ),
        ] {
            let mut class = json!({"provisioner": "p"});
            class[field] = value;
            assert_eq!(created(&StorageClass, class), expected);
        }
    }

    #[test]
    fn parameters_of_storage_classes_and_volume_attributes_classes_are_immutable() {
        let old = json!({"provisioner": "p", "driverName": "p", "parameters": {"a": "b"}});
        let mut new = old.clone();
        new["parameters"]["a"] = json!("c");
        assert_eq!(
            updated(&StorageClass, new.clone(), &old),
            ["parameters: Invalid value: {\"a\":\"c\"}: field is immutable"]
        );
        assert_eq!(
            updated(&VolumeAttributesClass, new, &old),
            ["parameters: Forbidden: updates to parameters are forbidden."]
        );
        let none = json!({"driverName": "p"});
        assert_eq!(
            created(&VolumeAttributesClass, none),
            ["parameters: Required value: must contain at least one key/value pair"]
        );
    }
}
