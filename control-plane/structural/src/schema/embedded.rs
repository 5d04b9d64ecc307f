//! Validates the type and metadata of embedded resources (`x-kubernetes-embedded-resource`).
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/schema/objectmeta`.

use api_machinery::{
    FieldError, FieldErrors, FieldPath, Form, ObjectExt, ObjectMutExt, Schema as Builtin, decode,
    dns_1035_label_errors, path_segment_errors, validate_meta_create,
};
use serde_json::{Map, Value, json};

use super::compiled::{Child, Node};
use super::complete::object_meta;

/// Checks all embedded resources of a value.
pub(super) fn check_embedded(value: &Value, node: &Node, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !node.flags.embeds || errors.is_full() {
        return;
    }
    match value {
        Value::Object(map) => {
            if node.flags.embedded {
                check_resource(map, path, errors);
            }
            for (name, value) in map {
                match node.child(name) {
                    Child::Property(below) => check_embedded(value, below, &path.child(name), errors),
                    Child::Entry(below) => check_embedded(value, below, &path.key(name), errors),
                    Child::Any | Child::Unknown => {}
                }
            }
        }
        Value::Array(items) => {
            if let Some(below) = &node.items {
                for (index, item) in items.iter().enumerate() {
                    check_embedded(item, below, &path.index(index), errors);
                }
            }
        }
        _ => {}
    }
}

/// Validates the `apiVersion`, `kind` and `metadata` of an embedded resource.
pub(super) fn check_resource(map: &Map<String, Value>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in ["apiVersion", "kind"] {
        let location = path.child(name);
        match map.get(name) {
            None => errors.push(FieldError::required(&location, "")),
            Some(Value::String(text)) if text.is_empty() => {
                errors.push(FieldError::invalid(&location, "", "must not be empty"));
            }
            Some(Value::String(text)) if name == "kind" => {
                let wrong = dns_1035_label_errors(&text.to_lowercase());
                if !wrong.is_empty() {
                    let wrong = wrong.join(",");
                    let detail = format!("may have mixed case, but should otherwise match: {wrong}");
                    errors.push(FieldError::invalid(&location, text.as_str(), detail));
                }
            }
            Some(Value::String(text)) if text.matches('/').count() > 1 => {
                let detail = format!("unexpected GroupVersion string: {text}");
                errors.push(FieldError::invalid(&location, text.as_str(), detail));
            }
            Some(Value::String(_)) => {}
            Some(other) => errors.push(FieldError::invalid(&location, other, "must be a string")),
        }
    }
    if let Some(metadata) = map.get("metadata") {
        check_metadata(metadata, path, errors);
    }
}

fn check_metadata(metadata: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut decoded = metadata.clone();
    if let Err(error) = decode(Builtin::newest(), object_meta(), &mut decoded, Form::Complete) {
        let location = path.child("metadata");
        errors.push(FieldError::invalid(&location, metadata, error.to_string()));
        return;
    }
    let mut resource = json!({"metadata": decoded});
    if resource.name().is_empty() {
        // An embedded resource need not have a name.
        resource.set(&["metadata", "name"], "unnamed");
    }
    let namespaced = !resource.namespace().is_empty();
    let found = validate_meta_create(&resource, namespaced, |name| path_segment_errors(&name.checked()));
    errors.extend(found.iter().cloned().map(|mut error| {
        error.field = path.child(&error.field).to_string();
        error
    }));
}
