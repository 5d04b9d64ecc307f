//! Tests of how custom resources are pruned, defaulted and validated. The expected messages are upstream's.

use api_machinery::{FieldErrors, strict_decoding_message};
use features::Features;
use serde_json::{Value, json};
use structural::Crd;

/// Builds a CRD whose `spec` has these properties. Its version `v2` has different properties.
fn crd(properties: &Value) -> Crd {
    let schema = |properties: Value| {
        let spec = json!({"type": "object", "properties": properties});
        json!({"openAPIV3Schema": {"type": "object", "properties": {
            "spec": spec,
            "status": {"type": "object", "default": {"seen": -1}, "properties": {"seen": {"type": "integer"}}},
        }}})
    };
    let second = json!({"a": {"type": "string"}, "c": {"type": "string", "default": "only v2"}});
    Crd::new(
        &json!({
            "metadata": {"name": "widgets.example.org", "uid": "u", "generation": 1},
            "spec": {
                "group": "example.org",
                "scope": "Namespaced",
                "names": {"plural": "widgets", "kind": "Widget"},
                "versions": [
                    {"name": "v1", "served": true, "storage": true, "schema": schema(properties.clone())},
                    {"name": "v2", "served": true, "schema": schema(second)},
                ],
            },
        }),
        Features::NEWEST,
    )
}

fn object(spec: &Value) -> Value {
    json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": "one"}, "spec": spec})
}

#[test]
fn unknown_fields_of_a_custom_resource_are_pruned_and_its_defaults_are_applied() {
    let known = json!({"type": "object", "properties": {"k": {"type": "integer", "default": 6}}});
    let crd = crd(&json!({
        "a": {"type": "string", "default": "x"},
        "p": {"type": "string", "nullable": true},
        "n": {"type": "number"},
        "l": {"type": "array", "items": known},
        "m": {"type": "object", "additionalProperties": known},
        "free": {"type": "object", "properties": {"known": known}, "x-kubernetes-preserve-unknown-fields": true},
        "pod": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true},
    }));
    let pod = |metadata: Value| json!({"pod": {"apiVersion": "v1", "kind": "Pod", "metadata": metadata}});
    let version = crd.version("v1").expect("v1");
    let cases = [
        (json!({}), json!({"a": "x"}), ""),
        (json!({"a": null, "p": null}), json!({"a": "x", "p": null}), ""),
        (json!({"n": 2.0, "free": {"x": [2.0, 1.5]}}), json!({"a": "x", "n": 2, "free": {"x": [2, 1.5]}}), ""),
        (
            json!({"a": "y", "l": [{}, {"k": 1, "zz": 1}]}),
            json!({"a": "y", "l": [{"k": 6}, {"k": 1}]}),
            r#"unknown field "spec.l[1].zz""#,
        ),
        (
            json!({"zz": 1, "m": {"one": {"yy": 1}, "two": null}}),
            json!({"a": "x", "m": {"one": {"k": 6}}}),
            r#"unknown field "spec.m.one.yy", unknown field "spec.zz""#,
        ),
        (
            json!({"free": {"x": {"y": null}, "known": {"zz": 1}}}),
            json!({"a": "x", "free": {"x": {"y": null}, "known": {"k": 6}}}),
            r#"unknown field "spec.free.known.zz""#,
        ),
        (
            pod(json!({"name": "x", "zz": 1, "creationTimestamp": null})),
            json!({"a": "x", "pod": pod(json!({"name": "x"}))["pod"]}),
            r#"unknown field "spec.pod.metadata.zz""#,
        ),
    ];
    for (given, expected, unknown) in cases {
        let mut object = object(&given);
        let found = version.schema.complete(&mut object).expect("well-formed");
        assert_eq!(object["spec"], expected, "{given}");
        let reported = match &found[..] {
            [] => String::new(),
            found => strict_decoding_message(found),
        };
        assert_eq!(reported.trim_start_matches("strict decoding error: "), unknown, "{given}");
    }
    let rejected = version.schema.complete(&mut object(&pod(json!({"name": "x", "labels": {"a": 1}}))));
    assert_eq!(
        rejected.expect_err("a label that is no text").to_string(),
        r#"spec.pod.metadata: Invalid value: {"labels":{"a":1},"name":"x"}: json: cannot unmarshal number into Go struct field ObjectMeta.labels of type string"#
    );
}

