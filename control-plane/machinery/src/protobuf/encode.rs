//! Encodes a JSON object as a protobuf message using the schema table. The output is byte for byte that of upstream's generated
//! marshallers.
//!
//! Those marshallers write fields in the order of their numbers, and maps sorted by key. They write every field that is not a pointer, list
//! or map, even if it is empty. A value that does not fit its type is treated as absent.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::json::{Json, Text};
use super::layout::{FIELDS_LIMIT, Layout, Slot, layout};
use super::writer::Writer;
use super::{DURATION, VERBS};
use crate::parse_duration;
use crate::schema::{Definition, DefinitionForm, Field, Schema, Type, TypeId, parse_time};

static NOTHING: Json<'static> = Json::Object(Vec::new());

/// Writes the message of type `id`. A value that is not an object is treated as an empty object.
pub(super) fn message(schema: &Schema, id: TypeId, json: &Json<'_>, out: &mut Writer) {
    let definition = schema.definition(id);
    let layout = layout(schema, id);
    if definition.form == DefinitionForm::Any {
        return any(schema, definition, layout, json, out);
    }
    let mut found = [None; FIELDS_LIMIT];
    if let Json::Object(members) = json {
        for (name, value) in members {
            let index = definition.fields.binary_search_by(|field| field.name.cmp(name.as_str()));
            if let Ok(index) = index {
                found[index] = Some(value).filter(|value| !value.is_null());
            }
        }
    }
    slots(schema, &layout.slots, definition, &found, out);
}

