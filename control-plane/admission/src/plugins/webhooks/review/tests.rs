//! Tests of the AdmissionReview: the request, which responses are accepted, and the client's error for a denial.

use std::sync::Arc;

use serde_json::json;

use super::*;
use crate::interfaces::{Operation, ResourceMapping};
use crate::plugins::versioned_attributes::Converted;

#[test]
fn admission_review_request_has_the_same_fields_as_upstream() {
    let kind = |version: &'static str| GroupVersionKind {
        group: "autoscaling".into(),
        version: version.into(),
        kind: "HorizontalPodAutoscaler".into(),
    };
    let write = Attributes {
        operation: Operation::Update,
        group: "autoscaling".into(),
        version: "v1".into(),
        resource: "horizontalpodautoscalers".into(),
        subresource: "status".into(),
        kind: kind("v1"),
        namespace: "a".into(),
        name: "h".into(),
        user: Arc::new(UserInfo {
            name: "jane".into(),
            extra: [("k".to_owned(), vec!["v".to_owned()])].into(),
            ..UserInfo::default()
        }),
        ..Attributes::default()
    };
    let mapping = ResourceMapping {
        group: "autoscaling".into(),
        version: "v2".into(),
        resource: "horizontalpodautoscalers".into(),
        subresource: "status".into(),
        kind: kind("v2"),
    };
    let converted = Converted { object: Some(json!({"new": 1})), old: None };
    let versioned = VersionedAttributes::new(mapping, Some(converted));
    let text = review_request(ReviewVersion::V1, "u", &write, &versioned);
    let found: Value = serde_json::from_slice(&text).expect("JSON");
    let kind = |version: &str| json!({"group": "autoscaling", "version": version, "kind": "HorizontalPodAutoscaler"});
    let resource =
        |version: &str| json!({"group": "autoscaling", "version": version, "resource": "horizontalpodautoscalers"});
    let expect = json!({
        "kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1",
        "request": {
            "uid": "u", "kind": kind("v2"), "resource": resource("v2"), "subResource": "status",
            "requestKind": kind("v1"), "requestResource": resource("v1"), "requestSubResource": "status",
            "name": "h", "namespace": "a", "operation": "UPDATE",
            "userInfo": {"username": "jane", "extra": {"k": ["v"]}},
            "object": {"new": 1}, "oldObject": null, "dryRun": false, "options": null,
        },
    });
    assert_eq!(found, expect);
}

/// Parses `response` as a webhook's response to the request with the uid `u`, and asserts that the result is `expect`.
fn check(version: ReviewVersion, mutating: bool, response: Value, expect: Result<bool, &str>) {
    let body = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
    let found = verdict(version, "u", mutating, body.to_string().as_bytes());
    let found = found.map(|verdict| verdict.allowed);
    assert_eq!(found, expect.map_err(str::to_owned), "{response}");
}

#[test]
fn invalid_admission_review_responses_are_rejected() {
    use ReviewVersion::{V1, V1Beta1};
    let patch = STANDARD.encode("[]");
    check(V1, false, json!({"uid": "u", "allowed": true}), Ok(true));
    check(V1, false, json!({"uid": "u"}), Ok(false));
    check(V1, false, Value::Null, Err("webhook response was absent"));
    check(V1, false, json!({"uid": "x", "allowed": true}), Err("expected response.uid=\"u\", got \"x\""));
    check(V1Beta1, false, json!({"allowed": true}), Ok(true));
    for (mutating, given, expect) in [
        (false, json!({"patch": patch}), "validating webhook may not return response.patch"),
        (false, json!({"patchType": "JSONPatch"}), "validating webhook may not return response.patchType"),
        (true, json!({"patch": patch}), "webhook returned response.patch but not response.patchType"),
        (true, json!({"patchType": "JSONPatch"}), "webhook returned response.patchType but not response.patch"),
        (true, json!({"patch": patch, "patchType": "Merge"}), "unsupported patch type \"Merge\""),
    ] {
        let mut response = given.clone();
        response["uid"] = "u".into();
        check(V1, mutating, response, Err(expect));
        check(V1Beta1, mutating, given, Ok(false));
    }
}

#[test]
fn webhook_response_patch_is_accepted_as_base64_or_as_an_array_of_bytes() {
    for patch in [json!(STANDARD.encode("[]")), json!("W1\r\n0=\n"), json!(b"[]")] {
        let body = json!({
            "kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1",
            "response": {"uid": "u", "allowed": true, "patch": patch, "patchType": "JSONPatch"},
        });
        let found = verdict(ReviewVersion::V1, "u", true, body.to_string().as_bytes());
        assert_eq!(found.map(|verdict| verdict.patch), Ok(b"[]".to_vec()));
    }
}

#[test]
fn admission_webhook_response_without_kind_and_api_version_is_rejected() {
    let body = br#"{"response": {"uid": "u", "allowed": true}}"#;
    assert_eq!(
        verdict(ReviewVersion::V1, "u", false, body),
        Err("expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got /, Kind=".into())
    );
    assert!(verdict(ReviewVersion::V1, "u", false, b"<html>").is_err());
}

#[test]
fn webhook_denial_produces_the_same_status_code_and_message_as_upstream() {
    let head = "admission webhook \"w\" denied the request";
    for (result, code, message) in [
        (Value::Null, 400, format!("{head} without explanation")),
        (json!({}), 400, format!("{head} without explanation")),
        (json!({"message": "no"}), 400, format!("{head}: no")),
        (json!({"reason": "Forbidden", "code": 403}), 403, format!("{head}: Forbidden")),
        (json!({"reason": "Forbidden", "message": "no", "code": 200}), 400, format!("{head}: no")),
    ] {
        let denial = serde_json::from_value(result.clone()).expect("a status");
        let status = denied("w", denial);
        assert_eq!((status.code, status.message), (code, message), "{result}");
    }
}
