//! The zero values of upstream's Go types: the value that `null` decodes to, and the fields that Go's JSON encoder omits or always writes.
//!
//! They are applied so that an object reads the same whether a field was absent, null or explicitly zero.

use serde_json::{Map, Value};

use super::{Definition, DefinitionForm, Field, Schema, Type, TypeId};
use crate::lookup::member;

/// Returns the JSON form of a type's zero value in Go. It is `Null` for lists, maps, bytes, times and arbitrary JSON.
pub(super) fn zero(schema: &Schema, ty: Type) -> Value {
    match ty {
        Type::String => Value::String(String::new()),
        Type::Bool => Value::Bool(false),
        Type::Int32 | Type::Int64 | Type::Double | Type::IntOrString => Value::from(0),
        Type::Quantity => Value::String("0".into()),
        Type::Bytes | Type::Time | Type::MicroTime | Type::List(_) | Type::Map(_) => Value::Null,
        Type::Struct(id) => {
            let definition = schema.definition(id);
            if definition.form == DefinitionForm::Any {
                return Value::Null;
            }
            let mut map = Map::new();
            fill(schema, definition, &mut map);
            Value::Object(map)
        }
    }
}

impl Schema {
    /// Returns the JSON value that upstream's Go encoder writes for `field` of the type `id` when the field is unset. Returns `None` if the
    /// encoder omits the unset field.
    pub fn unset(&self, id: TypeId, field: &str) -> Option<Value> {
        let definition = self.definition(id);
        let mut always = definition.always_encoded.iter();
        let index = always.find(|index| definition.fields[usize::from(**index)].name == field)?;
        Some(unset(self, &definition.fields[usize::from(*index)]))
    }
}

fn unset(schema: &Schema, field: &Field) -> Value {
    if field.pointer() { Value::Null } else { zero(schema, field.ty) }
}

/// Removes every empty list from the object, as a round trip through upstream's protobuf encoding does. If the field is one that upstream
/// always encodes, it becomes `null` instead.
pub fn forget_empty_lists(schema: &Schema, id: TypeId, object: &mut Value) {
    // Few objects have any: those that have none are not walked by their type.
    if has_empty_list(object) {
        forget(schema, Type::Struct(id), object);
    }
}

fn has_empty_list(value: &Value) -> bool {
    match value {
        Value::Array(list) => list.is_empty() || list.iter().any(has_empty_list),
        Value::Object(map) => map.values().any(has_empty_list),
        _ => false,
    }
}

fn forget(schema: &Schema, ty: Type, value: &mut Value) {
    match (ty, value) {
        (Type::List(id), Value::Array(items)) => {
            let item = schema.list(id).item;
            items.iter_mut().for_each(|value| forget(schema, item, value));
        }
        (Type::Map(id), Value::Object(map)) => {
            let item = schema.map(id).value;
            map.values_mut().for_each(|value| forget(schema, item, value));
        }
        (Type::Struct(id), Value::Object(map)) => {
            let definition = schema.definition(id);
            map.retain(|name, value| {
                let Some(field) = definition.field(name) else {
                    return true;
                };
                if matches!(field.ty, Type::List(_)) && value.as_array().is_some_and(Vec::is_empty) {
                    *value = Value::Null;
                    return !field.omit_empty();
                }
                forget(schema, field.ty, value);
                true
            });
        }
        _ => {}
    }
}

/// Adds to `map` the missing fields that upstream's Go encoder always writes, even when they are unset.
pub(super) fn fill(schema: &Schema, definition: &Definition, map: &mut Map<String, Value>) {
    for index in &definition.always_encoded {
        let field = &definition.fields[usize::from(*index)];
        if member(map, field.name).is_none() {
            map.insert(field.name.to_owned(), unset(schema, field));
        }
    }
}

/// Returns whether upstream's JSON encoder omits `field` when it has this value, because of the Go tags `omitempty` and `omitzero`.
pub(super) fn omitted(field: &Field, value: &Value) -> bool {
    if field.pointer() || !(field.omit_empty() || field.omit_zero()) {
        return false;
    }
    match (field.ty, value) {
        (Type::Quantity | Type::IntOrString | Type::Time | Type::MicroTime, _) => false,
        (Type::Struct(_), Value::Object(map)) => field.omit_zero() && map.is_empty(),
        (_, Value::String(text)) => text.is_empty(),
        (_, Value::Bool(value)) => !value,
        (_, Value::Number(number)) => number.as_f64() == Some(0.0),
        (_, Value::Array(list)) => list.is_empty(),
        (_, Value::Object(map)) => map.is_empty(),
        (_, Value::Null) => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unset_fields_get_the_zero_values_that_upstreams_go_encoder_always_writes() {
        let schema = Schema::newest();
        for (group, version, kind, field, expected) in [
            ("", "v1", "ResourceQuota", "status", Some(json!({}))),
            ("storage.k8s.io", "v1", "VolumeAttachment", "status", Some(json!({"attached": false}))),
            ("", "v1", "Event", "eventTime", Some(Value::Null)),
            ("", "v1", "ConfigMap", "data", None),
        ] {
            let id = schema.kind(group, version, kind).expect("a kind");
            assert_eq!(schema.unset(id, field), expected, "{kind}.{field}");
        }
    }

    #[test]
    fn empty_list_is_omitted_unless_upstream_always_encodes_its_field_which_makes_it_null() {
        let schema = Schema::newest();
        let group = "rbac.authorization.k8s.io";
        let id = schema.kind(group, "v1", "ClusterRole").expect("a kind");
        let mut role = json!({"rules": [], "metadata": {"finalizers": [], "name": "a"}});
        forget_empty_lists(schema, id, &mut role);
        assert_eq!(role, json!({"rules": null, "metadata": {"name": "a"}}));
        let mut role = json!({"rules": [{"verbs": [], "resources": []}]});
        forget_empty_lists(schema, id, &mut role);
        assert_eq!(role, json!({"rules": [{"verbs": null}]}));
    }
}
