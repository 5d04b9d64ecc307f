//! Converts JSON to values, using the schema if there is one, and values back to JSON.

use std::sync::Arc;

use api_machinery::go_quote;
use base64::Engine;
use serde_json::{Map as JsonMap, Value as Json};

use super::{Key, Library, List, Map, Text, Timestamp, Unknown, Value, display, parse_worded_duration};
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::schema::{Schema, Shape};

/// Converts JSON to a CEL value, typed by `schema` if there is one.
pub(crate) fn from_json<'v>(json: &'v Json, schema: Option<&'v dyn Schema>) -> Result<Value<'v>, Error> {
    match schema {
        Some(schema) => typed(json, schema),
        None => Ok(untyped(json)),
    }
}

fn untyped(json: &Json) -> Value<'_> {
    match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => match number.as_i64() {
            Some(value) => Value::Int(value),
            None => Value::Double(number.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(text) => Value::text(text.as_str()),
        Json::Array(items) => Value::List(List::Json(items, None)),
        Json::Object(fields) => Value::Map(Map::Json(fields, None)),
    }
}

fn typed<'v>(json: &'v Json, schema: &'v dyn Schema) -> Result<Value<'v>, Error> {
    if json.is_null() {
        return if schema.is_nullable() {
            Ok(Value::Null)
        } else {
            Err("invalid data, got null for schema with nullable=false".into())
        };
    }
    Ok(match (schema.shape(), json) {
        (Shape::Object | Shape::Map(_) | Shape::Any, Json::Object(fields)) => {
            Value::Map(Map::Json(fields, Some(schema)))
        }
        (Shape::List(..) | Shape::Any, Json::Array(items)) => Value::List(List::Json(items, Some(schema))),
        (Shape::Any, scalar) => untyped(scalar),
        (Shape::String | Shape::IntOrString, Json::String(text)) => Value::text(text.as_str()),
        (shape, Json::String(text)) => return formatted(shape, text),
        (Shape::Integer | Shape::IntOrString, Json::Number(number)) if number.is_i64() => {
            Value::Int(number.as_i64().unwrap_or_default())
        }
        (Shape::Number, Json::Number(number)) => Value::Double(number.as_f64().unwrap_or(f64::NAN)),
        (Shape::Boolean, Json::Bool(value)) => Value::Bool(*value),
        (Shape::Unknown, _) => Value::Unknown(Unknown(json)),
        (shape, _) => return Err(unexpected(shape, json)),
    })
}

/// Parses a JSON string as the CEL type that its schema's `format` implies: a duration, a timestamp or bytes.
fn formatted<'v>(shape: Shape<'_>, text: &str) -> Result<Value<'v>, Error> {
    let wrong = |what: &str| Err(Error::from(format!("Invalid {what} {text}")));
    match shape {
        Shape::Duration => match parse_worded_duration(text) {
            Some(nanoseconds) => Ok(Value::Duration(nanoseconds)),
            None => wrong("duration"),
        },
        Shape::Date => match Timestamp::parse_date(text) {
            Some(time) => Ok(Value::Timestamp(time)),
            None => wrong("date formatted string"),
        },
        Shape::DateTime => match Timestamp::parse(text) {
            Some(time) => Ok(Value::Timestamp(time)),
            None => wrong("date-time formatted string"),
        },
        Shape::Bytes => match base64::engine::general_purpose::STANDARD.decode(text) {
            Ok(bytes) => Ok(Value::Bytes(bytes.into())),
            Err(_) => wrong("byte formatted string"),
        },
        _ => Err(format!("invalid data, got the text {text:?}").into()),
    }
}

fn unexpected(shape: Shape<'_>, json: &Json) -> Error {
    let expected = match shape {
        Shape::Object | Shape::Map(_) => "a map for the provided schema with type=object",
        Shape::List(..) => "an array for the provided schema with type=array",
        Shape::IntOrString => "XIntOrString value to be either a string or integer",
        Shape::Number => "float",
        Shape::Integer => "int",
        Shape::Boolean => "bool",
        _ => "string",
    };
    let got = match json {
        Json::Null => "null",
        Json::Bool(_) => "bool",
        Json::Number(_) => "number",
        Json::String(_) => "string",
        Json::Array(_) => "array",
        Json::Object(_) => "map",
    };
    format!("invalid data, expected {expected}, got {got}").into()
}

impl Value<'_> {
    /// Converts the value to JSON, for the result of a mutation. Fails for values that have no JSON form.
    pub fn to_json(&self) -> Result<Json, Error> {
        json_of(self, &mut CostTracker::for_result())
    }
}

