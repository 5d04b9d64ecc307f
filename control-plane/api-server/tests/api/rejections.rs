//! Tests the errors and the warnings with which invalid writes are rejected.

use api_client::Verb;
use serde_json::{Value, json};

use super::custom::{CRDS, GADGETS, define, gadget, gadgets};
use super::server::{Server, start};
use super::{MAPS, map, refused};
use crate::cluster::{APPLY, JSON, MERGE};

/// Sends a write, and asserts that it is rejected with 422 and a `Warning` header that contains `warning`.
async fn check_warned(server: &Server, request: &str, media: &str, body: &str, warning: &str) {
    let length = body.len();
    let text = format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\nContent-Type: {media}\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let (head, _) = server.http(&text).await;
    assert!(head.starts_with("HTTP/1.1 422"), "{request}: {head}");
    let is_warning = |line: &str| line.to_lowercase().starts_with("warning:") && line.contains(warning);
    assert!(head.lines().any(is_warning), "{request} {media}: {head}");
}

async fn server_with_a_red_gadget() -> Server {
    let server = start().await;
    define(&server, &gadgets()).await;
    let red = gadget("g", json!({"color": "red"}));
    server.post(GADGETS, &red).await.expect("a gadget");
    server
}

#[tokio::test]
async fn an_invalid_write_still_warns_about_unknown_and_duplicate_fields() {
    let server = start().await;
    server.post(MAPS, &map("a", "1")).await.expect("a map");
    let object = r#"{"metadata": {"name": "a"}, "data": {"b c": ""}, "extra": 1}"#;
    let operations =
        r#"[{"op": "add", "path": "/data/b c", "value": ""}, {"op": "add", "path": "/extra", "value": 1}]"#;
    for (method, name, media, body) in [
        ("POST", "", JSON, object),
        ("PUT", "/a", JSON, object),
        ("PATCH", "/a", MERGE, object),
        ("PATCH", "/a", "application/strategic-merge-patch+json", object),
        ("PATCH", "/a", "application/json-patch+json", operations),
    ] {
        let request = format!("{method} {MAPS}{name}");
        check_warned(&server, &request, media, body, "unknown field").await;
    }
    for name in ["a", "new"] {
        let request = format!("PATCH {MAPS}/{name}?fieldManager=m");
        let body =
            format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  b c: one\n  b c: two\n");
        check_warned(&server, &request, APPLY, &body, "already set in map").await;
    }
}

