//! Formats values as Go prints them, for the places where upstream's responses contain that output.

use api_machinery::{go_json, go_value};
use serde_json::Value;

/// Formats a float like Go's `%v`.
pub(crate) fn float_text(number: f64) -> String {
    let size = number.abs();
    if size == 0.0 || (1e-4..1e21).contains(&size) {
        return number.to_string();
    }
    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, exponent) = match exponent.strip_prefix('-') {
        Some(exponent) => ('-', exponent),
        None => ('+', exponent),
    };
    format!("{digits}e{sign}{exponent:0>2}")
}

/// Serializes `value` as JSON with the keys of all objects sorted, as Go's encoder writes maps.
pub(crate) fn sorted_json(value: &Value) -> String {
    let mut sorted = value.clone();
    sorted.sort_all_objects();
    go_json(&sorted)
}

/// Formats a value as upstream prints it in a text cell of a table.
pub(crate) fn printed(value: &Value) -> String {
    match value {
        Value::Null => "<no value>".to_owned(),
        Value::Array(_) | Value::Object(_) => sorted_json(value),
        Value::Number(number) if !number.is_i64() => float_text(number.as_f64().unwrap_or_default()),
        scalar => go_value(scalar),
    }
}
