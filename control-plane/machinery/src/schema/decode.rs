//! Decodes an object according to its type, in place and in one pass. It checks the types of values, finds and prunes unknown fields, and
//! normalizes the value to the form that a round trip through upstream's Go types would give it.
//!
//! It is in this crate because every write goes through it. It applies no defaults and knows no kind-specific rules.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/runtime/serializer/json`.

mod error;
mod scalar;
mod union;

use std::sync::Arc;

use serde_json::{Map, Value};

pub use error::{DecodeError, StrictError, strict_decoding_message};

use super::empty::{EmptyField, MAX_EMPTY_FIELDS, Step};
use super::json::{MAX_STRICT_ERRORS, prefix};
use super::zero::{fill, omitted, zero};
use super::{Definition, DefinitionForm, Field, Schema, Type, TypeId};
use crate::status::{MAX_PATH_BYTES, shown};
use scalar::GoType;
pub use scalar::value_name;

/// The maximum number of empty fields that decoding may add to one object. They are added because upstream's Go types always serialize
/// them. Real objects get a few per container or endpoint, but a list of empty objects (`{}`) could otherwise grow to two hundred times its
/// size.
const MAX_ADDED_FIELDS: usize = 50_000;

/// Whether a decoded value is a complete object or a partial one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// The value is a whole object, and is normalized so that equal objects have equal JSON values. Nulls and empty optional fields are
    /// removed, such as `hostNetwork: false`. The zero values that upstream's Go encoder always writes are added, such as `resources: {}`.
    Complete,
    /// A part of an object (an apply configuration). Every field that it sets is kept, including nulls and zero values.
    Partial,
}

/// Decodes `value` in place as the type `id`.
///
/// Unknown fields are removed and returned. The caller decides by the request's `fieldValidation` whether they are ignored, cause warnings
/// or are rejected. Field names are case-sensitive. Times are converted to UTC, and quantities to their canonical text. Duplicate fields
/// are found by [`super::parse_json`].
///
/// # Errors
///
/// Fails at the first value of a wrong type, with the message of upstream's decoder. `value` is then only partly decoded.
pub fn decode(schema: &Schema, id: TypeId, value: &mut Value, form: Form) -> Result<Vec<StrictError>, DecodeError> {
    decode_reporting_empty(schema, id, value, form, &mut Vec::new())
}

/// Like [`decode`], but also records in `empty` the empty lists and maps that were removed.
///
/// # Errors
///
/// Fails like [`decode`].
pub fn decode_reporting_empty(
    schema: &Schema,
    id: TypeId,
    value: &mut Value,
    form: Form,
    empty: &mut Vec<EmptyField>,
) -> Result<Vec<StrictError>, DecodeError> {
    let mut decoder = Decoder { schema, form, unknown: Vec::new(), empty, added: 0 };
    decoder.value(Type::Struct(id), value, None)?;
    Ok(decoder.unknown.into_iter().map(StrictError::Unknown).collect())
}

struct Decoder<'s> {
    schema: &'s Schema,
    form: Form,
    /// The paths of unknown fields, relative to the subtree being decoded. Parents prefix them as the recursion returns.
    unknown: Vec<String>,
    /// The empty lists and maps that were removed, with paths relative to the subtree being decoded.
    empty: &'s mut Vec<EmptyField>,
    /// The number of zero-valued fields added to the object so far.
    added: usize,
}

impl<'s> Decoder<'s> {
    fn value(&mut self, ty: Type, value: &mut Value, go: GoType) -> Result<(), DecodeError> {
        match (ty, &mut *value) {
            (Type::String, Value::String(_)) | (Type::Bool, Value::Bool(_)) => Ok(()),
            (Type::Struct(id), value) => {
                let definition = self.schema.definition(id);
                match value {
                    value if definition.form == DefinitionForm::Any => self.union(definition, value),
                    Value::Object(map) => self.structure(definition, map),
                    other => Err(DecodeError::mismatch(value_name(other), go.unwrap_or(definition.go_name()))),
                }
            }
            (Type::List(id), Value::Array(items)) => {
                let item = self.schema.list(id).item;
                let go = go.and_then(|go| go.strip_prefix("[]"));
                self.list(item, items, go)
            }
            (Type::Map(id), Value::Object(map)) => {
                let item = self.schema.map(id).value;
                let go = go.and_then(|go| go.strip_prefix("map[").and_then(|rest| Some(rest.split_once(']')?.1)));
                self.map(item, map, go)
            }
            _ => scalar::check(self.schema, ty, value, go),
        }
    }

