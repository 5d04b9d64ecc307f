//! Converts parts of a CRD to the form in which upstream's error messages show them. That form is upstream's internal Go structs, with
//! their Go field names and including all unset fields.

use serde_json::{Map, Value, json};

use super::version::VersionSpec;
use crate::props::Props;

/// The type of a field of `JSONSchemaProps`.
#[derive(Clone, Copy)]
enum Kind {
    Text,
    Flag,
    /// A field whose type in upstream's Go struct is a pointer, or a list or map of plain values. It is shown as null if unset.
    Plain,
    Schema,
    Schemas,
    SchemaMap,
    SchemaOrList,
    SchemaOrFlag,
    SchemaOrNames,
    Docs,
    Rules,
}

/// The fields of `JSONSchemaProps` in Go's order, each with its Go name, its JSON name and its type.
const FIELDS: &[(&str, &str, Kind)] = &[
    ("ID", "id", Kind::Text),
    ("Schema", "$schema", Kind::Text),
    ("Ref", "$ref", Kind::Plain),
    ("Description", "description", Kind::Text),
    ("Type", "type", Kind::Text),
    ("Nullable", "nullable", Kind::Flag),
    ("Format", "format", Kind::Text),
    ("Title", "title", Kind::Text),
    ("Default", "default", Kind::Plain),
    ("Maximum", "maximum", Kind::Plain),
    ("ExclusiveMaximum", "exclusiveMaximum", Kind::Flag),
    ("Minimum", "minimum", Kind::Plain),
    ("ExclusiveMinimum", "exclusiveMinimum", Kind::Flag),
    ("MaxLength", "maxLength", Kind::Plain),
    ("MinLength", "minLength", Kind::Plain),
    ("Pattern", "pattern", Kind::Text),
    ("MaxItems", "maxItems", Kind::Plain),
    ("MinItems", "minItems", Kind::Plain),
    ("UniqueItems", "uniqueItems", Kind::Flag),
    ("MultipleOf", "multipleOf", Kind::Plain),
    ("Enum", "enum", Kind::Plain),
    ("MaxProperties", "maxProperties", Kind::Plain),
    ("MinProperties", "minProperties", Kind::Plain),
    ("Required", "required", Kind::Plain),
    ("Items", "items", Kind::SchemaOrList),
    ("AllOf", "allOf", Kind::Schemas),
    ("OneOf", "oneOf", Kind::Schemas),
    ("AnyOf", "anyOf", Kind::Schemas),
    ("Not", "not", Kind::Schema),
    ("Properties", "properties", Kind::SchemaMap),
    ("AdditionalProperties", "additionalProperties", Kind::SchemaOrFlag),
    ("PatternProperties", "patternProperties", Kind::SchemaMap),
    ("Dependencies", "dependencies", Kind::SchemaOrNames),
    ("AdditionalItems", "additionalItems", Kind::SchemaOrFlag),
    ("Definitions", "definitions", Kind::SchemaMap),
    ("ExternalDocs", "externalDocs", Kind::Docs),
    ("Example", "example", Kind::Plain),
    ("XPreserveUnknownFields", "x-kubernetes-preserve-unknown-fields", Kind::Plain),
    ("XEmbeddedResource", "x-kubernetes-embedded-resource", Kind::Flag),
    ("XIntOrString", "x-kubernetes-int-or-string", Kind::Flag),
    ("XListMapKeys", "x-kubernetes-list-map-keys", Kind::Plain),
    ("XListType", "x-kubernetes-list-type", Kind::Plain),
    ("XMapType", "x-kubernetes-map-type", Kind::Plain),
    ("XValidations", "x-kubernetes-validations", Kind::Rules),
];

