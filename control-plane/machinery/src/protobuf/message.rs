//! Decodes a protobuf message to a JSON object using the schema table.
//!
//! Go writes non-pointer fields to protobuf even when they are empty, but omits them from JSON. This decoder omits them too.

use std::cell::Cell;

use serde_json::{Map, Value};

use super::reader::{Reader, Wire};
use super::{DURATION, ProtobufError, VERBS, scalar};
use crate::nesting::{MAX_DEPTH, MAX_VALUES, depth};
use crate::schema::{Definition, DefinitionForm, Field, Schema, Type, TypeId};

/// The maximum nesting depth of messages, each of which adds up to two levels of JSON. Only the schemas of custom resources nest deeply.
const MAX_MESSAGE_DEPTH: usize = 60;

/// Reads the fields of a message into `out`.
pub(super) fn read(
    schema: &Schema,
    id: TypeId,
    bytes: &[u8],
    out: &mut Map<String, Value>,
) -> Result<(), ProtobufError> {
    let walk = Walk { schema, depth: 0, values: &Cell::new(0) };
    walk.fields(schema.definition(id), &mut Vec::new(), bytes, out)
}

struct Walk<'s> {
    schema: &'s Schema,
    depth: usize,
    /// The number of list and map elements decoded so far. It is limited because an empty element takes two bytes on the wire but many in
    /// memory.
    values: &'s Cell<usize>,
}

impl<'s> Walk<'s> {
    /// Decodes a message's fields into `out`. `location` holds the field numbers of the embedded structs that lead to this message: JSON
    /// inlines their fields, while protobuf nests them as messages.
    fn fields(
        &self,
        definition: &'s Definition,
        location: &mut Vec<u64>,
        bytes: &[u8],
        out: &mut Map<String, Value>,
    ) -> Result<(), ProtobufError> {
        let mut reader = Reader::new(bytes);
        while let Some((number, wire)) = reader.next()? {
            match find(definition, location, number) {
                Found::Field(field) => self.field(definition, field, wire, out)?,
                Found::Inlined => {
                    let Wire::Bytes(inner) = wire else { continue };
                    location.push(number);
                    self.fields(definition, location, inner, out)?;
                    location.pop();
                }
                // A field of a later version.
                Found::Nothing => {}
            }
        }
        Ok(())
    }

    fn field(
        &self,
        definition: &'s Definition,
        field: &'s Field,
        wire: Wire<'_>,
        out: &mut Map<String, Value>,
    ) -> Result<(), ProtobufError> {
        let at = Location { message: definition.name, field: field.name };
        match field.ty {
            Type::List(_) if field.go_type == Some(VERBS) => {
                let Wire::Bytes(items) = wire else {
                    return Err(at.mismatch());
                };
                let list = self.wrapped_list(field.ty, items, at)?;
                out.insert(field.name.to_owned(), list);
                Ok(())
            }
            Type::String if field.go_type == Some(DURATION) => {
                let duration = scalar::duration(wire, at)?;
                out.insert(field.name.to_owned(), duration);
                Ok(())
            }
            Type::List(list) => {
                let item = self.schema.list(list).item;
                let slot = out.entry(field.name).or_insert_with(|| Value::Array(Vec::new()));
                let values = slot.as_array_mut().expect("lists are made as lists");
                self.items(item, wire, at, values)
            }
            Type::Map(map) => {
                let Wire::Bytes(entry) = wire else {
                    return Err(at.mismatch());
                };
                let (key, value) = self.entry(self.schema.map(map).value, entry, at)?;
                let slot = out.entry(field.name).or_insert_with(|| Value::Object(Map::new()));
                slot.as_object_mut().expect("maps are made as maps").insert(key, value);
                Ok(())
            }
            ty => {
                let Some(value) = self.value(ty, wire, at)? else {
                    return Ok(());
                };
                // For Go's JSON encoder a struct is never empty, and this is one.
                if field.pointer()
                    || ty == Type::IntOrString
                    || !is_empty(&value)
                    || !(field.omit_empty() || field.omit_zero())
                {
                    out.insert(field.name.to_owned(), value);
                }
                Ok(())
            }
        }
    }

    fn count(&self) -> Result<(), ProtobufError> {
        self.values.set(self.values.get() + 1);
        if self.values.get() > MAX_VALUES { Err(ProtobufError::Values) } else { Ok(()) }
    }

    fn items(&self, item: Type, wire: Wire<'_>, at: Location, values: &mut Vec<Value>) -> Result<(), ProtobufError> {
        // Numbers may come packed.
        if let (Type::Int32 | Type::Int64 | Type::Bool, Wire::Bytes(packed)) = (item, wire) {
            let mut reader = Reader::new(packed);
            while !reader.is_empty() {
                self.count()?;
                let number = Wire::Varint(reader.varint()?);
                values.extend(self.value(item, number, at)?);
            }
            return Ok(());
        }
        self.count()?;
        values.push(self.value(item, wire, at)?.unwrap_or(Value::Null));
        Ok(())
    }

    fn entry(&self, ty: Type, bytes: &[u8], at: Location) -> Result<(String, Value), ProtobufError> {
        self.count()?;
        let mut key = String::new();
        let mut value = None;
        let mut reader = Reader::new(bytes);
        while let Some((number, wire)) = reader.next()? {
            match (number, wire) {
                (1, Wire::Bytes(text)) => key = at.text(text)?,
                (2, Wire::Bytes(wrapped)) if matches!(ty, Type::List(_)) => {
                    value = Some(self.wrapped_list(ty, wrapped, at)?);
                }
                (2, wire) => value = self.value(ty, wire, at)?,
                _ => {}
            }
        }
        let empty = || match ty {
            Type::String | Type::Bytes => "".into(),
            Type::Quantity => "0".into(),
            Type::List(_) => Value::Array(Vec::new()),
            Type::Time | Type::MicroTime => Value::Null,
            _ => Value::Object(Map::new()),
        };
        Ok((key, value.unwrap_or_else(empty)))
    }

