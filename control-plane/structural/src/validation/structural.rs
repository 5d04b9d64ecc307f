//! Checks that a schema is structural: every field has one type, declared outside of all alternatives and conditions.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/schema/validation.go`.

use std::sync::LazyLock;

use api_machinery::{FieldError, FieldErrors, FieldPath};
use cel::Regexp;
use serde_json::{Value, json};

use crate::props::{Additional, Props};

const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";

/// The only list of schema alternatives, as in `anyOf`, whose entries may declare a `type`: integer or string. It is allowed because it is
/// equivalent to `x-kubernetes-int-or-string`.
static EITHER: LazyLock<Value> = LazyLock::new(|| json!([{"type": "integer"}, {"type": "string"}]));

/// Returns upstream's message about a keyword that no CRD schema may have, or `None` if the schema has none.
pub(super) fn unsupported(schema: Props<'_>) -> Option<String> {
    let mut problem = None;
    schema.any(&mut |schema| {
        for name in ["id", "$schema", "$ref", "patternProperties", "dependencies", "additionalItems", "definitions"] {
            let empty = match schema.get(name) {
                None => true,
                Some(Value::String(text)) => text.is_empty(),
                Some(Value::Object(map)) => map.is_empty() && name != "additionalItems",
                Some(_) => false,
            };
            if !empty {
                let name = name.strip_prefix("$s").map_or(name, |_| "schema");
                problem = Some(format!("OpenAPIV3Schema '{name}' is not supported"));
            }
        }
        if !schema.list("items").is_empty() {
            problem = Some("OpenAPIV3Schema 'items' must be a schema, but is an array".to_owned());
        }
        if schema.get(PRESERVE) == Some(&Value::Bool(false)) {
            problem = Some(format!("internal error: '{PRESERVE}' must be true or undefined"));
        }
        problem.is_some()
    });
    problem
}

#[derive(Clone, Copy, PartialEq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Finds what makes a schema not structural.
pub(super) fn validate(schema: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    invariants(schema, Level::Root, path, errors);
    completeness(schema, schema, path, path, errors);
}

fn invariants(schema: Props<'_>, level: Level, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let items = schema.schema("items");
    if schema.type_name() == "array" && items.is_none() {
        errors.push(FieldError::required(&path.child("items"), "must be specified"));
    }
    if let Some(items) = items {
        invariants(items, Level::Item, &path.child("items"), errors);
    }
    let properties = path.child("properties");
    for (name, property) in schema.properties() {
        invariants(property, Level::Field, &properties.key(name), errors);
    }
    let additional = path.child("additionalProperties");
    if schema.additional().is_some() && level == Level::Root {
        errors.push(FieldError::forbidden(&additional, "must not be used at the root"));
    }
    if let Some(Additional::Schema(values)) = schema.additional() {
        invariants(values, Level::Field, &additional, errors);
    }
    if schema.flag(INT_OR_STRING) {
        for field in [PRESERVE, EMBEDDED].into_iter().filter(|field| schema.flag(field)) {
            let detail = "must be false if x-kubernetes-int-or-string is true";
            errors.push(FieldError::invalid(&path.child(field), true, detail));
        }
    }
    conditions(schema, path, errors);
    type_is_stated(schema, level, path, errors);
    if schema.flag(EMBEDDED) && schema.additional().is_some() {
        let detail = "must not be used if x-kubernetes-embedded-resource is set";
        errors.push(FieldError::forbidden(&additional, detail));
    }
    meta_fields(schema, level, path, errors);
    if schema.flag(EMBEDDED) && !schema.flag(PRESERVE) && !schema.has_properties() {
        let detail =
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(FieldError::required(&properties, detail));
    }
}

fn type_is_stated(schema: Props<'_>, level: Level, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let (location, type_name) = (path.child("type"), schema.type_name());
    if schema.flag(EMBEDDED) && type_name != "object" {
        let detail = "must be object if x-kubernetes-embedded-resource is true";
        errors.push(match type_name {
            "" => FieldError::required(&location, detail),
            other => FieldError::invalid(&location, other, detail),
        });
    } else if type_name.is_empty() && !schema.flag(INT_OR_STRING) && !schema.flag(PRESERVE) {
        let detail = match level {
            Level::Root => "must not be empty at the root",
            Level::Item => "must not be empty for specified array items",
            Level::Field => "must not be empty for specified object fields",
        };
        errors.push(FieldError::required(&location, detail));
    }
    if level == Level::Root && !type_name.is_empty() && type_name != "object" {
        errors.push(FieldError::invalid(&location, type_name, "must be object at the root"));
    }
}

