//! Tests of webhook configurations, with errors in upstream's words.

use serde_json::json;

use super::*;
use crate::check::{created, stored, updated};

const VALIDATING: Webhooks = Webhooks { mutating: false, features: Features::NEWEST };

fn configuration(changes: &Value) -> Value {
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
    let mut webhook = json!({
        "name": "a.example.com", "rules": [rule], "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": "https://a.example"},
    });
    for (field, value) in changes.as_object().into_iter().flatten() {
        webhook[field] = value.clone();
    }
    json!({"webhooks": [webhook]})
}

#[track_caller]
fn check(changes: &Value, expect: &[&str]) {
    let expect: Vec<String> = expect.iter().map(|e| format!("webhooks[0].{e}")).collect();
    let found = created(&Webhooks { mutating: true, features: Features::NEWEST }, configuration(changes));
    assert_eq!(found, expect, "{changes}");
}

#[test]
fn webhook_defaults_are_applied() {
    let kept = stored(
        &Webhooks { mutating: true, features: Features::NEWEST },
        json!({"webhooks": [{"rules": [{}], "clientConfig": {"service": {}}}]}),
    );
    let webhook = &kept["webhooks"][0];
    assert_eq!((&webhook["timeoutSeconds"], &webhook["rules"][0]["scope"]), (&json!(10), &json!("*")));
    assert_eq!(webhook["clientConfig"]["service"]["port"], 443);
    assert_eq!(webhook["reinvocationPolicy"], "Never");
}

#[test]
fn webhook_fields_are_validated() {
    check(&json!({}), &[]);
    check(
        &json!({"name": "a.b"}),
        &["name: Invalid value: \"a.b\": should be a domain with at least three segments separated by dots"],
    );
    check(
        &json!({"failurePolicy": "Maybe", "timeoutSeconds": 31, "reinvocationPolicy": "Always"}),
        &[
            "failurePolicy: Unsupported value: \"Maybe\": supported values: \"Fail\", \"Ignore\"",
            "timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds",
            "reinvocationPolicy: Unsupported value: \"Always\": supported values: \"IfNeeded\", \"Never\"",
        ],
    );
    check(
        &json!({"sideEffects": null, "admissionReviewVersions": []}),
        &[
            "sideEffects: Required value: must specify one of None, NoneOnDryRun",
            "admissionReviewVersions: Required value: must specify one of v1, v1beta1",
        ],
    );
    check(
        &json!({"sideEffects": "Some", "admissionReviewVersions": ["v2", "v2"]}),
        &[
            "sideEffects: Unsupported value: \"Some\": supported values: \"None\", \"NoneOnDryRun\"",
            "admissionReviewVersions[1]: Invalid value: \"v2\": duplicate version",
            "admissionReviewVersions: Invalid value: [\"v2\",\"v2\"]: must include at least one of v1, v1beta1",
        ],
    );
    check(
        &json!({"matchConditions": [{"name": "a", "expression": " "}, {"name": "a", "expression": "true"}]}),
        &["matchConditions[0].expression: Required value", "matchConditions[1].name: Duplicate value: \"a\""],
    );
}

#[test]
fn webhook_rules_are_validated() {
    let rule = |resources: Value| {
        json!({"rules": [
            {"operations": ["*", "GET"], "apiGroups": ["*", ""], "apiVersions": [""], "resources": resources},
        ]})
    };
    let common = [
        "rules[0].operations: Invalid value: [\"*\",\"GET\"]: if '*' is present, must not specify other operations",
        "rules[0].operations[1]: Unsupported value: \"GET\": supported values: \"*\", \"CONNECT\", \"CREATE\", \"DELETE\", \"UPDATE\"",
        "rules[0].apiGroups: Invalid value: [\"*\",\"\"]: if '*' is present, must not specify other API groups",
        "rules[0].apiVersions[0]: Required value",
    ];
    for (resources, expect) in [
        (json!([]), "rules[0].resources: Required value"),
        (
            json!(["pods/*", "pods/status"]),
            "rules[0].resources[1]: Invalid value: \"pods/status\": if 'pods/*' is present, must not specify pods/status",
        ),
        (
            json!(["*/scale", "a/scale"]),
            "rules[0].resources[1]: Invalid value: \"a/scale\": if '*/scale' is present, must not specify a/scale",
        ),
        (
            json!(["*", "pods"]),
            "rules[0].resources: Invalid value: [\"*\",\"pods\"]: if '*' is present, must not specify other resources without subresources",
        ),
    ] {
        let all: Vec<&str> = common.into_iter().chain([expect]).collect();
        check(&rule(resources), &all);
    }
}

#[test]
fn webhook_client_config_is_validated() {
    let config = |config: Value| json!({"clientConfig": config});
    check(&config(json!({})), &["clientConfig: Required value: exactly one of url or service is required"]);
    check(
        &config(json!({"url": "http://u@a/?q#f"})),
        &[
            "clientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired format: https://host[/path]",
            "clientConfig.url: Invalid value: \"u\": user information is not permitted in the URL",
            "clientConfig.url: Invalid value: \"f\": fragments are not permitted in the URL",
            "clientConfig.url: Invalid value: \"q\": query parameters are not permitted in the URL",
        ],
    );
    check(
        &config(json!({"service": {"name": "s", "port": 0, "path": "a//b"}})),
        &[
            "clientConfig.service.name: Required value",
            "clientConfig.service.port: Invalid value: 0: port is not valid: must be between 1 and 65535, inclusive",
            "clientConfig.service.path: Invalid value: \"a//b\": must start with a '/'",
            "clientConfig.service.path: Invalid value: \"a//b\": segment[0] may not be empty",
            "clientConfig.service.path: Invalid value: \"a//b\": segment[1] may not be empty",
        ],
    );
}

#[test]
fn updating_a_webhook_configuration_tolerates_the_violations_that_it_already_had() {
    let old = configuration(&json!({
        "sideEffects": "Unknown", "admissionReviewVersions": ["v2"], "objectSelector": {"matchLabels": {"a": "-"}},
    }));
    assert_eq!(updated(&VALIDATING, old.clone(), &old), [""; 0]);
    let good = configuration(&json!({}));
    assert_eq!(updated(&VALIDATING, old, &good).len(), 3);
}
