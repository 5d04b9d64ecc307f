//! A validation error of one field, with upstream's error types and messages.
//!
//! Validation returns lists of these errors, and `Status::invalid` turns them into a 422 response. This module knows no kind.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/validation/field/errors.go`.

use std::fmt;

use indexmap::IndexSet;
use serde_json::Value;

use super::go_format::escape_html;
use super::{FieldPath, MAX_PATH_BYTES, MAX_SHOWN_BYTES, go_quote, shown};

/// What is wrong with a field (upstream's `field.ErrorType`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldErrorType {
    NotFound,
    Required,
    Duplicate,
    Invalid,
    NotSupported,
    Forbidden,
    TooLong,
    TooMany,
    TooFew,
    TooShort,
    Internal,
    TypeInvalid,
}

impl FieldErrorType {
    /// Returns the name of this error type as it is written in a cause of a `Status`.
    pub fn cause(self) -> &'static str {
        match self {
            FieldErrorType::NotFound => "FieldValueNotFound",
            FieldErrorType::Required => "FieldValueRequired",
            FieldErrorType::Duplicate => "FieldValueDuplicate",
            FieldErrorType::Invalid => "FieldValueInvalid",
            FieldErrorType::NotSupported => "FieldValueNotSupported",
            FieldErrorType::Forbidden => "FieldValueForbidden",
            FieldErrorType::TooLong => "FieldValueTooLong",
            FieldErrorType::TooMany => "FieldValueTooMany",
            FieldErrorType::TooFew => "FieldValueTooFew",
            FieldErrorType::TooShort => "FieldValueTooShort",
            FieldErrorType::Internal => "InternalError",
            FieldErrorType::TypeInvalid => "FieldValueTypeInvalid",
        }
    }

    fn words(self) -> &'static str {
        match self {
            FieldErrorType::NotFound => "Not found",
            FieldErrorType::Required => "Required value",
            FieldErrorType::Duplicate => "Duplicate value",
            FieldErrorType::Invalid | FieldErrorType::TypeInvalid => "Invalid value",
            FieldErrorType::NotSupported => "Unsupported value",
            FieldErrorType::Forbidden => "Forbidden",
            FieldErrorType::TooLong => "Too long",
            FieldErrorType::TooMany => "Too many",
            FieldErrorType::TooFew => "Too few",
            FieldErrorType::TooShort => "Too short",
            FieldErrorType::Internal => "Internal error",
        }
    }

    fn shows_value(self) -> bool {
        !matches!(
            self,
            FieldErrorType::Required
                | FieldErrorType::Forbidden
                | FieldErrorType::TooLong
                | FieldErrorType::TooShort
                | FieldErrorType::Internal
        )
    }
}

/// The text that a validation error shows for the rejected value. A long value is truncated. A list or object is formatted by reference, so
/// the part that is cut off is never copied.
#[derive(Debug, Clone, PartialEq)]
pub struct ShownValue(String);

impl From<&Value> for ShownValue {
    fn from(value: &Value) -> Self {
        match value {
            Value::String(text) => text.as_str().into(),
            other => ShownValue(escape_html(shown(other, MAX_SHOWN_BYTES))),
        }
    }
}

impl From<&str> for ShownValue {
    fn from(text: &str) -> Self {
        if text.len() <= MAX_SHOWN_BYTES {
            ShownValue(go_quote(text))
        } else {
            ShownValue(go_quote(&shown(text, MAX_SHOWN_BYTES)))
        }
    }
}

impl From<&[Value]> for ShownValue {
    fn from(list: &[Value]) -> Self {
        ShownValue(escape_html(shown(JsonList(list), MAX_SHOWN_BYTES)))
    }
}

struct JsonList<'a>(&'a [Value]);

impl fmt::Display for JsonList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (index, item) in self.0.iter().enumerate() {
            f.write_str(if index > 0 { "," } else { "" })?;
            item.fmt(f)?;
        }
        f.write_str("]")
    }
}