    /// Decodes a list that is a map value. Such a list is wrapped in its own message, with the items as field number 1.
    fn wrapped_list(&self, ty: Type, bytes: &[u8], at: Location) -> Result<Value, ProtobufError> {
        let Type::List(list) = ty else {
            return Err(at.mismatch());
        };
        let item = self.schema.list(list).item;
        let mut values = Vec::new();
        let mut reader = Reader::new(bytes);
        while let Some((number, wire)) = reader.next()? {
            if number == 1 {
                self.items(item, wire, at, &mut values)?;
            }
        }
        Ok(Value::Array(values))
    }

    fn value(&self, ty: Type, wire: Wire<'_>, at: Location) -> Result<Option<Value>, ProtobufError> {
        let Type::Struct(id) = ty else {
            return scalar::read(ty, wire, at);
        };
        let Wire::Bytes(bytes) = wire else {
            return Err(at.mismatch());
        };
        if self.depth == MAX_MESSAGE_DEPTH {
            return Err(ProtobufError::Depth);
        }
        let deeper = Walk { depth: self.depth + 1, ..*self };
        let definition = self.schema.definition(id);
        if definition.form == DefinitionForm::Any {
            return deeper.any(definition, bytes, at);
        }
        let mut object = Map::new();
        deeper.fields(definition, &mut Vec::new(), bytes, &mut object)?;
        Ok(Some(Value::Object(object)))
    }

    /// Decodes a protobuf message whose JSON form is not a fixed struct. The message either holds raw JSON bytes, or is a union such as
    /// `JSONSchemaPropsOrBool`, which holds one of two alternatives.
    fn any(&self, definition: &Definition, bytes: &[u8], at: Location) -> Result<Option<Value>, ProtobufError> {
        let form = definition.short_name();
        let props = || {
            let package = &definition.name[..definition.name.len() - form.len()];
            let id = self.schema.named(&format!("{package}JSONSchemaProps"));
            Type::Struct(id.expect("the union of schemas is defined beside the schema"))
        };
        let (mut result, mut list) = (None, Vec::new());
        let mut reader = Reader::new(bytes);
        while let Some((number, wire)) = reader.next()? {
            match (form, number, wire) {
                ("JSONSchemaPropsOrBool", 1, Wire::Varint(allows)) => {
                    result.get_or_insert(Value::Bool(allows != 0));
                }
                ("JSONSchemaPropsOrBool", 2, wire)
                | ("JSONSchemaPropsOrArray" | "JSONSchemaPropsOrStringArray", 1, wire) => {
                    result = self.value(props(), wire, at)?;
                }
                ("JSONSchemaPropsOrArray", 2, wire) => list.extend(self.value(props(), wire, at)?),
                ("JSONSchemaPropsOrStringArray", 2, Wire::Bytes(text)) => list.push(at.text(text)?.into()),
                ("RawExtension" | "FieldsV1" | "JSON", 1, Wire::Bytes(raw)) => {
                    let parsed = serde_json::from_slice(raw).map_err(|error| at.problem(error.to_string()))?;
                    if 2 * self.depth + depth(&parsed, &mut 0) > MAX_DEPTH {
                        return Err(ProtobufError::Depth);
                    }
                    result = Some(parsed);
                }
                _ => {}
            }
        }
        Ok(if list.is_empty() { result } else { Some(Value::Array(list)) })
    }
}

/// The place in an object where a decoding error occurred.
#[derive(Debug, Clone, Copy)]
pub(super) struct Location {
    message: &'static str,
    field: &'static str,
}

impl Location {
    pub(super) fn mismatch(self) -> ProtobufError {
        ProtobufError::Mismatch { message: self.message, field: self.field }
    }

    pub(super) fn problem(self, problem: String) -> ProtobufError {
        ProtobufError::Value { message: self.message, field: self.field, problem }
    }

    pub(super) fn text(self, bytes: &[u8]) -> Result<String, ProtobufError> {
        let text = std::str::from_utf8(bytes).map_err(|_| self.problem("invalid UTF-8".to_owned()))?;
        Ok(text.to_owned())
    }
}

enum Found<'d> {
    Field(&'d Field),
    /// An embedded struct, whose fields JSON inlines into the outer struct.
    Inlined,
    Nothing,
}

fn find<'d>(definition: &'d Definition, location: &[u64], number: u64) -> Found<'d> {
    let mut result = Found::Nothing;
    for field in &definition.fields {
        let mut path = inlined_path(field);
        if !location.iter().all(|step| path.next() == Some(*step)) {
            continue;
        }
        match path.next() {
            None if u64::from(field.number) == number => return Found::Field(field),
            Some(step) if step == number => result = Found::Inlined,
            _ => {}
        }
    }
    result
}

/// Returns the protobuf field numbers that lead to `field` through embedded Go structs, outermost first. JSON inlines the fields of these
/// structs into the outer type, whereas protobuf nests them. The number 0 stands for a struct that is not present in the protobuf message.
fn inlined_path(field: &Field) -> impl Iterator<Item = u64> {
    let steps = field.inlined.into_iter().flat_map(|path| path.split(','));
    steps.filter_map(|step| step.rsplit_once(':')?.1.parse().ok())
}

/// Returns whether a value is null or a zero scalar, which Go's JSON encoder omits.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(_) | Value::Object(_) => false,
    }
}
