//! Property tests that hold for any schema and any value.

use api_machinery::{FieldErrors, StrictError, Timestamp};
use features::Features;
use proptest::prelude::*;
use serde_json::{Map, Value, json};
use structural::{Crd, default_crd, next_status, openapi_v2, validate_crd, validate_crd_update, write_openapi_v3};

const NAMES: [&str; 6] = ["a", "b", "c", "kind", "metadata", "apiVersion"];

fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        (-3_i64..4).prop_map(Value::from),
        (-3.0..3.0_f64).prop_map(Value::from),
        "[a-c ]{0,3}".prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        let entry = (prop::sample::select(NAMES.to_vec()), inner.clone());
        prop_oneof![
            prop::collection::vec(inner, 0..4).prop_map(Value::from),
            prop::collection::vec(entry, 0..4).prop_map(|entries| {
                let entries = entries.into_iter().map(|(name, value)| (name.to_owned(), value));
                Value::Object(entries.collect())
            }),
        ]
    })
}

/// Generates structural schemas whose defaults are valid.
fn schemas() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(json!({"type": "string"})),
        Just(json!({"type": "string", "default": "a", "maxLength": 2})),
        Just(json!({"type": "string", "nullable": true, "enum": ["a", "b"]})),
        Just(json!({"type": "integer", "default": 1, "minimum": 0})),
        Just(json!({"type": "boolean", "default": false})),
        Just(json!({"type": "number"})),
        Just(json!({"x-kubernetes-int-or-string": true})),
        Just(json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})),
    ];
    leaf.prop_recursive(4, 24, 3, |inner| {
        let property = (prop::sample::select(NAMES[..3].to_vec()), inner.clone());
        prop_oneof![
            (prop::collection::vec(property, 1..4), any::<bool>()).prop_map(|(properties, keep)| {
                let properties: Map<String, Value> =
                    properties.into_iter().map(|(name, schema)| (name.to_owned(), schema)).collect();
                let mut schema = json!({"type": "object", "properties": properties});
                if keep {
                    schema["x-kubernetes-preserve-unknown-fields"] = true.into();
                }
                schema
            }),
            inner.clone().prop_map(|items| json!({"type": "array", "items": items, "maxItems": 3})),
            inner.prop_map(|values| json!({"type": "object", "additionalProperties": values})),
        ]
    })
}

fn crd(schema: Value) -> Value {
    let mut object = json!({
        "metadata": {"name": "widgets.example.org"},
        "spec": {
            "group": "example.org",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
        "status": {"storedVersions": ["v1"]},
    });
    default_crd(&mut object);
    object
}

fn resource(spec: Value) -> Value {
    json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": "one"}, "spec": spec})
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn pruning_and_defaulting_are_idempotent(schema in schemas(), spec in values()) {
        let object = crd(json!({"type": "object", "properties": {"spec": schema}}));
        let mut errors = FieldErrors::new();
        validate_crd(&object, Features::NEWEST, &mut errors);
        prop_assert_eq!(errors.iter().map(ToString::to_string).collect::<Vec<_>>(), Vec::<String>::new());

        let crd = Crd::new(&object, Features::NEWEST);
        let version = crd.storage_version().expect("v1");
        let mut once = resource(spec);
        version.schema.complete(&mut once).expect("nothing is embedded");
        let mut twice = once.clone();
        let unknown: Vec<StrictError> = version.schema.complete(&mut twice).expect("nothing is embedded");
        prop_assert_eq!(&once, &twice);
        prop_assert_eq!(unknown, Vec::new());

        // What is valid stays valid when it is stored and read, and an unchanged object may always be written again.
        let (mut errors, mut again) = (FieldErrors::new(), FieldErrors::new());
        version.validate_create(&once, &mut errors);
        version.schema.restore(&mut twice);
        version.validate_create(&twice, &mut again);
        prop_assert_eq!(errors.len(), again.len());
        let mut unchanged = FieldErrors::new();
        version.validate_update(&once, &once, &mut unchanged);
        prop_assert_eq!(unchanged.len(), 0);
    }

    #[test]
    fn an_empty_custom_resource_passes_validation_after_defaults_are_applied(schema in schemas()) {
        let object = crd(json!({"type": "object", "properties": {"spec": schema}}));
        let crd = Crd::new(&object, Features::NEWEST);
        let version = crd.storage_version().expect("v1");
        let mut whole = json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": "one"}});
        version.schema.complete(&mut whole).expect("nothing is embedded");
        let mut errors = FieldErrors::new();
        version.validate_create(&whole, &mut errors);
        prop_assert_eq!(errors.iter().map(ToString::to_string).collect::<Vec<_>>(), Vec::<String>::new());
    }

    #[test]
    fn no_schema_in_a_stored_crd_causes_a_panic(schema in keywords(), spec in values()) {
        let object = crd(schema);
        let (mut created, mut updated) = (FieldErrors::new(), FieldErrors::new());
        validate_crd(&object, Features::NEWEST, &mut created);
        let mut renamed = object.clone();
        renamed["spec"]["names"]["shortNames"] = json!(["other"]);
        validate_crd_update(&renamed, &object, Features::NEWEST, &mut updated);
        // This is why an update may skip an unchanged spec.
        prop_assert!(updated.is_empty() || !created.is_empty());
        next_status(&object, [], Timestamp::UNIX_EPOCH);
        let crd = Crd::new(&object, Features::NEWEST);
        openapi_v2(&crd, &object, Features::NEWEST);
        write_openapi_v3(&[(&crd, &object)], "v1", Features::NEWEST, &mut Vec::new()).expect("memory does not fail");
        let version = crd.storage_version().expect("v1");
        let mut object = resource(spec);
        let old = object.clone();
        let _ = version.schema.complete(&mut object);
        version.validate_create(&object, &mut FieldErrors::new());
        version.validate_update(&object, &old, &mut FieldErrors::new());
        version.columns.cells(&object, Timestamp::UNIX_EPOCH);
    }
}

/// Generates arbitrary JSON that uses the keywords of schemas.
fn keywords() -> impl Strategy<Value = Value> {
    const KEYWORDS: [&str; 22] = [
        "type",
        "properties",
        "items",
        "additionalProperties",
        "default",
        "enum",
        "required",
        "anyOf",
        "oneOf",
        "allOf",
        "not",
        "pattern",
        "format",
        "nullable",
        "maxLength",
        "multipleOf",
        "minimum",
        "x-kubernetes-list-type",
        "x-kubernetes-list-map-keys",
        "x-kubernetes-embedded-resource",
        "x-kubernetes-int-or-string",
        "x-kubernetes-validations",
    ];
    let leaf = prop_oneof![
        values(),
        prop::sample::select(vec!["object", "array", "string", "set", "map", "date", "([", "\\", "a{2"])
            .prop_map(Value::from),
    ];
    leaf.prop_recursive(5, 40, 5, |inner| {
        let entry = (prop::sample::select(KEYWORDS.to_vec()), inner.clone());
        prop_oneof![
            1 => prop::collection::vec(inner, 0..3).prop_map(Value::from),
            3 => prop::collection::vec(entry, 0..5).prop_map(|entries| {
                let entries = entries.into_iter().map(|(name, value)| (name.to_owned(), value));
                Value::Object(entries.collect())
            }),
        ]
    })
}