fn slots(schema: &Schema, slots_of: &[Slot], definition: &Definition, found: &[Option<&Json<'_>>], out: &mut Writer) {
    for slot in slots_of {
        match slot {
            Slot::Field(index) => {
                let index = usize::from(*index);
                field(schema, &definition.fields[index], found[index], out);
            }
            Slot::Inlined(number, below) => {
                let end = out.len();
                slots(schema, below, definition, found, out);
                out.close(*number, end);
            }
        }
    }
}

fn field(schema: &Schema, field: &Field, json: Option<&Json<'_>>, out: &mut Writer) {
    match (field.ty, json) {
        (Type::List(_), Some(Json::List(_))) if field.go_type == Some(VERBS) => {
            wrapped_list(schema, field.number, field.ty, json, out);
        }
        (Type::List(list), Some(Json::List(items))) => {
            let item = schema.list(list).item;
            for json in items.iter().rev() {
                value(schema, field.number, item, json, out);
            }
        }
        (Type::Map(map), Some(Json::Object(members))) => {
            entries(schema, field.number, schema.map(map).value, members, out);
        }
        (Type::List(_) | Type::Map(_), _) => {}
        (Type::String, json) if field.go_type == Some(DURATION) => {
            duration(field.number, json, out);
        }
        (ty, json) => {
            let is_there = json.is_some_and(|json| value(schema, field.number, ty, json, out));
            if !is_there && !field.pointer() {
                zero(schema, field.number, ty, out);
            }
        }
    }
}

fn entries(schema: &Schema, number: u16, ty: Type, members: &[(Text<'_>, Json<'_>)], out: &mut Writer) {
    let mut sorted: Vec<&(Text<'_>, Json<'_>)> = members.iter().collect();
    sorted.sort_by(|(a, _), (b, _)| a.as_str().cmp(b.as_str()));
    for (key, json) in sorted.into_iter().rev() {
        let end = out.len();
        if let Type::List(_) = ty {
            wrapped_list(schema, 2, ty, Some(json), out);
        } else if !value(schema, 2, ty, json, out) {
            zero(schema, 2, ty, out);
        }
        out.field(1, key.as_str().as_bytes());
        out.close(number, end);
    }
}

/// Writes the JSON list `json` as the protobuf field `number`. The list is wrapped in a message of its own, in which the items are the
/// repeated field 1.
fn wrapped_list(schema: &Schema, number: u16, ty: Type, json: Option<&Json<'_>>, out: &mut Writer) {
    let end = out.len();
    if let (Type::List(list), Some(Json::List(items))) = (ty, json) {
        let item = schema.list(list).item;
        for json in items.iter().rev() {
            value(schema, 1, item, json, out);
        }
    }
    out.close(number, end);
}

/// Writes `json` to `out` as the protobuf field with this `number`. Writes nothing and returns `false` if the value does not fit the type
/// `ty`.
fn value(schema: &Schema, number: u16, ty: Type, json: &Json<'_>, out: &mut Writer) -> bool {
    match (ty, json) {
        (Type::String, Json::Text(text)) => out.field(number, text.as_str().as_bytes()),
        (Type::Bytes, Json::Text(text)) => match STANDARD.decode(text.as_str()) {
            Ok(bytes) => out.field(number, &bytes),
            Err(_) => return false,
        },
        (Type::Bool, Json::Bool(flag)) => out.number(number, u64::from(*flag)),
        (Type::Int32, Json::Signed(value)) => match i32::try_from(*value) {
            Ok(_) => out.number(number, *value as u64),
            Err(_) => return false,
        },
        (Type::Int64, Json::Signed(value)) => out.number(number, *value as u64),
        (Type::Double, Json::Float(value)) => out.double(number, *value),
        (Type::Double, Json::Signed(value)) => out.double(number, *value as f64),
        (Type::Double, Json::Unsigned(value)) => out.double(number, *value as f64),
        (Type::Quantity, Json::Text(text)) => quantity(number, text.as_str(), out),
        (Type::Quantity, Json::Signed(value)) => quantity(number, &value.to_string(), out),
        (Type::IntOrString, Json::Text(text)) => int_or_string(number, 1, 0, text.as_str(), out),
        (Type::IntOrString, Json::Signed(value)) => match i32::try_from(*value) {
            Ok(_) => int_or_string(number, 0, *value, "", out),
            Err(_) => return false,
        },
        (Type::Time | Type::MicroTime, Json::Text(text)) => {
            return time(number, ty, text.as_str(), out);
        }
        (Type::Struct(id), json) => {
            let is_any = schema.definition(id).form == DefinitionForm::Any;
            if !is_any && !matches!(json, Json::Object(_)) {
                return false;
            }
            let end = out.len();
            message(schema, id, json, out);
            out.close(number, end);
        }
        _ => return false,
    }
    true
}

/// Writes the zero value that upstream's encoder writes for an unset field whose Go type is not a pointer.
fn zero(schema: &Schema, number: u16, ty: Type, out: &mut Writer) {
    match ty {
        Type::String | Type::Time | Type::MicroTime => out.field(number, &[]),
        Type::Bool | Type::Int32 | Type::Int64 => out.number(number, 0),
        Type::Double => out.double(number, 0.0),
        Type::Quantity => quantity(number, "0", out),
        Type::IntOrString => int_or_string(number, 0, 0, "", out),
        Type::Struct(id) => {
            let end = out.len();
            let is_any = schema.definition(id).form == DefinitionForm::Any;
            message(schema, id, if is_any { &Json::Null } else { &NOTHING }, out);
            out.close(number, end);
        }
        // These can be nil.
        Type::Bytes | Type::List(_) | Type::Map(_) => {}
    }
}

fn duration(number: u16, json: Option<&Json<'_>>, out: &mut Writer) {
    let text = match json {
        Some(Json::Text(text)) => text.as_str(),
        _ => "0s",
    };
    let nanos = parse_duration(text).map_or(0, |d| d.as_nanos());
    let end = out.len();
    out.number(1, i64::try_from(nanos).unwrap_or(i64::MAX) as u64);
    out.close(number, end);
}

fn quantity(number: u16, text: &str, out: &mut Writer) {
    let end = out.len();
    out.field(1, text.as_bytes());
    out.close(number, end);
}

fn int_or_string(number: u16, kind: u64, int: i64, text: &str, out: &mut Writer) {
    let end = out.len();
    out.field(3, text.as_bytes());
    out.number(2, int as u64);
    out.number(1, kind);
    out.close(number, end);
}

fn time(number: u16, ty: Type, text: &str, out: &mut Writer) -> bool {
    const NANOS_PER_SECOND: i128 = 1_000_000_000;
    let Ok(time) = parse_time(text) else {
        return false;
    };
    let nanos = time.as_nanosecond();
    // Both forms have the precision of their JSON.
    let fraction = match ty {
        Type::MicroTime => nanos.rem_euclid(NANOS_PER_SECOND) / 1000 * 1000,
        _ => 0,
    };
    let end = out.len();
    out.number(2, fraction as u64);
    out.number(1, nanos.div_euclid(NANOS_PER_SECOND) as i64 as u64);
    out.close(number, end);
    true
}

/// Writes the protobuf form of a value whose type is free-form in JSON. The value is written either as raw JSON bytes or, if the type is a
/// union, as one of its two alternatives.
fn any(schema: &Schema, definition: &Definition, layout: &Layout, json: &Json<'_>, out: &mut Writer) {
    let props = || Type::Struct(layout.schema.expect("unions of schemas are defined beside the schema"));
    match (definition.short_name(), json) {
        ("JSONSchemaPropsOrBool", json) => {
            let is_schema = matches!(json, Json::Object(_)) && value(schema, 2, props(), json, out);
            out.number(1, u64::from(is_schema || matches!(json, Json::Bool(true))));
        }
        ("JSONSchemaPropsOrArray" | "JSONSchemaPropsOrStringArray", Json::Object(_)) => {
            value(schema, 1, props(), json, out);
        }
        ("JSONSchemaPropsOrArray", Json::List(items)) => {
            for item in items.iter().rev() {
                value(schema, 2, props(), item, out);
            }
        }
        ("JSONSchemaPropsOrStringArray", Json::List(items)) => {
            for item in items.iter().rev() {
                value(schema, 2, Type::String, item, out);
            }
        }
        ("JSONSchemaPropsOrArray" | "JSONSchemaPropsOrStringArray", _) | (_, Json::Null) => {}
        _ => {
            // What was parsed can be written.
            let raw = serde_json::to_vec(json).unwrap_or_default();
            out.field(1, &raw);
        }
    }
}
