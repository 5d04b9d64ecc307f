//! The OpenAPI v2 document of the whole API, as JSON and in the protobuf form that older clients ask for.
//!
//! Its paths are converted from the v3 documents: bodies become parameters, and content types are listed per operation.

use std::collections::BTreeSet;
use std::io::{self, Write};

use serde_json::{Map, Value, json};

use super::definitions::{Dialect, Writer};
use super::{closure, collect_references, operations, parameters, protobuf, version_paths, write_entry};
use crate::kind::KindTable;
use crate::schema::Schema;

/// Additional paths and definitions for the OpenAPI v2 document, which come from custom resources.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OpenApiParts {
    pub paths: Map<String, Value>,
    pub definitions: Map<String, Value>,
}

/// Writes the OpenAPI v2 document of the table's built-in kinds and of `more` as JSON.
///
/// # Errors
///
/// Returns the writer's error.
pub fn openapi_v2(table: &KindTable, more: &OpenApiParts, out: &mut dyn Write) -> io::Result<()> {
    let schema = Schema::of(table.features().version());
    let mut expected = BTreeSet::new();
    let mut index = 0;
    let info = json!({"title": "Kubernetes", "version": release(schema)});
    write!(out, r#"{{"swagger":"2.0","info":{info},"paths":{{"#)?;
    for_each_path(table, &mut |path, item| {
        collect_references(schema, item, &mut expected);
        index += 1;
        write_entry(out, index - 1, path, item)
    })?;
    for (path, item) in &more.paths {
        write_entry(out, index, path, item)?;
    }
    out.write_all(br#"},"definitions":{"#)?;
    let writer = Writer::new(schema, Dialect::V2, None);
    for (index, id) in closure(schema, expected).into_iter().enumerate() {
        write_entry(out, index, schema.definition(id).name, &writer.definition(id))?;
    }
    for (name, definition) in &more.definitions {
        write_entry(out, 1, name, definition)?;
    }
    out.write_all(
        br#"},"securityDefinitions":{"BearerToken":{"type":"apiKey","in":"header","name":"authorization","description":"A bearer token"}},"security":[{"BearerToken":[]}]}"#,
    )
}

/// Returns the OpenAPI v2 document encoded as a gnostic `openapi.v2.Document` protobuf message
/// (`application/com.github.proto-openapi.spec.v2@v1.0+protobuf`).
pub fn openapi_v2_protobuf(table: &KindTable, more: &OpenApiParts) -> Vec<u8> {
    let schema = Schema::of(table.features().version());
    let mut expected = BTreeSet::new();
    let mut document = protobuf::Document::new("Kubernetes", &release(schema));
    for_each_path(table, &mut |path, item| {
        collect_references(schema, item, &mut expected);
        document.path(path, item);
        Ok(())
    })
    .expect("nothing is written that could fail");
    for (path, item) in &more.paths {
        document.path(path, item);
    }
    let writer = Writer::new(schema, Dialect::V2, None);
    for id in closure(schema, expected) {
        document.definition(schema.definition(id).name, &writer.definition(id));
    }
    for (name, definition) in &more.definitions {
        document.definition(name, definition);
    }
    document.finish()
}

fn release(schema: &Schema) -> String {
    format!("v{}.0", schema.version())
}

fn for_each_path(table: &KindTable, each: &mut dyn FnMut(&str, &mut Value) -> io::Result<()>) -> io::Result<()> {
    let mut emit = |paths: Vec<(String, Value)>| {
        paths.into_iter().try_for_each(|(path, item)| {
            let mut item = path_item(item);
            each(&path, &mut item)
        })
    };
    let built_in = |group: &&str| !super::is_custom(table, group);
    for group in table.groups().into_iter().filter(built_in) {
        if !group.is_empty() {
            emit(vec![operations::discovery(&["apis", group])])?;
        }
        for version in table.versions(group) {
            emit(version_paths(table, group, version))?;
        }
    }
    emit(vec![operations::discovery(&["api"]), operations::discovery(&["apis"]), operations::discovery(&["version"])])
}

/// Converts an OpenAPI v3 path item to v2.
pub(super) fn path_item(item: Value) -> Value {
    let Value::Object(methods) = item else {
        return item;
    };
    let mut out = Map::new();
    for (method, value) in methods {
        let turned = match (method.as_str(), value) {
            ("parameters", Value::Array(list)) => Value::Array(list.iter().map(parameter).collect()),
            (_, Value::Object(operation)) => Value::Object(operation_to_v2(operation)),
            (_, other) => other,
        };
        out.insert(method, turned);
    }
    Value::Object(out)
}

fn parameter(v3: &Value) -> Value {
    let name = v3["name"].as_str().unwrap_or_default();
    if v3["in"] == "path" {
        parameters::parameter(&format!("{{{name}}}"), true)
    } else {
        parameters::parameter(name, true)
    }
}

fn operation_to_v2(mut operation: Map<String, Value>) -> Map<String, Value> {
    let mut list: Vec<Value> = Vec::new();
    let mut consumes: Vec<Value> = vec!["*/*".into()];
    if let Some(body) = operation.shift_remove("requestBody") {
        let content = body["content"].as_object();
        let schema = content.and_then(|content| content.values().next()).map(|first| schema_to_v2(&first["schema"]));
        let mut parameter = json!({"in": "body", "name": "body", "schema": schema});
        if body["required"] == true {
            parameter["required"] = true.into();
        }
        list.push(parameter);
        consumes = content.map_or(consumes, |content| content.keys().map(|ty| ty.clone().into()).collect());
    }
    if let Some(Value::Array(own)) = operation.shift_remove("parameters") {
        list.extend(own.iter().map(parameter));
    }
    let mut produces: Vec<Value> = Vec::new();
    if let Some(Value::Object(responses)) = operation.get_mut("responses") {
        for response in responses.values_mut() {
            let content = response["content"].as_object();
            let mut turned = json!({"description": response["description"]});
            if let Some((_, first)) = content.and_then(|content| content.iter().next()) {
                turned["schema"] = schema_to_v2(&first["schema"]);
            }
            for ty in content.into_iter().flat_map(Map::keys) {
                if !produces.iter().any(|known| known == ty) {
                    produces.push(ty.clone().into());
                }
            }
            *response = turned;
        }
    }
    operation.insert("consumes".into(), consumes.into());
    operation.insert("produces".into(), produces.into());
    operation.insert("schemes".into(), json!(["https"]));
    if !list.is_empty() {
        operation.insert("parameters".into(), list.into());
    }
    operation
}

fn schema_to_v2(schema: &Value) -> Value {
    match schema["$ref"].as_str().and_then(|target| target.rsplit('/').next()) {
        Some(name) => json!({"$ref": format!("#/definitions/{name}")}),
        None => schema.clone(),
    }
}