macro_rules! shown_as_value {
    ($($ty:ty),*) => {
        $(impl From<$ty> for ShownValue {
            fn from(value: $ty) -> Self {
                (&Value::from(value)).into()
            }
        })*
    };
}

shown_as_value!(
    bool,
    u16, i32, i64, usize, f64, String, Vec<Value>, serde_json::Map<String, Value>);

impl From<Value> for ShownValue {
    fn from(value: Value) -> Self {
        (&value).into()
    }
}

/// A validation error of one field. `Display` gives `field: type: detail`.
#[derive(Debug, Clone, PartialEq)]
pub struct FieldError {
    pub error_type: FieldErrorType,
    /// The field's path.
    pub field: String,
    /// The rejected value as text; `None` leaves it out of the message.
    pub(super) shown: Option<String>,
    /// A human-readable explanation, which may be empty.
    pub detail: String,
}

impl FieldError {
    fn new(
        error_type: FieldErrorType,
        field: &FieldPath<'_>,
        value: Option<ShownValue>,
        detail: impl Into<String>,
    ) -> Self {
        let mut detail = detail.into();
        if detail.len() > MAX_SHOWN_BYTES {
            detail = shown(detail, MAX_SHOWN_BYTES);
        }
        FieldError { error_type, field: shown(field, MAX_PATH_BYTES), shown: value.map(|value| value.0), detail }
    }

    /// Estimates the error's size in a response, in bytes, including a fixed overhead per error.
    pub(super) fn size(&self) -> usize {
        const FRAME: usize = 64;
        FRAME + self.field.len() + self.shown.as_ref().map_or(0, String::len) + self.detail.len()
    }

    /// Creates the error for a required value that is missing.
    pub fn required(field: &FieldPath<'_>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorType::Required, field, None, detail)
    }

    /// Creates the error for a value that is malformed or out of bounds.
    pub fn invalid(field: &FieldPath<'_>, value: impl Into<ShownValue>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorType::Invalid, field, Some(value.into()), detail)
    }

    /// Creates the error for a value of the wrong type.
    pub fn type_invalid(field: &FieldPath<'_>, value: impl Into<ShownValue>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorType::TypeInvalid, field, Some(value.into()), detail)
    }

    /// Creates the error for a change to an immutable field.
    pub fn immutable(field: &FieldPath<'_>, value: impl Into<ShownValue>) -> Self {
        Self::invalid(field, value, "field is immutable")
    }

    /// Creates the error for a value that is not one of `supported`, which the message lists in the given order.
    pub fn not_supported(field: &FieldPath<'_>, value: impl Into<ShownValue>, supported: &[&str]) -> Self {
        let quoted: Vec<String> = supported.iter().map(|s| go_quote(s)).collect();
        let detail = if quoted.is_empty() { String::new() } else { format!("supported values: {}", quoted.join(", ")) };
        Self::new(FieldErrorType::NotSupported, field, Some(value.into()), detail)
    }

    /// Creates the error for a field that may not be used under the current conditions.
    pub fn forbidden(field: &FieldPath<'_>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorType::Forbidden, field, None, detail)
    }

    /// Creates the error for a value that appears twice where it must be unique.
    pub fn duplicate(field: &FieldPath<'_>, value: impl Into<ShownValue>) -> Self {
        Self::new(FieldErrorType::Duplicate, field, Some(value.into()), "")
    }

    /// Creates the error for a value that refers to something that does not exist.
    pub fn not_found(field: &FieldPath<'_>, value: impl Into<ShownValue>) -> Self {
        Self::new(FieldErrorType::NotFound, field, Some(value.into()), "")
    }

    /// Creates the error for a value of more than `max` bytes.
    pub fn too_long(field: &FieldPath<'_>, max: usize) -> Self {
        let bytes = if max == 1 { "byte" } else { "bytes" };
        Self::new(FieldErrorType::TooLong, field, None, format!("may not be more than {max} {bytes}"))
    }