#[tokio::test]
async fn rejected_custom_resource_update_warns_about_cel_rules_that_the_old_object_already_violated() {
    let server = server_with_a_red_gadget().await;
    let mut crd = gadgets();
    let fields = &mut crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"];
    let rules = json!([{"rule": "self != 'red'", "message": "must not be red"}]);
    fields["spec"]["properties"]["color"]["x-kubernetes-validations"] = rules.clone();
    fields["status"]["properties"]["phase"]["x-kubernetes-validations"] = rules;
    let path = format!("{CRDS}/gadgets.example.com");
    server.merge(&path, &crd).await.expect("new rules");
    for (subresource, patch) in [("", r#"{"spec": {"size": 0}}"#), ("/status", r#"{"status": {"phase": "red"}}"#)] {
        let request = format!("PATCH {GADGETS}/g{subresource}");
        check_warned(&server, &request, MERGE, patch, "spec.color").await;
    }
}

#[tokio::test]
async fn a_patch_cannot_remove_or_change_the_kind_or_api_version_of_a_custom_resource() {
    let server = server_with_a_red_gadget().await;
    for subresource in ["", "/status"] {
        let path = format!("{GADGETS}/g{subresource}");
        for nothing in [Value::Null, json!("")] {
            let (code, message) = refused(server.merge(&path, &json!({"kind": nothing})).await);
            assert_eq!(code, 422, "{message}");
            for part in ["patch: Invalid value: ", "Object 'Kind' is missing in '{", r#""color":"red""#] {
                assert!(message.contains(part), "{message}");
            }
            let patch = json!({"apiVersion": nothing});
            let why = "Internal error occurred: Object 'apiVersion' is missing in 'object has no apiVersion field'";
            assert_eq!(refused(server.merge(&path, &patch).await), (500, why.to_owned()));
        }
    }
    let path = format!("{GADGETS}/g");
    let (code, message) = refused(server.merge(&path, &json!({"kind": "Other"})).await);
    assert_eq!(code, 422, "{message}");
    assert!(message.ends_with(r#"kind: Invalid value: "Other": must be Gadget"#), "{message}");
}

#[tokio::test]
async fn patch_of_a_custom_resources_api_version_is_rejected_but_is_ignored_in_a_status_patch() {
    let server = server_with_a_red_gadget().await;
    let path = format!("{GADGETS}/g");
    let patch = json!({"apiVersion": "example.com/v1beta1"});
    let (code, message) = refused(server.merge(&path, &patch).await);
    let why = r#"apiVersion: Invalid value: "example.com/v1beta1": must be example.com/v1"#;
    assert!(code == 422 && message.ends_with(why), "{code} {message}");
    let patched = server.merge(&format!("{path}/status"), &patch).await;
    assert_eq!(patched.expect("patched")["apiVersion"], "example.com/v1");
}

#[tokio::test]
async fn a_created_or_replaced_custom_resource_must_state_its_kind_and_api_version() {
    let server = server_with_a_red_gadget().await;
    let path = format!("{GADGETS}/g");
    let stored = server.get(&path).await.expect("a gadget");
    for (field, why) in [
        ("kind", "(must be of type Gadget): Object 'Kind' is missing in '{"),
        ("apiVersion", "the API version in the data () does not match"),
    ] {
        let mut object = stored.clone();
        object.as_object_mut().expect("an object").remove(field);
        for outcome in [
            server.post(GADGETS, &object).await,
            server.put(&path, &object).await,
            server.put(&format!("{path}/status"), &object).await,
        ] {
            let (code, message) = refused(outcome);
            assert!(code == 400 && message.contains(why), "{code} {message}");
        }
    }
}

#[tokio::test]
async fn writes_to_the_scale_subresource_honor_the_field_validation_parameter() {
    let server = server_with_a_red_gadget().await;
    let path = format!("{GADGETS}/g/scale?fieldManager=m&fieldValidation");
    let unknown = r#"{"spec": {"replicas": 2, "extra": 1}}"#;
    let operations = r#"[{"op": "add", "path": "/spec/extra", "value": 1}]"#;
    let twice = r#"{"spec": {"replicas": 1, "replicas": 2}}"#;
    let config = "apiVersion: autoscaling/v1\nkind: Scale\nmetadata:\n  name: g\nspec:\n  replicas: 1\n  replicas: 2\n";
    for (verb, media, body, expected, why) in [
        (Verb::Patch, MERGE, unknown, 422, "unknown field"),
        (Verb::Patch, MERGE, twice, 422, "duplicate field"),
        (Verb::Patch, "application/json-patch+json", operations, 422, "unknown field"),
        (Verb::Patch, APPLY, config, 400, "already set in map"),
        (Verb::Put, JSON, unknown, 400, "unknown field"),
    ] {
        let strict = format!("{path}=Strict");
        let (code, message) = refused(server.raw(verb, &strict, media, body.into()).await);
        assert!(code == expected && message.contains(why), "{code} {message}");
    }
    for (validation, warns) in [("Warn", true), ("Ignore", false)] {
        let length = unknown.len();
        let request = format!(
            "PATCH {path}={validation} HTTP/1.1\r\nHost: localhost\r\nContent-Type: {MERGE}\r\nContent-Length: {length}\r\n\r\n{unknown}"
        );
        let (head, _) = server.http(&request).await;
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        assert_eq!(head.contains("spec.extra"), warns, "{head}");
    }
}

#[tokio::test]
async fn a_patch_that_removes_the_kind_of_a_built_in_object_changes_nothing() {
    let server = start().await;
    let created = server.post(MAPS, &map("a", "1")).await.expect("a map");
    let (path, patch) = (format!("{MAPS}/a"), json!({"kind": null}));
    assert_eq!(server.merge(&path, &patch).await.expect("patched"), created);
}
