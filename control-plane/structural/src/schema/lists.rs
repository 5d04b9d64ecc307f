//! Lists that are sets or maps: no item, or no key, may occur twice.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/schema/listtype`.

use std::collections::HashMap;

use api_machinery::{FieldError, FieldErrors, FieldPath, ListType};
use serde_json::{Map, Value};

use super::compiled::{Child, Node};

/// Reports duplicate items in every list of type `set` or `map` within `value`.
pub(super) fn check_unique(value: &Value, node: &Node, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !node.flags.unique || errors.is_full() {
        return;
    }
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                match node.child(name) {
                    Child::Property(below) => check_unique(value, below, &path.child(name), errors),
                    Child::Entry(below) => check_unique(value, below, &path.key(name), errors),
                    Child::Any | Child::Unknown => {}
                }
            }
        }
        Value::Array(items) => {
            match node.list_type {
                Some(ListType::Set) => {
                    for index in repeated(items) {
                        errors.push(FieldError::duplicate(&path.index(index), &items[index]));
                    }
                }
                Some(ListType::Map) => check_keys(items, &node.keys, path, errors),
                _ => {}
            }
            if let Some(below) = &node.items {
                for (index, item) in items.iter().enumerate() {
                    check_unique(item, below, &path.index(index), errors);
                }
            }
        }
        _ => {}
    }
}

fn check_keys(items: &[Value], keys: &[String], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let other = items.iter().position(|item| !item.is_object() && !item.is_null());
    if let Some(index) = other {
        let detail = "must be an object for an array of list-type map";
        errors.push(FieldError::invalid(&path.index(index), &items[index], detail));
        return;
    }
    let key = |item: &Value| {
        let value = |key: &String| Some((key.clone(), item.get(key)?.clone()));
        let mut key = keys.iter().filter_map(value).collect::<Map<_, _>>();
        key.sort_keys();
        Value::Object(key)
    };
    let found: Vec<Value> = items.iter().map(key).collect();
    for index in repeated(&found) {
        errors.push(FieldError::duplicate(&path.index(index), &found[index]));
    }
}

/// Returns the index of the second occurrence of each value that is repeated.
fn repeated(items: &[Value]) -> Vec<usize> {
    if items.len() < 2 {
        return Vec::new();
    }
    let mut seen: HashMap<String, u32> = HashMap::with_capacity(items.len());
    let again = |(index, item): (usize, &Value)| {
        let times = seen.entry(canonical(item)).or_default();
        *times += 1;
        (*times == 2).then_some(index)
    };
    items.iter().enumerate().filter_map(again).collect()
}

/// Returns the index of the first item that repeats an earlier one.
pub(super) fn first_repeated(items: &[Value]) -> Option<usize> {
    repeated(items).first().copied()
}

/// Serializes a value with sorted fields, so that equal values give equal text.
fn canonical(value: &Value) -> String {
    match value {
        Value::Object(_) | Value::Array(_) => {
            let mut sorted = value.clone();
            sorted.sort_all_objects();
            sorted.to_string()
        }
        scalar => scalar.to_string(),
    }
}