#[test]
fn converting_a_custom_resource_to_another_version_applies_no_defaults() {
    let crd = crd(&json!({"a": {"type": "string"}, "b": {"type": "string", "default": "x"}}));
    let (first, second) = (crd.version("v1").expect("v1"), crd.version("v2").expect("v2"));
    let mut written = object(&json!({"a": "y", "b": "z"}));
    second.schema.fit(&mut written);
    assert_eq!(written["spec"], json!({"a": "y"}));
    first.schema.restore(&mut written);
    assert_eq!(written["spec"], json!({"a": "y", "b": "x"}));
    assert_eq!(written["status"], json!({"seen": -1}));
}

type Cases = Vec<(Value, &'static [&'static str])>;

fn wrong_texts_and_lists() -> Cases {
    vec![
        (json!({"set": ["a", "b", "a"]}), &[r#"spec.set[2]: Duplicate value: "a""#]),
        (json!({"map": [{"v": "x", "k": "a"}, {"k": "a"}]}), &[r#"spec.map[1]: Duplicate value: {"k":"a"}"#]),
        (json!({"map": [{"v": "x"}]}), &["spec.map[0].k: Required value"]),
        (json!({"len": "a"}), &["spec.len: Too short: must be at least 2 characters"]),
        (json!({"len": "abcd"}), &["spec.len: Too long: may not be more than 3 bytes"]),
        (json!({"len": "äöü"}), &[]),
        (json!({"pat": "A"}), &[r#"spec.pat: Invalid value: "A": spec.pat in body should match '^[a-z]+$'"#]),
        (json!({"num": 3}), &["spec.num: Invalid value: 3: spec.num in body should be a multiple of 2"]),
        (json!({"num": 12}), &["spec.num: Invalid value: 12: spec.num in body should be less than or equal to 10"]),
        (json!({"enum": "A"}), &[r#"spec.enum: Unsupported value: "A": supported values: "a", "b", """#]),
    ]
}

fn wrong_others() -> Cases {
    vec![
        (json!({"items": []}), &["spec.items: Too few: 0: must have at least 1 item"]),
        (json!({"items": [1, 2, 3]}), &["spec.items: Too many: 3: must have at most 2 items"]),
        (
            json!({"port": true}),
            &[r#"spec.port: Invalid value: "boolean": spec.port in body must be of type integer,string: "boolean""#],
        ),
        (
            json!({"date": "2026-13-02"}),
            &[r#"spec.date: Invalid value: "2026-13-02": spec.date in body must be of type date: "2026-13-02""#],
        ),
        (json!({"one": {"a": ""}}), &[]),
        (json!({"least": ""}), &[]),
        (
            json!({"one": {"a": "", "b": ""}}),
            &[
                r#"<nil>: Invalid value: "": "spec.one" must validate one and only one schema (oneOf). Found 2 valid alternatives"#,
            ],
        ),
        (json!("x"), &[r#"spec: Invalid value: "string": spec in body must be of type object: "string""#]),
    ]
}

#[test]
fn invalid_custom_resource_values_are_reported_with_the_same_messages_as_upstream() {
    let keyed =
        json!({"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}, "v": {"type": "string"}}});
    let crd = crd(&json!({
        "set": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
        "map": {"type": "array", "items": keyed, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]},
        "len": {"type": "string", "minLength": 2, "maxLength": 3},
        "least": {"type": "string", "minLength": i64::MIN},
        "pat": {"type": "string", "pattern": "^[a-z]+$"},
        "num": {"type": "integer", "minimum": 1, "maximum": 10, "multipleOf": 2},
        "enum": {"type": "string", "enum": ["a", "b", ""]},
        "items": {"type": "array", "items": {"type": "integer"}, "minItems": 1, "maxItems": 2},
        "port": {"x-kubernetes-int-or-string": true},
        "date": {"type": "string", "format": "date"},
        "one": {"type": "object", "properties": {"a": {"type": "string"}, "b": {"type": "string"}},
                "oneOf": [{"required": ["a"]}, {"required": ["b"]}]},
    }));
    let version = crd.version("v1").expect("v1");
    let cases = wrong_texts_and_lists().into_iter().chain(wrong_others());
    for (spec, expected) in cases {
        let spec = &spec;
        let mut errors = FieldErrors::new();
        version.validate_create(&object(spec), &mut errors);
        let found: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(found, expected, "{spec}");
        // What was wrong before and is still the same does not stop another change.
        let (old, mut new) = (object(spec), object(spec));
        new["metadata"]["labels"] = json!({"a": "b"});
        let mut errors = FieldErrors::new();
        version.validate_update(&new, &old, &mut errors);
        let found: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(found, Vec::<String>::new(), "{spec}");
    }
}
