//! The errors of decoding an object's fields, with the messages of upstream's decoder.

use std::fmt;

use crate::schema::json::MAX_STRICT_ERRORS;
use crate::schema::{Definition, Field};
use crate::status::go_quote;

/// The error for a value that does not fit its type. The API responds with 400 BadRequest, and with `KIND in version "VERSION" cannot be
/// handled as a KIND: ` followed by this text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("json: cannot unmarshal {value} into Go {location} of type {go_type}")]
    Mismatch {
        /// A description of the JSON value that has the wrong type, such as `string`, `number 1.5` or `object`.
        value: String,
        go_type: String,
        location: Location,
    },
    /// A string could not be parsed as the quantity, time or base64 data that its field requires. Holds the error message.
    #[error("{0}")]
    Text(String),
}

impl DecodeError {
    /// Returns the error's message in the wording of upstream's conversion from a map to a Go struct. Upstream runs that conversion on
    /// patched objects, so their errors have this wording.
    pub fn conversion_message(&self) -> String {
        let Self::Mismatch { value, go_type, .. } = self else {
            return self.to_string();
        };
        let found = match value.split(' ').next().unwrap_or_default() {
            "object" => "map",
            "array" => "slice",
            "number" if value.contains('.') => "float64",
            "number" => "int64",
            other => other,
        };
        match go_type.as_str() {
            "string" if found == "int64" => "cannot convert int64 to string".to_owned(),
            "string" | "bool" | "int32" | "int64" | "float64" => {
                format!("unrecognized type: {go_type}")
            }
            list if list.starts_with("[]") => format!("cannot restore slice from {found}"),
            map if map.starts_with("map[") => format!("cannot restore map from {found}"),
            _ => format!("cannot restore struct from: {found}"),
        }
    }
}

/// The location of a type mismatch: the innermost struct and the path of field names from the root, without indices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Location {
    structure: Option<&'static str>,
    /// The field names that lead to the mismatch, the innermost first.
    path: Vec<&'static str>,
}

impl fmt::Display for Location {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(structure) = self.structure else {
            return out.write_str("value");
        };
        write!(out, "struct field {structure}")?;
        self.path.iter().rev().try_for_each(|name| write!(out, ".{name}"))
    }
}

impl DecodeError {
    pub(super) fn mismatch(value: impl Into<String>, go_type: impl Into<String>) -> DecodeError {
        DecodeError::Mismatch { value: value.into(), go_type: go_type.into(), location: Location::default() }
    }

    /// Prepends `field` of `definition` to the field path at which this error occurred.
    pub(super) fn within(mut self, definition: &Definition, field: &Field) -> DecodeError {
        if let DecodeError::Mismatch { location, .. } = &mut self {
            location.structure.get_or_insert(definition.short_name());
            location.path.push(field.name);
            // Inlined structs are part of Go's path: outermost last here.
            for inlined in field.inlined.unwrap_or_default().rsplit(',') {
                if let Some((name, _)) = inlined.split_once(':') {
                    location.path.push(name);
                }
            }
        }
        self
    }
}

/// An unknown or duplicate field, which strict validation rejects. Otherwise an unknown field is dropped, as are a duplicate's earlier
/// values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StrictError {
    #[error("unknown field {}", go_quote(.0))]
    Unknown(String),
    #[error("duplicate field {}", go_quote(.0))]
    Duplicate(String),
    /// A YAML document has duplicate keys. Holds one line of the error message for each of them.
    #[error("yaml: unmarshal errors:{}", .0.iter().map(|line| format!("\n  {line}")).collect::<String>())]
    Yaml(Vec<String>),
}

impl StrictError {
    /// Returns this unknown-field or duplicate-field error as warnings, for a client that did not ask for strict field validation.
    pub fn warnings(&self) -> Vec<String> {
        match self {
            Self::Yaml(lines) => lines.clone(),
            other => vec![other.to_string()],
        }
    }
}

/// Returns the message with which `fieldValidation=Strict` rejects an object. In a response, it follows the same prefix as the message of a
/// [`DecodeError`].
pub fn strict_decoding_message(errors: &[StrictError]) -> String {
    let reported = errors.iter().take(MAX_STRICT_ERRORS);
    let texts: Vec<String> = reported.map(StrictError::to_string).collect();
    format!("strict decoding error: {}", texts.join(", "))
}