    /// Creates the error for a list of more than `max` items.
    pub fn too_many(field: &FieldPath<'_>, actual: usize, max: usize) -> Self {
        let items = if max == 1 { "item" } else { "items" };
        Self::new(FieldErrorType::TooMany, field, Some(actual.into()), format!("must have at most {max} {items}"))
    }

    /// Creates the error for a list of fewer than `min` items.
    pub fn too_few(field: &FieldPath<'_>, actual: usize, min: usize) -> Self {
        let items = if min == 1 { "item" } else { "items" };
        Self::new(FieldErrorType::TooFew, field, Some(actual.into()), format!("must have at least {min} {items}"))
    }

    /// Creates the error for a value of fewer than `min` characters.
    pub fn too_short(field: &FieldPath<'_>, min: usize) -> Self {
        let characters = if min == 1 { "character" } else { "characters" };
        Self::new(FieldErrorType::TooShort, field, None, format!("must be at least {min} {characters}"))
    }

    /// Creates the error for a failure of the validation itself.
    pub fn internal(field: &FieldPath<'_>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorType::Internal, field, None, detail)
    }

    /// Omits the rejected value from the message, for values that would reveal too much.
    #[must_use]
    pub fn without_value(mut self) -> Self {
        self.shown = None;
        self
    }

    /// Returns the error's message without the field's path, as it appears in a Status's `causes[].message`.
    pub fn body(&self) -> String {
        let mut text = self.error_type.words().to_owned();
        if let (true, Some(value)) = (self.error_type.shows_value(), &self.shown) {
            text.push_str(": ");
            text.push_str(value);
        }
        if !self.detail.is_empty() {
            text.push_str(": ");
            text.push_str(&self.detail);
        }
        text
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.body())
    }
}

impl std::error::Error for FieldError {}

/// Joins the errors' messages into one, without duplicates: a single message as it is, several as `[a, b]`.
pub fn aggregate_message(errors: &[FieldError]) -> String {
    let messages: IndexSet<String> = errors.iter().map(ToString::to_string).collect();
    let messages: Vec<String> = messages.into_iter().collect();
    match messages.as_slice() {
        [single] => single.clone(),
        several => format!("[{}]", several.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn field_error_messages_match_upstream() {
        let path = FieldPath::root("spec.type");
        for (error, expected) in [
            (FieldError::required(&path, ""), "spec.type: Required value"),
            (FieldError::invalid(&path, "x\"y", "bad"), r#"spec.type: Invalid value: "x\"y": bad"#),
            (FieldError::invalid(&path, json!({"a": 1}), "bad"), r#"spec.type: Invalid value: {"a":1}: bad"#),
            (
                FieldError::not_supported(&path, "x", &["A", "B"]),
                r#"spec.type: Unsupported value: "x": supported values: "A", "B""#,
            ),
            (FieldError::too_long(&path, 63), "spec.type: Too long: may not be more than 63 bytes"),
            (FieldError::too_many(&path, 3, 1), "spec.type: Too many: 3: must have at most 1 item"),
            (FieldError::immutable(&path, Value::Null), "spec.type: Invalid value: null: field is immutable"),
            (FieldError::forbidden(&path, "no"), "spec.type: Forbidden: no"),
            (FieldError::duplicate(&path, "x"), r#"spec.type: Duplicate value: "x""#),
        ] {
            assert_eq!(error.to_string(), expected);
        }
    }

    #[test]
    fn combined_message_of_several_field_errors_omits_duplicates() {
        let path = FieldPath::root("a");
        let error = FieldError::required(&path, "");
        assert_eq!(aggregate_message(&[error.clone(), error.clone()]), "a: Required value");
        let other = FieldError::forbidden(&path, "");
        assert_eq!(aggregate_message(&[error, other]), "[a: Required value, a: Forbidden]");
    }
}
