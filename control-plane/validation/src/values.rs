//! Helpers for defaulting, which fill unset fields and iterate over lists.
//!
//! As in upstream's Go types, an empty string or a zero counts as unset for the fields whose upstream defaulting treats it that way.

use api_machinery::{ObjectExt, member_mut};
use serde_json::{Map, Value};

/// Gives `field` a value where it is missing or null.
pub(super) fn fill(object: &mut Value, field: &str, value: impl Into<Value>) {
    if let Some(map) = object.as_object_mut() {
        match member_mut(map, field) {
            Some(slot) if slot.is_null() => *slot = value.into(),
            Some(_) => {}
            None => drop(map.insert(field.to_owned(), value.into())),
        }
    }
}

/// Sets `field` of `object` to `text` if the field is missing, null or empty.
pub(super) fn fill_text(object: &mut Value, field: &str, text: &str) {
    if object.text(&[field]).is_empty() {
        set(object, field, text);
    }
}

/// Gives `field` a number where it is missing, null or zero.
pub(super) fn fill_number(object: &mut Value, field: &str, number: i64) {
    if object.number(&[field]).is_none_or(|n| n == 0) {
        set(object, field, number);
    }
}

/// Sets `field` to `value`, replacing any existing value.
pub(super) fn set(object: &mut Value, field: &str, value: impl Into<Value>) {
    if let Some(map) = object.as_object_mut() {
        map.insert(field.to_owned(), value.into());
    }
}

/// Returns a mutable reference to the value at `path`, if it is set.
pub(super) fn get_mut<'v>(object: &'v mut Value, path: &[&str]) -> Option<&'v mut Value> {
    path.iter()
        .try_fold(object, |value, step| member_mut(value.as_object_mut()?, step))
        .filter(|value| !value.is_null())
}

/// Returns the map in `field`, creating it if it is missing.
pub(super) fn map_in<'v>(object: &'v mut Value, field: &str) -> Option<&'v mut Value> {
    fill(object, field, Map::new());
    get_mut(object, &[field])
}

/// Every element of the list in `field`.
pub(super) fn each<'v>(object: &'v mut Value, field: &str) -> impl Iterator<Item = &'v mut Value> {
    get_mut(object, &[field]).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Copies the entries of the map in the field `from` to the map in the field `to`, without overwriting existing entries.
pub(super) fn fill_entries(object: &mut Value, from: &str, to: &str) {
    let Some(source) = object.map(&[from]).filter(|map| !map.is_empty()).cloned() else {
        return;
    };
    if let Some(target) = map_in(object, to).and_then(Value::as_object_mut) {
        for (key, value) in source {
            target.entry(key).or_insert(value);
        }
    }
}
