//! The OpenAPI documents of custom resources. Descriptions come from the stored CRD, because compiled schemas have none.
//!
//! Paths are generated as for any kind. OpenAPI v2 omits parts of a schema that its readers (kubectl among them) would misinterpret.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/controller/openapi/builder`.

use std::io::{self, Write};
use std::sync::LazyLock;

use api_machinery::{CustomKind, ObjectExt, custom_definition_name, field_description, write_custom_openapi_v3};
use features::Features;
use serde_json::{Map, Value, json};

use crate::Crd;
use crate::props::Props;
use crate::validation::schema_is_structural;

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.";
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";

/// Writes the OpenAPI v3 document of a group and version, with the paths and schemas of these CRDs, each given with its stored object.
///
/// # Errors
///
/// Returns the writer's error.
pub fn write_openapi_v3(
    definitions: &[(&Crd, &Value)],
    version: &str,
    features: Features,
    out: &mut dyn Write,
) -> io::Result<()> {
    let group = definitions.first().map_or("", |(crd, _)| &*crd.group);
    let kinds: Vec<CustomKind<'_>> = definitions.iter().filter_map(|(crd, _)| kind(crd, version)).collect();
    let schemas: Vec<(String, Value)> =
        definitions.iter().flat_map(|(crd, object)| schemas(crd, object, version, Dialect::V3)).collect();
    write_custom_openapi_v3(group, version, &kinds, &schemas, features, out)
}

/// Returns the `paths` and `definitions` that a CRD adds to the OpenAPI v2 document.
pub fn openapi_v2(crd: &Crd, object: &Value, features: Features) -> (Map<String, Value>, Map<String, Value>) {
    let served = || crd.versions.iter().filter(|version| version.served);
    let kinds = served().filter_map(|version| kind(crd, &version.name));
    let paths = kinds.flat_map(|kind| kind.openapi_v2_paths(features).collect::<Vec<_>>());
    let schemas = served().flat_map(|version| schemas(crd, object, &version.name, Dialect::V2));
    (paths.collect(), schemas.collect())
}

fn kind<'d>(crd: &'d Crd, version: &str) -> Option<CustomKind<'d>> {
    let version = crd.version(version)?;
    Some(CustomKind {
        group: &crd.group,
        version: &version.name,
        kind: &crd.names.kind,
        plural: &crd.names.plural,
        namespaced: crd.namespaced,
        has_status: version.has_status,
        has_scale: version.scale.is_some(),
    })
}

/// The version of OpenAPI.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    V2,
    V3,
}

impl Dialect {
    fn pointer(self, name: &str) -> String {
        match self {
            Dialect::V2 => format!("#/definitions/{name}"),
            Dialect::V3 => format!("#/components/schemas/{name}"),
        }
    }

    /// Builds a schema reference with a description. In OpenAPI v3 a reference may have no sibling fields.
    fn refer(self, name: &str, description: &str) -> Value {
        let reference = json!({"$ref": self.pointer(name)});
        match self {
            Dialect::V2 => json!({"description": description, "$ref": reference["$ref"]}),
            Dialect::V3 => json!({"description": description, "allOf": [reference]}),
        }
    }
}

/// The schemas of a custom resource and its list in one version, by name.
fn schemas(crd: &Crd, object: &Value, version: &str, dialect: Dialect) -> Vec<(String, Value)> {
    let versions = object.list(&["spec", "versions"]);
    let Some(spec) = versions.iter().find(|one| one.text(&["name"]) == version) else {
        return Vec::new();
    };
    let (group, names) = (&crd.group, &crd.names);
    let name = custom_definition_name(group, version, &names.kind);
    let schema = spec.field(&["schema", "openAPIV3Schema"]).map(Props);
    let mut resource = resource(schema, dialect);
    let mut list = list(crd, &name, dialect);
    let fields: Value = Props(spec)
        .list("selectableFields")
        .iter()
        .map(|field| field.text(&["jsonPath"]).trim_start_matches('.'))
        .map(|path| json!({"fieldPath": path}))
        .collect();
    for (value, kind) in [(&mut resource, &names.kind), (&mut list, &names.list_kind)] {
        value["x-kubernetes-group-version-kind"] = json!([{"group": group, "kind": kind, "version": version}]);
        if fields != json!([]) {
            value["x-kubernetes-selectable-fields"] = fields.clone();
        }
    }
    let list_name = custom_definition_name(group, version, &names.list_kind);
    vec![(name, resource), (list_name, list)]
}

struct Descriptions {
    api_version: String,
    kind: String,
    metadata: String,
}

/// Returns the descriptions of the fields that every resource has.
fn descriptions() -> &'static Descriptions {
    static DESCRIPTIONS: LazyLock<Descriptions> = LazyLock::new(|| {
        let of = |field| field_description("io.k8s.api.apps.v1.ControllerRevision", field);
        Descriptions {
            api_version: of("apiVersion").unwrap_or_default(),
            kind: of("kind").unwrap_or_default(),
            metadata: of("metadata").unwrap_or_default(),
        }
    });
    &DESCRIPTIONS
}

