//! Tests of the errors for invalid CRDs. The expected messages are upstream's.

use api_machinery::FieldErrors;
use features::Features;
use serde_json::{Value, json};
use structural::{default_crd, prepare_crd_create, validate_crd, validate_crd_update};

fn crd(field: Value) -> Value {
    let properties = json!({"spec": {"type": "object", "properties": {"a": field}}});
    let mut object = json!({
        "metadata": {"name": "widgets.example.org"},
        "spec": {
            "group": "example.org",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}},
            }],
        },
    });
    default_crd(&mut object);
    prepare_crd_create(&mut object);
    object
}

fn errors(object: &Value) -> Vec<String> {
    let mut errors = FieldErrors::new();
    validate_crd(object, Features::NEWEST, &mut errors);
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn crd_names_are_defaulted_from_the_kind() {
    let object = crd(json!({"type": "string"}));
    assert_eq!(errors(&object), Vec::<String>::new());
    assert_eq!(object["spec"]["names"]["singular"], "widget");
    assert_eq!(object["spec"]["names"]["listKind"], "WidgetList");
    assert_eq!(object["spec"]["conversion"], json!({"strategy": "None"}));
    assert_eq!(object["status"]["storedVersions"], json!(["v1"]));
}

#[test]
fn crd_schemas_must_be_structural() {
    let text = json!({"type": "string"});
    let cases = [
        (
            json!({"type": "string", "allOf": [{"type": "string"}]}),
            ".allOf[0].type: Forbidden: must be empty to be structural",
        ),
        (
            json!({"type": "object", "anyOf": [{"additionalProperties": {}}]}),
            ".anyOf[0].additionalProperties: Forbidden: must be undefined to be structural",
        ),
        (
            json!({"type": "array", "items": text, "uniqueItems": true}),
            ".uniqueItems: Forbidden: uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
        ),
        (
            json!({"type": "object", "properties": {"b": {"type": "string", "default": "x"}}, "required": ["b"], "default": {}}),
            ".default.b: Required value",
        ),
        (
            json!({"type": "array", "items": {"type": "object", "properties": {"b": text}}, "x-kubernetes-list-type": "set"}),
            ".items.x-kubernetes-map-type: Invalid value: null: must be atomic as item of a list with x-kubernetes-list-type=set",
        ),
        (
            json!({"type": "array", "items": text, "x-kubernetes-map-type": "granular"}),
            r#".type: Invalid value: "array": must be object if x-kubernetes-map-type is specified"#,
        ),
        (
            json!({"type": "string", "x-kubernetes-validations": [{"rule": "true", "reason": "Whatever"}]}),
            r#".x-kubernetes-validations[0].reason: Unsupported value: "Whatever": supported values: "FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired""#,
        ),
    ];
    for (field, expected) in cases {
        let expected = format!("spec.validation.openAPIV3Schema.properties[spec].properties[a]{expected}");
        assert_eq!(errors(&crd(field.clone())), [expected], "{field}");
    }
}

#[test]
fn crd_with_an_existing_violation_can_still_be_updated() {
    let item = json!({"type": "object", "properties": {"b": {"type": "string"}}});
    let old = crd(json!({"type": "array", "items": item, "x-kubernetes-list-type": "set"}));
    assert_eq!(errors(&old).len(), 1);
    let mut new = old.clone();
    new["spec"]["names"]["shortNames"] = json!(["w"]);
    let mut found = FieldErrors::new();
    validate_crd_update(&new, &old, Features::NEWEST, &mut found);
    assert!(found.is_empty(), "{:?}", found.iter().collect::<Vec<_>>());
    new["spec"]["group"] = "example.com".into();
    validate_crd_update(&new, &old, Features::NEWEST, &mut found);
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert_eq!(found, [r#"spec.group: Invalid value: "example.com": field is immutable"#]);
}

/// Builds a schema of nested lists, each of which defaults to ten items.
fn nested_defaults(depth: usize) -> Value {
    let leaf = json!({"type": "string", "default": "a"});
    (0..depth).fold(leaf, |inner, _| {
        let items = json!({"type": "object", "properties": {"a": inner}});
        json!({"type": "array", "default": vec![json!({}); 10], "items": items})
    })
}

#[test]
fn default_value_including_its_nested_defaults_may_not_exceed_the_request_size_limit() {
    assert_eq!(errors(&crd(nested_defaults(4))), Vec::<String>::new());
    let found = errors(&crd(nested_defaults(25)));
    let expected = "properties[a].default: Forbidden: with the defaults of its schema it would have more than";
    assert!(found[0].contains(expected), "{found:?}");
}

#[test]
fn defaulting_fails_if_it_would_make_an_object_exceed_the_request_size_limit() {
    let text = json!({"type": "string", "default": "x".repeat(1000)});
    let list = |items: Value| json!({"type": "array", "items": items});
    let with_text = json!({"type": "object", "properties": {"text": text}});
    let entries = |count: usize| -> Value { (0..count).map(|n| (n.to_string(), json!({}))).collect() };
    for (field, fits, too_large) in [
        (list(with_text.clone()), json!(vec![json!({}); 2000]), json!(vec![json!({}); 4000])),
        (list(text), json!(vec![(); 2000]), json!(vec![(); 4000])),
        (json!({"type": "object", "additionalProperties": with_text}), entries(2000), entries(4000)),
        (nested_defaults(25), json!([]), json!([{}])),
    ] {
        let crd = structural::Crd::new(&crd(field), Features::NEWEST);
        let schema = &crd.versions[0].schema;
        let object = |value| json!({"metadata": {"generation": 1}, "spec": {"a": value}});
        schema.complete(&mut object(fits)).expect("it has room");
        let mut stored = object(too_large);
        schema.complete(&mut stored.clone()).expect_err("too large");
        let before = stored.clone();
        schema.restore(&mut stored);
        assert!(stored == before, "a stored object is read without defaults");
    }
}

#[test]
fn regular_expressions_of_a_crd_are_rejected_if_together_they_are_too_large() {
    let with = |count: usize, pattern: &dyn Fn(usize) -> String| {
        let field = |n: usize| (format!("f{n}"), json!({"type": "string", "pattern": pattern(n)}));
        let properties: Value = (0..count).map(field).collect();
        errors(&crd(json!({"type": "object", "properties": properties})))
    };
    let letters = |n| format!(r"^\pL{{200}}{n}$");
    assert_eq!(with(40, &letters), Vec::<String>::new());
    let large = |n| format!("{}{n}", ".{1000}".repeat(10));
    let slow = |_| r"(?i)\pL".to_owned();
    for found in [with(10, &large), with(1000, &slow)] {
        assert!(found[0].contains("together are too large"), "{found:?}");
    }
}