/// Returns the names of the fields that `schema` sets, spelled and ordered as in upstream's Go struct.
pub(super) fn set_fields(schema: Props<'_>) -> impl Iterator<Item = &'static str> {
    let is_set = move |(_, name, _): &&(&str, &str, Kind)| match schema.get(name) {
        None | Some(Value::Bool(false)) => false,
        Some(Value::String(text)) => !text.is_empty(),
        Some(_) => true,
    };
    FIELDS.iter().filter(is_set).map(|(go, ..)| *go)
}

fn sorted<'v>(map: &'v Map<String, Value>, value: impl Fn(&'v Value) -> Value) -> Value {
    let mut entries: Vec<(&String, &Value)> = map.iter().collect();
    entries.sort_by_key(|(name, _)| *name);
    let entries = entries.into_iter().map(|(name, one)| (name.clone(), value(one)));
    Value::Object(entries.collect())
}

/// Converts a schema to upstream's internal form, as error messages show it.
pub(super) fn schema(props: Props<'_>) -> Value {
    let all = |list: &Value| {
        let list = list.as_array().into_iter().flatten();
        list.map(|one| schema(Props(one))).collect::<Value>()
    };
    let one = |value: &Value| schema(Props(value));
    let field = |(go, name, kind): &(&str, &str, Kind)| {
        let value = match (kind, props.get(name)) {
            (Kind::Text, None) => "".into(),
            (Kind::Flag, None) => false.into(),
            (_, None) => Value::Null,
            (Kind::Text | Kind::Flag | Kind::Plain, Some(value)) => value.clone(),
            (Kind::Schema, Some(value)) => one(value),
            (Kind::Schemas, Some(list)) => all(list),
            (Kind::SchemaMap, Some(map)) => sorted(map.as_object().unwrap_or(&Map::new()), one),
            (Kind::SchemaOrList, Some(list @ Value::Array(_))) => {
                json!({"Schema": null, "JSONSchemas": all(list)})
            }
            (Kind::SchemaOrList, Some(value)) => json!({"Schema": one(value), "JSONSchemas": null}),
            (Kind::SchemaOrFlag, Some(Value::Bool(flag))) => {
                json!({"Allows": flag, "Schema": null})
            }
            (Kind::SchemaOrFlag, Some(value)) => json!({"Allows": true, "Schema": one(value)}),
            (Kind::SchemaOrNames, Some(map)) => sorted(map.as_object().unwrap_or(&Map::new()), |value| match value {
                names @ Value::Array(_) => json!({"Schema": null, "Property": names}),
                value => json!({"Schema": one(value), "Property": null}),
            }),
            (Kind::Docs, Some(docs)) => {
                let docs = Props(docs);
                json!({"Description": docs.text("description"), "URL": docs.text("url")})
            }
            (Kind::Rules, Some(rules)) => rules.as_array().into_iter().flatten().map(rule).collect(),
        };
        ((*go).to_owned(), value)
    };
    Value::Object(FIELDS.iter().map(field).collect())
}

/// Converts one rule of `x-kubernetes-validations` to upstream's internal form.
pub(super) fn rule(rule: &Value) -> Value {
    let rule = Props(rule);
    json!({
        "Rule": rule.text("rule"),
        "Message": rule.text("message"),
        "MessageExpression": rule.text("messageExpression"),
        "Reason": rule.get("reason"),
        "FieldPath": rule.text("fieldPath"),
        "OptionalOldSelf": rule.get("optionalOldSelf"),
    })
}

fn column(column: &Value) -> Value {
    let column = Props(column);
    json!({
        "Name": column.text("name"),
        "Type": column.text("type"),
        "Format": column.text("format"),
        "Description": column.text("description"),
        "Priority": column.integer("priority").unwrap_or_default(),
        "JSONPath": column.text("jsonPath"),
    })
}

fn subresources(subresources: Props<'_>) -> Value {
    let scale = subresources.schema("scale").map(|scale| {
        json!({
            "SpecReplicasPath": scale.text("specReplicasPath"),
            "StatusReplicasPath": scale.text("statusReplicasPath"),
            "LabelSelectorPath": scale.get("labelSelectorPath"),
        })
    });
    json!({"Status": subresources.get("status"), "Scale": scale})
}

/// Converts `spec.versions` to upstream's internal form, without the fields that all versions share.
pub(super) fn versions(versions: &[VersionSpec<'_>]) -> Value {
    let unless_empty = |list: &[Value], one: fn(&Value) -> Value| match list {
        [] => Value::Null,
        list => list.iter().map(one).collect(),
    };
    let version = |version: &VersionSpec<'_>| {
        let own = version.own;
        let schema = version.schema().map(|one| json!({"OpenAPIV3Schema": schema(one)}));
        let field = |field: &Value| json!({"JSONPath": Props(field).text("jsonPath")});
        json!({
            "Name": own.text("name"),
            "Served": own.flag("served"),
            "Storage": own.flag("storage"),
            "Deprecated": own.flag("deprecated"),
            "DeprecationWarning": own.get("deprecationWarning"),
            "Schema": schema,
            "Subresources": version.subresources().map(subresources),
            "AdditionalPrinterColumns": unless_empty(version.columns(), column),
            "SelectableFields": unless_empty(version.selectable(), field),
        })
    };
    versions.iter().map(version).collect()
}