fn add_resource_fields(schema: &mut Value, dialect: Dialect) {
    let descriptions = descriptions();
    let text = |description: &str| json!({"description": description, "type": "string"});
    // What was stored before anybody looked at it may be anything.
    if !schema["properties"].is_object() {
        schema["properties"] = json!({});
    }
    schema["properties"]["apiVersion"] = text(&descriptions.api_version);
    schema["properties"]["kind"] = text(&descriptions.kind);
    let meta = format!("{META}ObjectMeta");
    schema["properties"]["metadata"] = dialect.refer(&meta, &descriptions.metadata);
}

fn resource(schema: Option<Props<'_>>, dialect: Dialect) -> Value {
    let anything = json!({"type": "object"});
    let schema = schema.filter(|schema| schema.0.is_object() && schema_is_structural(*schema));
    let Some(schema) = schema else {
        return anything;
    };
    if dialect == Dialect::V2 && schema.flag(PRESERVE) {
        // With any property, kubectl would take all others for mistakes.
        return anything;
    }
    let mut published = schema.0.clone();
    adapt(&mut published, dialect);
    add_resource_fields(&mut published, dialect);
    published
}

fn list(crd: &Crd, name: &str, dialect: Dialect) -> Value {
    let (names, descriptions) = (&crd.names, descriptions());
    let conventions = "https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md";
    let text = |description: &str| json!({"description": description, "type": "string"});
    let metadata = format!("Standard list metadata. More info: {conventions}#types-kinds");
    json!({
        "description": format!("{} is a list of {}", names.list_kind, names.kind),
        "type": "object",
        "required": ["items"],
        "properties": {
            "apiVersion": text(&descriptions.api_version),
            "items": {
                "description": format!("List of {}. More info: {conventions}", names.plural),
                "type": "array",
                "items": {"$ref": dialect.pointer(name)},
            },
            "kind": text(&descriptions.kind),
            "metadata": dialect.refer(&format!("{META}ListMeta"), &metadata),
        },
    })
}

/// Converts a schema and its nested schemas to the form that is published in this OpenAPI version.
fn adapt(schema: &mut Value, dialect: Dialect) {
    let Value::Object(map) = schema else {
        return;
    };
    match dialect {
        Dialect::V2 => say_less(map),
        Dialect::V3 => state_either(map),
    }
    for field in ["items", "additionalProperties"] {
        if let Some(below) = map.get_mut(field) {
            adapt(below, dialect);
        }
    }
    if let Some(Value::Object(properties)) = map.get_mut("properties") {
        properties.values_mut().for_each(|property| adapt(property, dialect));
    }
    let flag = |name: &str| map.get(name) == Some(&Value::Bool(true));
    if flag(EMBEDDED) && !(dialect == Dialect::V2 && flag(PRESERVE)) {
        let mut required: Vec<Value> = Props(schema).list("required").to_vec();
        for name in ["kind", "apiVersion"] {
            if !required.iter().any(|known| known == name) {
                required.push(name.into());
            }
        }
        add_resource_fields(schema, dialect);
        schema["required"] = required.into();
    }
}

/// Adds an explicit `anyOf` of integer and string to a schema that has `x-kubernetes-int-or-string`, for clients that do not know that
/// extension.
fn state_either(map: &mut Map<String, Value>) {
    let either = json!([{"type": "integer"}, {"type": "string"}]);
    if map.get(INT_OR_STRING) != Some(&Value::Bool(true)) || map.get("anyOf") == Some(&either) {
        return;
    }
    let mut all = match map.get("allOf") {
        Some(Value::Array(all)) => all.clone(),
        _ => Vec::new(),
    };
    if all.first().is_some_and(|first| first.get("anyOf") == Some(&either)) {
        return;
    }
    if map.contains_key("anyOf") {
        all.insert(0, json!({"anyOf": either}));
        map.insert("allOf".into(), all.into());
    } else {
        map.insert("anyOf".into(), either);
    }
}

