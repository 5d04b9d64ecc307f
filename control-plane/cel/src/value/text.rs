//! Formats CEL values as plain text, for `string(x)` and for error messages.

use super::{Library, Value, duration_text};
use crate::error::Error;

/// Formats a scalar value as text. Fails for values that have no text form.
pub(crate) fn display(value: &Value<'_>) -> Result<String, Error> {
    Ok(match value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Uint(value) => value.to_string(),
        Value::Double(value) => float(*value),
        Value::String(text) | Value::Type(text) => text.to_string(),
        Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Duration(nanoseconds) => duration_text(*nanoseconds),
        Value::Timestamp(time) => time.to_string(),
        Value::Library(Library::Quantity(quantity)) => quantity.to_string(),
        Value::Library(Library::Url(url)) => url.to_string(),
        Value::Library(Library::Ip(address)) => address.to_string(),
        Value::Library(Library::Cidr(network)) => network.to_string(),
        Value::Library(Library::Semver(version)) => version.to_string(),
        _ => return Err(Error::no_such_overload()),
    })
}

/// Returns the "no such key" error for a missing key.
pub(crate) fn no_such_key(key: &Value<'_>) -> Error {
    match display(key) {
        Ok(text) => format!("no such key: {text}").into(),
        Err(error) => error,
    }
}

/// Formats a number like Go's `%g`: with the fewest digits that identify it, and with an exponent if its magnitude is at least a million or
/// below 0.0001.
pub(crate) fn float(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let scientific = format!("{value:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if !(-4..6).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{digits}e{sign}{:02}", exponent.abs());
    }
    value.to_string()
}
