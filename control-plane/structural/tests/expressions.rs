//! Tests of the CEL rules in schemas. The expected messages are upstream's.

use api_machinery::FieldErrors;
use features::Features;
use serde_json::{Value, json};
use structural::{Crd, default_crd, prepare_crd_create, validate_crd};

fn crd(properties: &Value) -> Value {
    let spec = json!({"type": "object", "properties": properties});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let mut object = json!({
        "metadata": {"name": "widgets.example.org"},
        "spec": {
            "group": "example.org",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    default_crd(&mut object);
    prepare_crd_create(&mut object);
    object
}

fn object(spec: &Value) -> Value {
    json!({"apiVersion": "example.org/v1", "kind": "Widget", "metadata": {"name": "one"}, "spec": spec})
}

fn words(errors: &FieldErrors) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

/// Builds the schema of a string with one rule.
fn text(rule: Value) -> Value {
    json!({"type": "string", "maxLength": 20, "x-kubernetes-validations": [rule]})
}

fn properties() -> Value {
    json!({
        "msg": text(json!({"rule": "self == 'ok'", "message": "must be ok"})),
        "plain": text(json!({"rule": "self == 'ok'"})),
        "expr": text(json!({"rule": "self == 'ok'", "messageExpression": "'not ' + self"})),
        "forbidden": text(json!({"rule": "false", "reason": "FieldValueForbidden"})),
        "required": text(json!({"rule": "false", "reason": "FieldValueRequired", "message": "give it"})),
        "frozen": text(json!({"rule": "self == oldSelf", "message": "frozen"})),
        "opt": text(json!({
            "rule": "oldSelf.hasValue() ? self == oldSelf.value() : self == 'first'",
            "optionalOldSelf": true,
            "message": "first, then frozen",
        })),
        "err": {"type": "integer", "x-kubernetes-validations": [{"rule": "10 / self > 1"}]},
        "path": {
            "type": "object",
            "properties": {"a": {"type": "string"}, "b": {"type": "string"}},
            "x-kubernetes-validations": [{"rule": "self.a == self.b", "fieldPath": ".b", "message": "a is not b"}],
        },
        "short": {"type": "string", "maxLength": 2},
        "list": {
            "type": "array",
            "maxItems": 5,
            "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["k"],
            "items": {
                "type": "object",
                "required": ["k"],
                "properties": {"k": {"type": "string"}, "v": text(json!({"rule": "self == oldSelf", "message": "v frozen"}))},
            },
        },
    })
}

#[test]
fn violated_cel_rules_are_reported() {
    let crd = crd(&properties());
    let mut errors = FieldErrors::new();
    validate_crd(&crd, Features::NEWEST, &mut errors);
    assert_eq!(words(&errors), Vec::<String>::new());
    let crd = Crd::new(&crd, Features::NEWEST);
    let version = crd.version("v1").expect("v1");
    let cases = [
        (json!({"msg": "ok", "frozen": "x", "opt": "first"}), ""),
        (json!({"msg": "x"}), r#"spec.msg: Invalid value: "x": must be ok"#),
        (json!({"plain": "x"}), r#"spec.plain: Invalid value: "x": failed rule: self == 'ok'"#),
        (json!({"expr": "x"}), r#"spec.expr: Invalid value: "x": not x"#),
        (json!({"forbidden": "x"}), "spec.forbidden: Forbidden: failed rule: false"),
        (json!({"required": "x"}), "spec.required: Required value: give it"),
        (json!({"opt": "x"}), r#"spec.opt: Invalid value: "x": first, then frozen"#),
        (json!({"err": 0}), r#"spec.err: Invalid value: "integer": division by zero evaluating rule: 10 / self > 1"#),
        (json!({"path": {"a": "x", "b": "y"}}), "spec.path.b: Invalid value: a is not b"),
        (
            json!({"path": {"a": "x"}}),
            r#"spec.path: Invalid value: "object": no such key: b evaluating rule: a is not b"#,
        ),
        (
            json!({"msg": "x", "short": "xxx"}),
            "spec.short: Too long: may not be more than 2 bytes\n<nil>: Invalid value: null: some validation rules were not \
             checked because the object was invalid; correct the existing errors to complete validation",
        ),
    ];
    for (spec, expected) in cases {
        let mut errors = FieldErrors::new();
        version.validate_create(&object(&spec), &mut errors);
        assert_eq!(words(&errors).join("\n"), expected, "{spec}");
    }
}

#[test]
fn cel_transition_rules_of_a_crd_can_compare_a_field_with_its_old_value() {
    let crd = Crd::new(&crd(&properties()), Features::NEWEST);
    let version = crd.version("v1").expect("v1");
    let items = |first: &str, second: &str| json!({"list": [{"k": first, "v": first}, {"k": second, "v": "y"}]});
    let mut changed = items("b", "a");
    changed["list"][1]["v"] = "z".into();
    let cases = [
        (json!({"frozen": "a"}), json!({"frozen": "b"}), r#"spec.frozen: Invalid value: "b": frozen"#, ""),
        (json!({}), json!({"frozen": "b"}), "", ""),
        (json!({"opt": "first"}), json!({"opt": "x"}), r#"spec.opt: Invalid value: "x": first, then frozen"#, ""),
        // Items are distinguished by their keys, not by their indices.
        (
            items("a", "b"),
            changed,
            "spec.list[0].v: Invalid value: \"b\": v frozen\nspec.list[1].v: Invalid value: \"z\": v frozen",
            "",
        ),
        // What was broken before and has not changed is no error.
        (json!({"msg": "x"}), json!({"msg": "x", "short": "a"}), "", r#"spec.msg: Invalid value: "x": must be ok"#),
    ];
    for (old, new, expected, warned) in cases {
        let mut errors = FieldErrors::new();
        let warnings = version.validate_update(&object(&new), &object(&old), &mut errors);
        assert_eq!(words(&errors).join("\n"), expected, "{old} {new}");
        assert_eq!(warnings.join("\n"), warned, "{old} {new}");
    }
}

#[test]
fn a_crd_with_invalid_rules_is_rejected() {
    let errors = |rule: Value, schema: Value| {
        let mut field = schema;
        field["x-kubernetes-validations"] = json!([rule]);
        let mut errors = FieldErrors::new();
        validate_crd(&crd(&json!({"a": field})), Features::NEWEST, &mut errors);
        words(&errors).join("\n")
    };
    let location = "spec.validation.openAPIV3Schema.properties[spec].properties[a].x-kubernetes-validations[0]";
    let text = || json!({"type": "string"});
    let unknown = errors(json!({"rule": "nothing"}), text());
    assert!(unknown.starts_with(&format!("{location}.rule: Invalid value: {{\"Rule\":\"nothing\"")), "{unknown}");
    assert!(unknown.contains("compilation failed: ERROR: <input>:1:1: undeclared reference to 'nothing'"));
    assert_eq!(
        errors(json!({"rule": "self == 'x'", "optionalOldSelf": true}), text()),
        format!("{location}.optionalOldSelf: Invalid value: true: may not be set if oldSelf is not used in rule")
    );
    let lists = json!({"type": "array", "items": {"type": "string"}});
    let expensive = errors(json!({"rule": "self.all(x, self.all(y, x == y))"}), lists);
    assert!(expensive.contains("estimated rule cost exceeds budget by factor of more than 100x"), "{expensive}");
}
