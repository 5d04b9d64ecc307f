//! Table cells that many kinds share: ages, container names, labels, selectors, and placeholders for missing values.

use serde_json::{Map, Value};

use crate::meta::ObjectExt;
use crate::schema::parse_time;
use crate::selector::LabelSelector;
use crate::time::{Timestamp, human_duration};

pub(super) const NONE: &str = "<none>";
pub(super) const UNSET: &str = "<unset>";
pub(super) const UNKNOWN: &str = "<unknown>";

pub(super) fn name(object: &Value) -> Value {
    object.name().into()
}

pub(super) fn name_and_creation(object: &Value) -> Vec<Value> {
    vec![name(object), object.creation_timestamp().into()]
}

/// The age of the object.
pub(super) fn age(object: &Value, now: Timestamp) -> Value {
    since(object.creation_timestamp(), now).into()
}

/// Formats the time from `time` to `now` as an age for a table cell, or as unknown if `time` cannot be parsed.
pub(super) fn since(time: &str, now: Timestamp) -> String {
    match parse_time(time) {
        Ok(time) => human_duration(time, now),
        Err(_) => UNKNOWN.to_owned(),
    }
}

/// The text at a path, or `otherwise` where it is missing or empty.
pub(super) fn text_or(object: &Value, path: &[&str], otherwise: &str) -> Value {
    match object.text(path) {
        "" => otherwise.into(),
        text => text.into(),
    }
}

pub(super) fn text(object: &Value, path: &[&str]) -> Value {
    object.text(path).into()
}

/// Returns the number at `path` in `object`, or 0 if it is missing.
pub(super) fn number(object: &Value, path: &[&str]) -> Value {
    count(object, path).into()
}

pub(super) fn count(object: &Value, path: &[&str]) -> i64 {
    object.number(path).unwrap_or_default()
}

/// Returns the object's value at `path` unchanged as a cell, or `otherwise` if the value is missing.
pub(super) fn value_or(object: &Value, path: &[&str], otherwise: &str) -> Value {
    object.field(path).cloned().unwrap_or_else(|| otherwise.into())
}

/// Returns the number or string at `path` in `object` as text, or `otherwise` if there is no value at `path`.
pub(super) fn shown_or(object: &Value, path: &[&str], otherwise: &str) -> String {
    match object.field(path) {
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None => otherwise.to_owned(),
    }
}

pub(super) fn flag(object: &Value, path: &[&str]) -> Value {
    object.flag(path).into()
}

/// Formats a cell as `part/whole`, such as `READY/DESIRED`.
pub(super) fn ratio(part: i64, whole: i64) -> Value {
    format!("{part}/{whole}").into()
}

/// Names and images of the containers in a pod template.
pub(super) fn containers(object: &Value, template: &[&str]) -> [Value; 2] {
    let path: Vec<&str> = template.iter().copied().chain(["spec", "containers"]).collect();
    let join = |field: &str| {
        let texts: Vec<&str> = object.list(&path).iter().map(|c| c.text(&[field])).collect();
        Value::from(texts.join(","))
    };
    [join("name"), join("image")]
}

/// Formats a map of labels as a cell, sorted by key.
pub(super) fn labels(labels: Option<&Map<String, Value>>) -> Value {
    let mut pairs: Vec<String> = labels
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    if pairs.is_empty() {
        return NONE.into();
    }
    pairs.sort();
    pairs.join(",").into()
}

/// Returns the table cell for the `LabelSelector` at `path`: the selector in query syntax, or `<none>` if it is empty.
pub(super) fn selector(object: &Value, path: &[&str]) -> Value {
    match LabelSelector::from_object(object.field(path)) {
        Ok(selector) => match selector.to_string() {
            text if text.is_empty() => NONE.into(),
            text => text.into(),
        },
        Err(_) => "<error>".into(),
    }
}

/// Returns the object's status condition of the given type.
pub(super) fn condition<'o>(object: &'o Value, condition_type: &str) -> Option<&'o Value> {
    object.list(&["status", "conditions"]).iter().find(|c| c.text(&["type"]) == condition_type)
}

pub(super) fn condition_is_true(object: &Value, condition_type: &str) -> bool {
    condition(object, condition_type).is_some_and(|c| c.text(&["status"]) == "True")
}

/// Formats the first three items and the number of remaining ones, or `when_empty` if there are no items.
pub(super) fn first_three(items: &[String], when_empty: &str) -> String {
    const SHOWN: usize = 3;
    match items.len() {
        0 => when_empty.to_owned(),
        n if n > SHOWN => format!("{} + {} more...", items[..SHOWN].join(","), n - SHOWN),
        _ => items.join(","),
    }
}