/// Reduces a schema for OpenAPI v2. It removes keywords that v2 lacks, and types that would make its readers reject valid objects.
fn say_less(map: &mut Map<String, Value>) {
    for field in ["allOf", "oneOf", "anyOf", "not"] {
        map.shift_remove(field);
    }
    let flag = |map: &Map<String, Value>, name: &str| map.get(name) == Some(&Value::Bool(true));
    let (nullable, preserve) = (flag(map, "nullable"), flag(map, PRESERVE));
    if nullable || preserve {
        map.shift_remove("items");
        map.shift_remove("properties");
    }
    let is = |map: &Map<String, Value>, name: &str| map.get("type").is_some_and(|known| known == name);
    if nullable || preserve && is(map, "object") || is(map, "array") && !map.contains_key("items") {
        map.shift_remove("type");
    }
    map.shift_remove("nullable");
    let nullable = |schema: &Value| schema.flag(&["nullable"]);
    if map.get("additionalProperties").is_some_and(nullable) {
        map.shift_remove("required");
    }
    let properties = map.get("properties").cloned();
    if let (Some(properties), Some(Value::Array(required))) = (properties, map.get_mut("required")) {
        required.retain(|name| !name.as_str().and_then(|name| properties.get(name)).is_some_and(nullable));
        if required.is_empty() {
            map.shift_remove("required");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(schema: Value, dialect: Dialect) -> Value {
        let object = json!({"spec": {
            "group": "small.example.org",
            "names": {"plural": "widgets", "kind": "Widget", "listKind": "WidgetList"},
            "versions": [{"name": "v1", "schema": {"openAPIV3Schema": schema}}],
        }});
        let crd = Crd::new(&object, Features::NEWEST);
        let mut found = schemas(&crd, &object, "v1", dialect);
        let (names, _): (Vec<String>, Vec<Value>) = found.iter().cloned().unzip();
        assert_eq!(names, ["org.example.small.v1.Widget", "org.example.small.v1.WidgetList"]);
        found.swap_remove(0).1
    }

    #[test]
    fn malformed_schema_that_was_never_validated_is_still_published() {
        for schema in
            [json!({"type": "object", "properties": false}), json!({"type": "object", "properties": []}), json!([])]
        {
            for dialect in [Dialect::V2, Dialect::V3] {
                assert_eq!(published(schema.clone(), dialect)["type"], "object");
            }
        }
    }

    #[test]
    fn openapi_v3_schema_of_a_crd_includes_its_int_or_string_fields_and_embedded_resources() {
        let found = published(
            json!({"type": "object", "properties": {
                "port": {"description": "A port.", "x-kubernetes-int-or-string": true},
                "e": {"type": "object", EMBEDDED: true, PRESERVE: true},
            }}),
            Dialect::V3,
        );
        let properties = &found["properties"];
        assert_eq!(properties["port"]["description"], "A port.");
        assert_eq!(properties["port"]["anyOf"], json!([{"type": "integer"}, {"type": "string"}]));
        assert_eq!(properties["e"]["required"], json!(["kind", "apiVersion"]));
        let meta = "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
        assert_eq!(properties["metadata"]["allOf"], json!([{"$ref": meta}]));
        assert_eq!(found["x-kubernetes-group-version-kind"][0]["kind"], "Widget");
    }

    #[test]
    fn openapi_documents_have_no_dangling_references() {
        let object = json!({"spec": {
            "group": "example.org",
            "names": {"plural": "widgets", "kind": "Widget", "listKind": "WidgetList"},
            "versions": [{"name": "v1", "served": true, "subresources": {"status": {}, "scale": {}},
                "schema": {"openAPIV3Schema": {"type": "object"}}}],
        }});
        let crd = Crd::new(&object, Features::NEWEST);
        let mut text = Vec::new();
        write_openapi_v3(&[(&crd, &object)], "v1", Features::NEWEST, &mut text).expect("memory does not fail");
        let document: Value = serde_json::from_slice(&text).expect("JSON");
        let widget = "/apis/example.org/v1/namespaces/{namespace}/widgets/{name}";
        for path in ["", "/status", "/scale"] {
            assert!(document["paths"][format!("{widget}{path}")]["get"].is_object(), "{path}");
        }
        let text = String::from_utf8(text).expect("UTF-8");
        for reference in text.split("#/components/schemas/").skip(1) {
            let name = reference.split('"').next().expect("ends");
            assert!(document["components"]["schemas"][name].is_object(), "{name}");
        }
        let (paths, definitions) = openapi_v2(&crd, &object, Features::NEWEST);
        assert!(paths[widget]["get"]["responses"]["200"]["schema"].is_object());
        assert_eq!(definitions.len(), 2);
    }

    #[test]
    fn openapi_v2_omits_schema_parts_that_its_clients_would_misinterpret() {
        let found = published(
            json!({"type": "object", "required": ["a", "b"], "properties": {
                "a": {"type": "string", "nullable": true},
                "b": {"type": "object", PRESERVE: true, "properties": {"c": {"type": "string"}}},
            }}),
            Dialect::V2,
        );
        assert_eq!(found["properties"]["a"], json!({}));
        assert_eq!(found["properties"]["b"], json!({PRESERVE: true}));
        assert_eq!(found["required"], json!(["b"]));
        let open = published(json!({"type": "object", PRESERVE: true}), Dialect::V2);
        assert_eq!(open.get("properties"), None);
    }

    #[test]
    fn a_schema_that_is_not_structural_is_not_published() {
        let found = published(json!({"properties": {"a": {}}}), Dialect::V3);
        assert_eq!(found.get("properties"), None);
    }
}
