//! Merges an applied configuration into a live object, and takes fields out of an object.
//!
//! Upstream: `vendor/sigs.k8s.io/structured-merge-diff/v6/typed/merge.go`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::field_set::FieldSet;
use super::path::PathElement;
use super::shape::{Shape, TypeRef, shape_beside};
use crate::lookup::member;

/// Merges the configuration into the live object. No field is removed.
///
/// # Errors
///
/// Fails if an item of an associative list has no valid key, or the configuration has the same key twice.
pub(super) fn merge(node: impl TypeRef, live: &Value, config: &Value) -> Result<Value, String> {
    let merged = merge_values(node, Some(live), Some(config))?;
    Ok(merged.unwrap_or_else(|| Value::Object(Map::new())))
}

fn merge_values(node: impl TypeRef, live: Option<&Value>, config: Option<&Value>) -> Result<Option<Value>, String> {
    let Some(decisive) = config.or(live) else {
        return Ok(None);
    };
    let shape = shape_beside(node, config, live);
    let same = shape_beside(node, live, config) == shape;
    match shape {
        Shape::List { atomic: false } if same => {
            let (live, config) = (list(live), list(config));
            if !live.is_empty() || !config.is_empty() {
                let items = items(node, live, config)?;
                return Ok((!items.is_empty()).then_some(Value::Array(items)));
            }
        }
        Shape::Map { atomic: false } if same => {
            let nothing = Map::new();
            let live = live.and_then(Value::as_object).unwrap_or(&nothing);
            let config = config.and_then(Value::as_object).unwrap_or(&nothing);
            if !live.is_empty() || !config.is_empty() {
                let mut out = Map::with_capacity(live.len().max(config.len()));
                let added = config.keys().filter(|key| member(live, key).is_none());
                for key in live.keys().chain(added) {
                    let merged = merge_values(node.entry(key), member(live, key), member(config, key))?;
                    if let Some(value) = merged {
                        out.insert(key.clone(), value);
                    }
                }
                return Ok((!out.is_empty()).then_some(Value::Object(out)));
            }
        }
        _ => {}
    }
    Ok(Some(decisive.clone()))
}

/// Returns the items of a list, or an empty slice if the value is absent or not a list.
pub(super) fn list(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// An indexed associative list: the keys of its items in order, and the item for each key (`None` if several items share the key).
type Indexed<'v> = (Vec<PathElement>, BTreeMap<PathElement, Option<&'v Value>>);

fn index<'v>(node: impl TypeRef, items: &'v [Value], duplicates: bool) -> Result<Indexed<'v>, String> {
    let mut elements = Vec::with_capacity(items.len());
    let mut by_element = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let element = node.element(item).map_err(|error| format!("element {index}: {error}"))?;
        let is_duplicate = by_element.contains_key(&element);
        if is_duplicate && !duplicates {
            return Err(format!("duplicate entries for key {element}"));
        }
        // Duplicates of the live object are not merged into.
        by_element.insert(element.clone(), (!is_duplicate).then_some(item));
        elements.push(element);
    }
    Ok((elements, by_element))
}

/// Merges associative lists. Items present in both follow the configuration's order. Items only in the live list keep their positions
/// between them.
fn items(node: impl TypeRef, live: &[Value], config: &[Value]) -> Result<Vec<Value>, String> {
    let (config_order, config_items) = index(node, config, false)?;
    let (live_order, live_items) = index(node, live, true)?;
    let item = node.item();
    let mut shared = config_order.iter().filter(|element| live_items.contains_key(element)).peekable();
    let mut merged: BTreeSet<&PathElement> = BTreeSet::new();
    let mut out = Vec::with_capacity(live.len().max(config.len()));
    let both = |element: &PathElement| {
        let live = live_items.get(element).copied().flatten();
        merge_values(item, live, config_items.get(element).copied().flatten())
    };
    let (mut l, mut c) = (0, 0);
    while l < live_order.len() || c < config_order.len() {
        if let (Some(left), Some(right)) = (live_order.get(l), config_order.get(c)) {
            if left == right {
                merged.insert(right);
                out.extend(both(right)?);
                l += 1;
                c += 1;
                shared.next();
                continue;
            }
            // A shared item, but not the one being visited.
            if config_items.contains_key(left) && shared.peek().is_some_and(|next| *next != left) {
                l += 1;
                continue;
            }
        }
        if let Some(left) = live_order.get(l) {
            if !config_items.contains_key(left) {
                out.extend(merge_values(item, Some(&live[l]), None)?);
                l += 1;
                continue;
            }
            if merged.contains(left) {
                l += 1;
            }
        }
        if let Some(right) = config_order.get(c) {
            merged.insert(right);
            out.extend(both(right)?);
            c += 1;
            shared.next_if(|next| *next == right);
        }
    }
    Ok(out)
}

/// Returns `value` without the fields in `set`. A list or map that loses all its entries is kept, empty.
pub(super) fn remove(node: impl TypeRef, value: &Value, set: &FieldSet) -> Value {
    match (node.shape(value), value) {
        (Shape::List { atomic: false }, Value::Array(items)) => {
            let kept = items.iter().filter_map(|item| match node.element(item) {
                Ok(element) => remove_child(node.item(), item, set, &element),
                Err(_) => Some(item.clone()),
            });
            Value::Array(kept.collect())
        }
        (Shape::Map { atomic: false }, Value::Object(map)) => {
            let kept = map.iter().filter_map(|(key, value)| {
                let element = PathElement::Field(key.clone());
                let kept = remove_child(node.entry(key), value, set, &element)?;
                Some((key.clone(), kept))
            });
            Value::Object(kept.collect())
        }
        _ => value.clone(),
    }
}

fn remove_child(node: impl TypeRef, value: &Value, set: &FieldSet, element: &PathElement) -> Option<Value> {
    match set.get(element) {
        None => Some(value.clone()),
        Some(entry) if entry.member => None,
        Some(entry) if entry.below.is_empty() => Some(value.clone()),
        Some(entry) => match node.shape(value) {
            // What is below a field that is merged as a whole cannot be taken out of it.
            Shape::List { atomic: true } => Some(Value::Array(Vec::new())),
            Shape::Map { atomic: true } => Some(Value::Object(Map::new())),
            _ => Some(remove(node, value, &entry.below)),
        },
    }
}