/// Validates a schema's constraints on the `kind`, `apiVersion` and `metadata` of a resource, whose types the server already knows.
fn meta_fields(schema: Props<'_>, level: Level, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let resource = level == Level::Root || schema.flag(EMBEDDED);
    let properties = path.child("properties");
    for (name, expected) in [("kind", "string"), ("apiVersion", "string"), ("metadata", "object")] {
        let Some(property) = schema.property(name).filter(|_| resource) else {
            continue;
        };
        if property.type_name() != expected {
            let location = properties.key(name);
            let detail = format!("must be {expected}");
            errors.push(FieldError::invalid(&location.child("type"), property.type_name(), detail));
        }
    }
    let Some(metadata) = schema.property("metadata").filter(|_| level == Level::Root) else {
        return;
    };
    let known = |name: &str| matches!(name, "name" | "generateName");
    let names_only = metadata.properties().all(|(name, _)| known(name));
    let is_set = |value: &Value| !matches!(value, Value::Null | Value::Bool(false)) && *value != "";
    let mut fields = metadata.0.as_object().into_iter().flatten();
    let nothing_else =
        fields.all(|(name, value)| matches!(name.as_str(), "type" | "default" | "properties") || !is_set(value));
    if !names_only || !nothing_else {
        let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.push(FieldError::forbidden(&properties.key("metadata"), detail));
    }
}

/// Checks that the subschemas under `anyOf`, `allOf`, `oneOf` and `not` only restrict values, as a structural schema requires. They must
/// not declare structure, such as a type.
fn conditions(schema: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let either = schema.get("anyOf") == Some(&EITHER);
    let first = schema.schemas("allOf").next();
    let first_either = first.is_some_and(|first| first.get("anyOf") == Some(&EITHER));
    value_validation(schema, either, first_either, path, errors);
}

fn value_validation(
    schema: Props<'_>,
    skip_any: bool,
    skip_first_all: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    for field in ["anyOf", "allOf", "oneOf"] {
        if field == "anyOf" && skip_any {
            continue;
        }
        for (index, branch) in schema.schemas(field).enumerate() {
            let skip = field == "allOf" && index == 0 && skip_first_all;
            nested(branch, skip, &path.child(field).index(index), errors);
        }
    }
    if let Some(not) = schema.schema("not") {
        nested(not, false, &path.child("not"), errors);
    }
    let pattern = schema.text("pattern");
    if !pattern.is_empty()
        && let Err(problem) = Regexp::new(pattern)
    {
        let detail = format!("must be a valid regular expression, but isn't: {problem}");
        errors.push(FieldError::invalid(&path.child("pattern"), pattern, detail));
    }
}

fn nested(schema: Props<'_>, skip_any: bool, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    value_validation(schema, skip_any, false, path, errors);
    if let Some(items) = schema.schema("items") {
        nested(items, false, &path.child("items"), errors);
    }
    let properties = path.child("properties");
    for (name, property) in schema.properties() {
        nested(property, false, &properties.key(name), errors);
    }
    for (field, must) in [
        ("type", "be empty"),
        ("additionalProperties", "be undefined"),
        ("default", "be undefined"),
        ("title", "be empty"),
        ("description", "be empty"),
        ("nullable", "be false"),
        (PRESERVE, "be false"),
        (EMBEDDED, "be false"),
        (INT_OR_STRING, "be false"),
        ("x-kubernetes-list-map-keys", "be empty"),
        ("x-kubernetes-list-type", "be undefined"),
        ("x-kubernetes-map-type", "be undefined"),
        ("x-kubernetes-validations", "be empty"),
    ] {
        let set = match schema.get(field) {
            None | Some(Value::Bool(false)) => false,
            Some(Value::String(text)) => !text.is_empty() || must == "be undefined",
            Some(Value::Array(items)) => !items.is_empty() || must == "be undefined",
            Some(_) => true,
        };
        if set {
            let detail = format!("must {must} to be structural");
            errors.push(FieldError::forbidden(&path.child(field), detail));
        }
    }
    if schema.property("metadata").is_some() {
        let detail = "must not be specified in a nested context";
        errors.push(FieldError::forbidden(&properties.key("metadata"), detail));
    }
}

/// Checks that every field that is mentioned inside `allOf`, `anyOf`, `oneOf` or `not` of `restricting` is also specified outside of them,
/// in `schema`.
fn completeness(
    restricting: Props<'_>,
    schema: Props<'_>,
    path: &FieldPath<'_>,
    restricting_path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if let Some(not) = restricting.schema("not") {
        nested_completeness(not, schema, path, &restricting_path.child("not"), errors);
    }
    for field in ["allOf", "anyOf", "oneOf"] {
        for (index, branch) in restricting.schemas(field).enumerate() {
            let location = restricting_path.child(field);
            nested_completeness(branch, schema, path, &location.index(index), errors);
        }
    }
}

fn nested_completeness(
    restricting: Props<'_>,
    schema: Props<'_>,
    path: &FieldPath<'_>,
    restricting_path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    completeness(restricting, schema, path, restricting_path, errors);
    let mut below = |restricting: Props<'_>,
                     schema: Option<Props<'_>>,
                     path: &FieldPath<'_>,
                     location: &FieldPath<'_>| {
        match schema {
            Some(schema) => nested_completeness(restricting, schema, path, location, errors),
            None => {
                let detail = format!("because it is defined in {location}");
                errors.push(FieldError::required(path, detail));
            }
        }
    };
    if let Some(items) = restricting.schema("items") {
        below(items, schema.schema("items"), &path.child("items"), &restricting_path.child("items"));
    }
    for (name, property) in restricting.properties() {
        let (path, location) = (path.child("properties"), restricting_path.child("properties"));
        below(property, schema.property(name), &path.key(name), &location.key(name));
    }
}
