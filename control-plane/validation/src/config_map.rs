//! Validation of ConfigMaps.
//!
//! Upstream: `pkg/registry/core/configmap`.

use std::collections::BTreeMap;

use api_machinery::{FieldError, FieldPath, ObjectExt, config_map_key_errors};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, invalid_each};

/// The maximum total size of the values of a ConfigMap or Secret, in bytes.
pub(super) const MAX_SIZE: usize = 1024 * 1024;

pub(super) struct ConfigMap;

impl RestStrategy for ConfigMap {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let binary = object.map(&["binaryData"]);
        let mut size = 0;
        let path = FieldPath::root("data");
        for (key, value) in object.map(&["data"]).into_iter().flatten() {
            invalid_each(&path.key(key), key, config_map_key_errors(key), errors);
            if binary.is_some_and(|binary| binary.contains_key(key)) {
                let detail = "duplicate of key present in binaryData";
                errors.push(FieldError::invalid(&path.key(key), key.as_str(), detail));
            }
            size += value.as_str().map_or(0, str::len);
        }
        let path = FieldPath::root("binaryData");
        for (key, value) in binary.into_iter().flatten() {
            invalid_each(&path.key(key), key, config_map_key_errors(key), errors);
            size += decoded_length(value);
        }
        if size > MAX_SIZE {
            errors.push(FieldError::too_long(&FieldPath::root(""), MAX_SIZE));
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        frozen(object, old, &["data", "binaryData"], errors);
        self.validate_create(object, errors);
    }
}

/// Rejects changes to `fields`, and to `immutable` itself, once the object has `immutable` set.
pub(super) fn frozen(object: &Value, old: &Value, fields: &[&str], errors: &mut Errors) {
    if !old.flag(&["immutable"]) {
        return;
    }
    let detail = "field is immutable when `immutable` is set";
    if !object.flag(&["immutable"]) {
        errors.push(FieldError::forbidden(&FieldPath::root("immutable"), detail));
    }
    for field in fields {
        if entries(object, field) != entries(old, field) {
            errors.push(FieldError::forbidden(&FieldPath::root(field), detail));
        }
    }
}

/// Returns the entries of the map `field`. Older releases have stored some empty values as null.
fn entries<'a>(object: &'a Value, field: &str) -> BTreeMap<&'a str, &'a str> {
    let members = object[field].as_object().into_iter().flatten();
    members.map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default())).collect()
}

/// Returns the number of bytes that a base64 string decodes to.
pub(super) fn decoded_length(value: &Value) -> usize {
    let text = value.as_str().unwrap_or_default();
    let padding = text.bytes().rev().take_while(|byte| *byte == b'=').count();
    (text.len() / 4 * 3).saturating_sub(padding)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    #[test]
    fn stored_null_of_an_immutable_object_equals_an_empty_value() {
        let old = json!({"metadata": {}, "immutable": true, "binaryData": {"a": null}});
        let new = json!({"metadata": {}, "immutable": true, "binaryData": {"a": ""}});
        assert_eq!(updated(&ConfigMap, new, &old).concat(), "");
    }

    #[test]
    fn immutable_config_maps_cannot_be_changed() {
        let old = json!({"metadata": {}, "immutable": true, "data": {"a": "1"}});
        let new = json!({"metadata": {}, "immutable": true, "data": {"a": "2"}});
        assert_eq!(updated(&ConfigMap, new, &old), ["data: Forbidden: field is immutable when `immutable` is set"]);
        let errors = created(&ConfigMap, json!({"metadata": {}, "data": {"a/b": ""}}));
        assert!(errors[0].starts_with("data[a/b]: Invalid value: \"a/b\": a valid config key must"), "{errors:?}");
    }
}
