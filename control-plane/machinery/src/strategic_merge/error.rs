//! The errors of a strategic merge patch, with upstream's messages.

use serde_json::Value;

use crate::schema::Type;
use crate::status::{MAX_PATH_BYTES, MAX_SHOWN_BYTES, go_quote, shown};

/// Why a strategic merge patch was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StrategicMergeError {
    #[error("invalid patch format of primitive list")]
    PrimitiveList,
    #[error("invalid patch format of retainKeys")]
    RetainKeys,
    #[error("invalid patch format of setElementOrder list")]
    SetElementOrder,
    #[error("lists of lists are not supported")]
    ListOfLists,
    #[error("map: {map} does not contain declared merge key: {key}")]
    NoMergeKey { map: String, key: String },
    #[error("expected a {expected}, but received a {actual}")]
    BadArgument { expected: &'static str, actual: &'static str },
    #[error("unknown patch type: {directive} in map: {map}")]
    PatchType { directive: String, map: String },
    #[error("the patch merges the same elements too often: at most {0} elements of lists are merged")]
    TooMuch(usize),
    #[error("{0}")]
    Other(String),
}

impl StrategicMergeError {
    /// Returns the HTTP status with which upstream responds to this strategic merge patch error: 400, 422, or 500 for errors that it does
    /// not classify.
    pub fn http_status(&self) -> u16 {
        match self {
            Self::PrimitiveList | Self::RetainKeys | Self::SetElementOrder => 400,
            Self::ListOfLists | Self::TooMuch(_) => 422,
            _ => 500,
        }
    }
}

/// Formats a JSON value as the Go language's `%v` does, with sorted map keys, for example `map[a:1 b:[x y]]`.
pub fn go_value(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(go_value).collect();
            format!("[{}]", items.join(" "))
        }
        Value::Object(map) => {
            let mut entries: Vec<_> = map.iter().collect();
            entries.sort_by_key(|(key, _)| *key);
            let entries: Vec<String> =
                entries.into_iter().map(|(key, value)| format!("{key}:{}", go_value(value))).collect();
            format!("map[{}]", entries.join(" "))
        }
        other => other.to_string(),
    }
}

/// Formats a value for an error message, truncating it if it is long.
pub(super) fn shown_value(value: &Value) -> String {
    shown(go_value(value), MAX_SHOWN_BYTES)
}

pub(super) fn unknown_directive(directive: &Value, map: &Value) -> StrategicMergeError {
    StrategicMergeError::PatchType { directive: shown_value(directive), map: shown_value(map) }
}

pub(super) fn bad_argument(expected: &'static str, actual: &Value) -> StrategicMergeError {
    let actual = match actual {
        Value::Null => "%!s(<nil>)",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    };
    StrategicMergeError::BadArgument { expected, actual }
}

pub(super) fn no_merge_key(map: &Value, key: &str) -> StrategicMergeError {
    StrategicMergeError::NoMergeKey { map: shown_value(map), key: key.to_owned() }
}

pub(super) fn no_field(structure: &str, key: &str) -> StrategicMergeError {
    StrategicMergeError::Other(format!(
        "unable to find api field in struct {structure} for the json field {}",
        go_quote(&shown(key, MAX_PATH_BYTES))
    ))
}

pub(super) fn not_a_struct(ty: Type) -> StrategicMergeError {
    let kind = match ty {
        Type::Map(_) => "map",
        Type::List(_) | Type::Bytes => "slice",
        Type::String => "string",
        Type::Bool => "bool",
        Type::Int32 => "int32",
        Type::Int64 => "int64",
        Type::Double => "float64",
        _ => "struct",
    };
    StrategicMergeError::Other(format!("merging an object in json but data type is not struct, instead is: {kind}"))
}
