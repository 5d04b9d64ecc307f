//! Validates the keywords that say how a schema's lists and maps merge: list types, their keys, and map types.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::Options;
use crate::props::Props;

const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const KEYS: &str = "x-kubernetes-list-map-keys";

pub(super) fn validate(schema: Props<'_>, path: &FieldPath<'_>, options: &Options, errors: &mut FieldErrors) {
    if let Some(map_type) = schema.get(MAP_TYPE).and_then(Value::as_str) {
        must_be(schema, "object", MAP_TYPE, path, errors);
        if !matches!(map_type, "atomic" | "granular") {
            let known = ["atomic", "granular"];
            errors.push(FieldError::not_supported(&path.child(MAP_TYPE), map_type, &known));
        }
    }
    if let Some(list_type) = schema.list_type() {
        if schema.type_name() != "array" {
            must_be(schema, "array", LIST_TYPE, path, errors);
        } else if options.require_atomic_sets {
            check_set_items(schema, path, errors);
        }
        if !matches!(list_type, "atomic" | "set" | "map") {
            let known = ["atomic", "set", "map"];
            errors.push(FieldError::not_supported(&path.child(LIST_TYPE), list_type, &known));
        }
    }
    validate_keys(schema, path, errors);
    if options.require_sound_keys {
        check_key_fields(schema, path, errors);
    }
}

fn must_be(schema: Props<'_>, expected: &str, because: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let detail = format!("must be {expected} if {because} is specified");
    let location = path.child("type");
    match schema.type_name() {
        "" => errors.push(FieldError::required(&location, detail)),
        right if right == expected => {}
        other => errors.push(FieldError::invalid(&location, other, detail)),
    }
}

/// Checks that the items of a set are atomic, because they are compared as a whole.
pub(crate) fn check_set_items(schema: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Some(items) = schema.schema("items").filter(|_| schema.list_type() == Some("set")) else {
        return;
    };
    let map_type = items.get(MAP_TYPE).and_then(Value::as_str);
    let field = match items.type_name() {
        "array" if items.list_type().is_some_and(|list_type| list_type != "atomic") => LIST_TYPE,
        "object" if map_type != Some("atomic") => MAP_TYPE,
        _ => return,
    };
    let shown = items.get(LIST_TYPE).cloned().unwrap_or_default();
    let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
    let location = path.child("items");
    errors.push(FieldError::invalid(&location.child(field), shown, detail));
}

fn validate_keys(schema: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let keys: Vec<&str> = schema.texts(KEYS).collect();
    if !keys.is_empty() && schema.list_type() != Some("map") {
        let (location, detail) = (path.child(LIST_TYPE), "must be map if x-kubernetes-list-map-keys is non-empty");
        errors.push(match schema.list_type() {
            None => FieldError::required(&location, detail),
            Some(other) => FieldError::invalid(&location, other, detail),
        });
    }
    if schema.list_type() != Some("map") {
        return;
    }
    let (keys_path, items_path) = (path.child(KEYS), path.child("items"));
    if keys.is_empty() {
        let detail = "must not be empty if x-kubernetes-list-type is map";
        errors.push(FieldError::required(&keys_path, detail));
    }
    let Some(items) = schema.schema("items") else {
        let detail = "must have a schema if x-kubernetes-list-type is map";
        errors.push(FieldError::required(&items_path, detail));
        return;
    };
    if items.type_name() != "object" {
        let detail = "must be object if parent array's x-kubernetes-list-type is map";
        errors.push(FieldError::invalid(&items_path.child("type"), items.type_name(), detail));
        return;
    }
    let shown = schema.get(KEYS).cloned().unwrap_or_default();
    let mut seen = HashSet::new();
    for key in &keys {
        // Each error shows all keys.
        if errors.is_full() {
            return;
        }
        match items.property(key).map(Props::type_name) {
            None => {
                let detail = "entries must all be names of item properties";
                errors.push(FieldError::invalid(&keys_path, &shown, detail));
            }
            Some("array" | "object") => {
                let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
                let properties = items_path.child("properties");
                let location = properties.key(key);
                errors.push(FieldError::invalid(&location.child("type"), items.type_name(), detail));
            }
            Some(_) => {}
        }
        if !seen.insert(key) {
            let detail = "must not contain duplicate entries";
            errors.push(FieldError::invalid(&keys_path, &shown, detail));
        }
    }
}

/// Checks that the key fields of a list of type `map` are present in every item and are not nullable.
pub(crate) fn check_key_fields(schema: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let (Some(list_type @ ("set" | "map")), Some(items)) = (schema.list_type(), schema.schema("items")) else {
        return;
    };
    let items_path = path.child("items");
    if items.flag("nullable") {
        let detail = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        errors.push(FieldError::forbidden(&items_path.child("nullable"), detail));
    }
    if list_type == "set" {
        return;
    }
    let properties = items_path.child("properties");
    for key in schema.texts(KEYS) {
        let Some(property) = items.property(key) else {
            continue;
        };
        let location = properties.key(key);
        let is_key = "this property is in x-kubernetes-list-map-keys, so it";
        if !items.texts("required").any(|name| name == key) && property.get("default").is_none() {
            let detail = format!("{is_key} must have a default or be a required property");
            errors.push(FieldError::required(&location.child("default"), detail));
        }
        if property.flag("nullable") {
            let detail = format!("{is_key} cannot be nullable");
            errors.push(FieldError::forbidden(&location.child("nullable"), detail));
        }
    }
}
