//! Builds self-contained schemas from OpenAPI documents by inlining their references.

use serde_json::{Map, Value, json};
use structural::Schema;

use super::TypeName;

/// The maximum nesting depth of inlined types. Real objects have about ten levels.
const DEPTH_LIMIT: usize = 40;
/// The OpenAPI schema keywords that affect the types of CEL expressions.
const TYPE_KEYWORDS: [&str; 7] = [
    "type",
    "format",
    "nullable",
    "x-kubernetes-list-type",
    "x-kubernetes-list-map-keys",
    "x-kubernetes-embedded-resource",
    "x-kubernetes-preserve-unknown-fields",
];

/// Returns the schema of a kind from an OpenAPI document, or `None` if the document does not describe that kind.
pub(super) fn of_kind(document: &Value, (group, version, kind): &TypeName) -> Option<Schema> {
    let all = document.pointer("/components/schemas")?.as_object()?;
    let name = json!({"group": group, "version": version, "kind": kind});
    let is_it = |schema: &&Value| {
        let names = schema["x-kubernetes-group-version-kind"].as_array();
        names.is_some_and(|names| names.contains(&name))
    };
    let schema = all.values().find(is_it)?;
    Some(Schema::of_document(&expanded(all, schema, &mut Vec::new())))
}

fn expanded<'d>(all: &'d Map<String, Value>, schema: &'d Value, within: &mut Vec<&'d str>) -> Value {
    let reference = schema["$ref"].as_str();
    if let Some(reference) = reference.or_else(|| schema["allOf"][0]["$ref"].as_str()) {
        let name = reference.rsplit('/').next().unwrap_or_default();
        // A type that holds itself has no end.
        if within.contains(&name) || within.len() == DEPTH_LIMIT {
            return json!({"x-kubernetes-preserve-unknown-fields": true});
        }
        within.push(name);
        let found = all.get(name).unwrap_or(&Value::Null);
        let expanded = expanded(all, found, within);
        within.pop();
        return expanded;
    }
    if is_of_any_scalar(schema) {
        return json!({"x-kubernetes-int-or-string": true});
    }
    let mut out = Map::new();
    for field in TYPE_KEYWORDS {
        if let Some(value) = schema.get(field) {
            out.insert(field.to_owned(), value.clone());
        }
    }
    if let Some(properties) = schema["properties"].as_object() {
        let properties = properties.iter();
        let properties: Map<String, Value> =
            properties.map(|(name, schema)| (name.clone(), expanded(all, schema, within))).collect();
        out.insert("properties".to_owned(), properties.into());
    }
    for field in ["items", "additionalProperties"] {
        if schema[field].is_object() {
            let within = expanded(all, &schema[field], within);
            out.insert(field.to_owned(), within);
        }
    }
    out.into()
}

/// Returns whether the schema accepts both a number and a string, as for quantities and ports.
fn is_of_any_scalar(schema: &Value) -> bool {
    schema["format"] == "int-or-string"
        || schema["x-kubernetes-int-or-string"] == true
        || schema["type"].is_null() && schema["oneOf"].is_array()
}