impl Value<'_> {
    /// Checks the type names of the object literals (CEL messages) in the result of a mutation expression. Each name must be the path of
    /// the field that holds the literal, as in `Object{spec: Object.spec{…}}`.
    pub fn check_message_names(&self) -> Result<(), String> {
        let (mut wrong, mut tracker) = (Vec::new(), CostTracker::for_result());
        match self {
            Value::List(list) => {
                for operation in list.iter().flatten() {
                    if let Value::Message(operation) = operation {
                        let value = operation.fields.iter().find(|(name, _)| **name == *"value");
                        if let Some((_, Value::Message(value))) = value {
                            let name = &value.name;
                            let value = Value::Message(value.clone());
                            check_names(&value, name, &mut wrong, &mut tracker);
                        }
                    }
                }
            }
            Value::Message(message) => check_names(self, &message.name, &mut wrong, &mut tracker),
            _ => {}
        }
        if wrong.is_empty() { Ok(()) } else { Err(wrong.join("\n")) }
    }
}

fn check_names(value: &Value<'_>, path: &str, wrong: &mut Vec<String>, tracker: &mut CostTracker) {
    const MOST: usize = 100;
    // What is too large for the steps does not become JSON either.
    if wrong.len() >= MOST || tracker.step(1).is_err() {
        return;
    }
    match value {
        Value::Message(message) => {
            if *message.name != *path {
                let (name, path) = (go_quote(&message.name), go_quote(path));
                wrong.push(format!(
                    "unexpected type name {name}, expected {path}, which matches field name path from root Object type"
                ));
            }
            for (field, value) in &message.fields {
                check_names(value, &format!("{path}.{field}"), wrong, tracker);
            }
        }
        Value::List(List::Owned(list)) => {
            list.values.iter().for_each(|value| check_names(value, path, wrong, tracker));
        }
        Value::Map(Map::Owned(entries)) => {
            entries.values().for_each(|value| check_names(value, path, wrong, tracker));
        }
        _ => {}
    }
}

/// The number of evaluation steps that are charged for the memory of each JSON value that is built. The step limit of one evaluation thus
/// allows half a million values.
const STEPS_FOR_JSON: usize = 40;

/// Charges `tracker` the CEL evaluation steps for copying `json`, before it is copied.
fn count(json: &Json, tracker: &mut CostTracker) -> Result<(), Error> {
    tracker.step(STEPS_FOR_JSON)?;
    match json {
        Json::String(text) => tracker.step(text.len()),
        Json::Array(items) => items.iter().try_for_each(|item| count(item, tracker)),
        Json::Object(fields) => fields.values().try_for_each(|value| count(value, tracker)),
        _ => Ok(()),
    }
}

fn json_of(value: &Value<'_>, tracker: &mut CostTracker) -> Result<Json, Error> {
    tracker.step(STEPS_FOR_JSON)?;
    Ok(match value {
        Value::Null | Value::Optional(None) => Json::Null,
        Value::Bool(value) => Json::Bool(*value),
        Value::Int(value) => (*value).into(),
        Value::Uint(value) => (*value).into(),
        // A whole number stays one, as in any JSON that a Go client reads.
        Value::Double(value) if value.fract() == 0.0 && value.abs() < 1e15 => (*value as i64).into(),
        Value::Double(value) => match serde_json::Number::from_f64(*value) {
            Some(number) => Json::Number(number),
            None => return Err(format!("JSON has no number {value}").into()),
        },
        Value::String(text) => {
            tracker.step(text.len())?;
            Json::String(text.to_string())
        }
        Value::Bytes(bytes) => {
            tracker.step(bytes.len())?;
            Json::String(base64::engine::general_purpose::STANDARD.encode(bytes))
        }
        Value::Duration(_) | Value::Timestamp(_) => Json::String(display(value)?),
        Value::List(List::Json(items, _)) => {
            items.iter().try_for_each(|item| count(item, tracker))?;
            Json::Array((*items).clone())
        }
        Value::Map(Map::Json(fields, _)) => {
            fields.values().try_for_each(|value| count(value, tracker))?;
            Json::Object((*fields).clone())
        }
        Value::List(list) => {
            let items = list.iter().map(|item| json_of(&item?, tracker));
            Json::Array(items.collect::<Result<_, Error>>()?)
        }
        Value::Map(Map::Owned(entries)) => {
            let mut fields = JsonMap::new();
            for (key, value) in entries.iter() {
                let Key::String(name) = key else {
                    return Err("keys of JSON objects are texts".into());
                };
                fields.insert(name.to_string(), json_of(value, tracker)?);
            }
            Json::Object(fields)
        }
        Value::Message(message) => {
            let fields = message.fields.iter();
            let fields = fields.map(|(name, value)| Ok((name.to_string(), json_of(value, tracker)?)));
            Json::Object(fields.collect::<Result<_, Error>>()?)
        }
        Value::Optional(Some(value)) => json_of(value, tracker)?,
        Value::Unknown(Unknown(json)) => (*json).clone(),
        Value::Library(Library::Quantity(quantity)) => Json::String(quantity.to_string()),
        Value::Library(Library::Url(_) | Library::Ip(_) | Library::Cidr(_) | Library::Semver(_)) => {
            Json::String(display(value)?)
        }
        Value::Type(_) | Value::Variables | Value::Library(_) => {
            return Err("the value has no form in JSON".into());
        }
    })
}

/// Wraps a reference-counted string without copying it.
impl From<Arc<str>> for Text<'_> {
    fn from(text: Arc<str>) -> Self {
        Text::Shared(text)
    }
}