    fn structure(&mut self, definition: &'s Definition, map: &mut Map<String, Value>) -> Result<(), DecodeError> {
        let mut failed = None;
        map.retain(|key, value| {
            if failed.is_some() {
                return true;
            }
            let Some(field) = definition.field(key) else {
                self.report(key);
                return false;
            };
            match self.field(field, value) {
                Ok(keep) => keep,
                Err(error) => {
                    failed = Some(error.within(definition, field));
                    true
                }
            }
        });
        match failed {
            Some(error) => Err(error),
            None => {
                if self.form == Form::Complete {
                    let before = map.len();
                    fill(self.schema, definition, map);
                    self.add(map.len() - before)?;
                }
                Ok(())
            }
        }
    }

    /// Decodes a field's value and returns whether to keep the field.
    fn field(&mut self, field: &Field, value: &mut Value) -> Result<bool, DecodeError> {
        if value.is_null() {
            return Ok(self.form == Form::Partial);
        }
        let before = (self.unknown.len(), self.empty.len());
        self.value(field.ty, value, field.go_type)?;
        self.within(before, || Step::Name(field.name.into()));
        let keep = self.form == Form::Partial || !omitted(field, value);
        if !keep && matches!(field.ty, Type::List(_) | Type::Map(_)) {
            self.went(field);
        }
        Ok(keep)
    }

    fn list(&mut self, item: Type, items: &mut [Value], go: GoType) -> Result<(), DecodeError> {
        if item == Type::String && items.iter().all(Value::is_string) {
            return Ok(());
        }
        for (index, value) in items.iter_mut().enumerate() {
            if value.is_null() {
                self.null(item, value)?;
                continue;
            }
            let before = (self.unknown.len(), self.empty.len());
            self.value(item, value, go)?;
            self.within(before, || Step::Index(index));
        }
        Ok(())
    }

    fn map(&mut self, item: Type, map: &mut Map<String, Value>, go: GoType) -> Result<(), DecodeError> {
        for (key, value) in map.iter_mut() {
            match value {
                Value::String(_) if item == Type::String => {}
                Value::Null => self.null(item, value)?,
                _ => {
                    let before = (self.unknown.len(), self.empty.len());
                    self.value(item, value, go)?;
                    self.within(before, || Step::Name(key.as_str().into()));
                }
            }
        }
        Ok(())
    }

    /// Replaces a null element with the zero value of its type.
    fn null(&mut self, ty: Type, value: &mut Value) -> Result<(), DecodeError> {
        if self.form == Form::Complete {
            // Upstream stores objects as protobuf, from which null bytes come back empty.
            *value = if ty == Type::Bytes { "".into() } else { zero(self.schema, ty) };
            self.add(value.as_object().map_or(0, Map::len))?;
        }
        Ok(())
    }

    fn add(&mut self, fields: usize) -> Result<(), DecodeError> {
        self.added += fields;
        if self.added > MAX_ADDED_FIELDS {
            return Err(DecodeError::Text(format!("more than {MAX_ADDED_FIELDS} required fields are missing")));
        }
        Ok(())
    }

    fn report(&mut self, name: &str) {
        if self.unknown.len() < MAX_STRICT_ERRORS {
            self.unknown.push(shown(name, MAX_PATH_BYTES));
        }
    }

    fn went(&mut self, field: &Field) {
        if self.empty.len() < MAX_EMPTY_FIELDS {
            let is_list = matches!(field.ty, Type::List(_));
            self.empty.push(EmptyField::new(field.name, is_list));
        }
    }

    /// Prepends `step` to the paths of the unknown fields and the empty fields that were found while decoding one child value. The decoder
    /// collects such paths in two lists. `unknown` and `empty` are the lengths of those lists before the child was decoded.
    fn within(&mut self, (unknown, empty): (usize, usize), step: impl FnOnce() -> Step) {
        let (unknown, empty) = (&mut self.unknown[unknown..], &mut self.empty[empty..]);
        if unknown.is_empty() && empty.is_empty() {
            return;
        }
        let step = step();
        let parent: Arc<str> = match &step {
            Step::Name(name) => Arc::clone(name),
            Step::Index(index) => format!("[{index}]").into(),
        };
        for path in unknown {
            prefix(path, &parent);
        }
        for field in empty {
            field.within(step.clone());
        }
    }
}

#[cfg(test)]
mod tests;
