//! Walks over one object, to collect the fields that it sets and to check that it matches its schema.

use std::collections::BTreeSet;

use serde_json::Value;

use super::field_set::{Entry, FieldSet};
use super::path::PathElement;
use super::shape::{Shape, TypeRef};
use crate::status::{MAX_SHOWN_BYTES, shown};

/// Returns the set of all fields that `value` specifies: leaf fields, items of associative lists, entries of maps, and empty structs.
pub(super) fn fields_of(node: impl TypeRef, value: &Value) -> FieldSet {
    collect(node, value).below
}

fn collect(node: impl TypeRef, value: &Value) -> Entry {
    let (mut member, mut below) = (false, Vec::new());
    match (node.shape(value), value) {
        (Shape::Scalar | Shape::List { atomic: true } | Shape::Map { atomic: true }, _) => member = true,
        (Shape::List { .. }, Value::Array(items)) => {
            for item in items {
                let Ok(element) = node.element(item) else {
                    continue;
                };
                let mut child = collect(node.item(), item);
                child.member = true;
                below.push((element, child));
            }
        }
        (Shape::Map { .. }, Value::Object(map)) => {
            for (key, value) in map {
                let mut child = collect(node.entry(key), value);
                let empty = value.is_null() || value.as_object().is_some_and(|map| map.is_empty());
                child.member |= empty || !node.declares(key);
                below.push((PathElement::Field(key.clone()), child));
            }
        }
        _ => {}
    }
    Entry { member, below: FieldSet::new(below) }
}

/// The maximum number of schema validation errors that server-side apply reports for one object.
const MAX_ERRORS: usize = 100;

/// Validates a value against its schema. Each error has its path: `.spec.foo: field not declared in schema`.
pub(super) fn validate(node: impl TypeRef, value: &Value) -> Result<(), String> {
    let mut errors = Vec::new();
    check(node, value, &mut Vec::new(), &mut errors);
    match errors.len() {
        0 => Ok(()),
        1 => Err(errors.remove(0)),
        _ => Err(format!("errors:\n  {}", errors.join("\n  "))),
    }
}

fn check(node: impl TypeRef, value: &Value, path: &mut Vec<PathElement>, errors: &mut Vec<String>) {
    if errors.len() >= MAX_ERRORS {
        return;
    }
    let report = |path: &[PathElement], text: String| match super::path::show(path) {
        path if path.is_empty() => text,
        path => format!("{path}: {text}"),
    };
    match (node.shape(value), value) {
        (_, Value::Null) => {}
        (Shape::Scalar, value) => {
            let fits = match node.scalar() {
                Some("numeric") => value.is_number(),
                Some("boolean") => value.is_boolean(),
                Some("string") => value.is_string(),
                _ => !value.is_object() && !value.is_array(),
            };
            if !fits {
                errors.push(report(path, mismatch(node.scalar().unwrap_or_default(), value)));
            }
        }
        (Shape::List { atomic }, Value::Array(items)) => {
            let mut seen = BTreeSet::new();
            for (index, item) in items.iter().enumerate() {
                let element = if atomic {
                    PathElement::Index(index as i64)
                } else {
                    match node.element(item) {
                        Ok(element) => element,
                        Err(error) => {
                            errors.push(report(path, format!("element {index}: {error}")));
                            return;
                        }
                    }
                };
                if !seen.insert(element.clone()) && errors.len() < MAX_ERRORS {
                    let name = super::path::show(&[&element]);
                    errors.push(report(path, format!("duplicate entries for key {name}")));
                }
                path.push(element);
                check(node.item(), item, path, errors);
                path.pop();
            }
        }
        (Shape::Map { .. }, Value::Object(map)) => {
            for (key, value) in map {
                path.push(PathElement::Field(key.clone()));
                if !node.is_open() && !node.declares(key) {
                    errors.push(report(path, "field not declared in schema".to_owned()));
                    path.pop();
                    return;
                }
                check(node.entry(key), value, path, errors);
                path.pop();
            }
        }
        (Shape::List { .. }, other) => errors.push(report(path, format!("expected list, got {}", show(other)))),
        (Shape::Map { .. }, other) => errors.push(report(path, format!("expected map, got {}", show(other)))),
    }
}

/// Returns the paths of the atomic lists and maps in a value, which cannot be merged.
pub(super) fn atomic_paths(node: impl TypeRef, value: &Value) -> Vec<String> {
    let mut found = Vec::new();
    find_atomic(node, value, &mut Vec::new(), &mut found);
    found
}

fn find_atomic(node: impl TypeRef, value: &Value, path: &mut Vec<PathElement>, found: &mut Vec<String>) {
    if found.len() >= MAX_ERRORS {
        return;
    }
    let children: Vec<_> = match (node.shape(value), value) {
        (Shape::List { atomic }, Value::Array(items)) => {
            found.extend(atomic.then(|| super::path::show(&path[..])));
            let items = items.iter().enumerate();
            items.map(|(index, item)| (PathElement::Index(index as i64), item)).collect()
        }
        (Shape::Map { atomic }, Value::Object(map)) => {
            found.extend(atomic.then(|| super::path::show(&path[..])));
            let fields = map.iter().filter(|(key, _)| node.declares(key));
            fields.map(|(key, value)| (PathElement::Field(key.clone()), value)).collect()
        }
        _ => return,
    };
    for (element, value) in children {
        let node = node.child(&element);
        path.push(element);
        find_atomic(node, value, path, found);
        path.pop();
    }
}

fn mismatch(expected: &str, value: &Value) -> String {
    match expected {
        "numeric" => {
            let go_type = match value {
                Value::String(_) => "string",
                Value::Bool(_) => "bool",
                Value::Array(_) => "[]interface {}",
                _ => "map[string]interface {}",
            };
            format!("expected numeric (int or float), got {go_type}")
        }
        "" => format!("expected any scalar, got {}", show(value)),
        expected => format!("expected {expected}, got {}", show(value)),
    }
}

fn show(value: &Value) -> String {
    match value {
        Value::String(text) => format!("{:?}", shown(text, MAX_SHOWN_BYTES)),
        other => shown(crate::strategic_merge::go_value(other), MAX_SHOWN_BYTES),
    }
}
