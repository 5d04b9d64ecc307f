//! Validation shared by FlowSchemas and priority levels: the unchangeable specs of mandatory objects, and status conditions.
//!
//! Upstream: `pkg/apis/flowcontrol/validation`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use serde_json::Value;

use super::checks::Errors;

/// Checks that a mandatory FlowSchema or priority level, which every cluster has and users cannot change, has the spec `fixed`. `go_type`
/// is upstream's name for the spec's type.
pub(super) fn fixed_spec(object: &Value, fixed: &Value, go_type: &str, errors: &mut Errors) {
    let spec = &object["spec"];
    if !is_same(spec, fixed) {
        let why = format!("spec of '{}' must equal the fixed value", object.name());
        let spec = as_internal(go_type, spec);
        errors.push(FieldError::invalid(&FieldPath::root("spec"), spec, why));
    }
}

/// Returns whether two values are equal, treating empty values as absent.
pub(super) fn is_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(a), Value::Object(b)) => {
            let mut keys = a.keys().chain(b.keys());
            keys.all(|key| is_same(&one[key.as_str()], &other[key.as_str()]))
        }
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b)),
        _ => one == other || (is_empty(one) && is_empty(other)),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.values().all(is_empty),
        Value::Bool(true) => false,
    }
}

/// Checks that every condition has a type, and that no type occurs twice.
pub(super) fn condition_types(object: &Value, errors: &mut Errors) {
    let list = FieldPath::root("status.conditions");
    let mut seen = HashSet::new();
    for (i, condition) in object.list(&["status", "conditions"]).iter().enumerate() {
        let path = list.index(i);
        let kind = condition.text(&["type"]);
        if !seen.insert(kind) {
            errors.push(FieldError::duplicate(&path.child("type"), kind));
        }
        if kind.is_empty() {
            errors.push(FieldError::required(&path.child("type"), ""));
        }
    }
}
