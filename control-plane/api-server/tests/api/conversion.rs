//! Tests custom resources with a conversion webhook: a real HTTPS server that renames one numeric field between versions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api_client::Verb;
use fake_servers::HookServer;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};

use super::custom::{CRDS, define, define_in};
use super::policies::enforce;
use super::refused;
use super::server::{Server, start};
use crate::cluster::{Cluster, JSON, MERGE};

const NEW: &str = "/apis/example.com/v2/namespaces/default/crates";
const OLD: &str = "/apis/example.com/v1/namespaces/default/crates";

/// For each API version of the test's custom resource, the name that its numeric field has in that version.
const NAMES: [(&str, &str); 2] = [("example.com/v1", "size"), ("example.com/v2", "amount")];

fn field(version: &str) -> &'static str {
    let known = NAMES.iter().find(|(known, _)| *known == version);
    known.expect("a version").1
}

/// The value that the test webhook refuses to convert from the storage version.
const UNLUCKY: u8 = 13;

/// Starts a conversion webhook that fails while `fails` is set, and for objects with the value `UNLUCKY`.
async fn converter(fails: Arc<AtomicBool>) -> HookServer {
    HookServer::start(move |request| {
        if fails.load(Ordering::Relaxed) {
            return json!({"result": {"status": "Failed", "message": "out of order"}});
        }
        let wanted = request["desiredAPIVersion"].as_str().expect("a version");
        let convert = |object: &Value| {
            let before = object["apiVersion"].as_str().expect("a version");
            let mut converted = object.clone();
            converted["apiVersion"] = wanted.into();
            converted["spec"] = json!({field(wanted): object["spec"][field(before)]});
            converted
        };
        let objects = request["objects"].as_array().expect("objects");
        let is_unlucky = |object: &Value| object["spec"]["amount"] == UNLUCKY;
        if objects.iter().any(is_unlucky) {
            return json!({"result": {"status": "Failed", "message": "no such size"}});
        }
        let converted: Vec<Value> = objects.iter().map(convert).collect();
        json!({"result": {"status": "Success"}, "convertedObjects": converted})
    })
    .await
}

fn crates(webhook: &HookServer) -> Value {
    let versions = NAMES.map(|(version, field)| {
        let spec = json!({"type": "object", "properties": {field: {"type": "integer"}}});
        json!({
            "name": version.rsplit('/').next(), "served": true, "storage": field == "amount",
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
        })
    });
    let webhook = json!({"clientConfig": webhook.client_config(), "conversionReviewVersions": ["v1"]});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "crates.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "versions": versions,
            "names": {"plural": "crates", "kind": "Crate"},
            "conversion": {"strategy": "Webhook", "webhook": webhook},
        },
    })
}

async fn create(server: &Server, path: &str, name: &str, number: u8) -> Value {
    let version = if path == OLD { NAMES[0] } else { NAMES[1] };
    let object = json!({
        "apiVersion": version.0, "kind": "Crate",
        "metadata": {"name": name}, "spec": {version.1: number},
    });
    server.post(path, &object).await.expect("created")
}

#[tokio::test]
async fn custom_resources_written_in_one_version_are_readable_in_another_through_the_webhook() {
    let (server, webhook) = (start().await, converter(Arc::default()).await);
    define(&server, &crates(&webhook)).await;
    for number in 0..5 {
        create(&server, NEW, &format!("n{number}"), number).await;
    }
    assert!(webhook.take().is_empty(), "nobody asked for the other version");
    let list = server.get(OLD).await.expect("a list");
    let items = list["items"].as_array().expect("items");
    assert_eq!((items.len(), &items[3]["spec"]), (5, &json!({"size": 3})));
    assert_eq!(webhook.take().len(), 1, "all objects are converted by one call");
    server.get(OLD).await.expect("a list");
    server.get(&format!("{OLD}/n1")).await.expect("an object");
    assert!(webhook.take().is_empty(), "what is converted is kept");

    let created = create(&server, OLD, "old", 7).await;
    assert_eq!(created["spec"], json!({"size": 7}));
    let path = format!("{NEW}/old");
    let stored = server.get(&path).await.expect("an object");
    assert_eq!(stored["spec"], json!({"amount": 7}));
    let patch = json!({"spec": {"size": 8}});
    let patched = server.merge(&format!("{OLD}/old"), &patch).await;
    let patched = patched.expect("patched");
    assert_eq!((&patched["spec"], &patched["metadata"]["generation"]), (&json!({"size": 8}), &json!(2)));
    let stored = server.get(&path).await.expect("an object");
    assert_eq!(stored["spec"], json!({"amount": 8}));
    server.delete(&format!("{OLD}/old"), &Value::Null).await.expect("deleted");
    assert_eq!(refused(server.get(&path).await).0, 404);
}

#[tokio::test]
async fn policy_binding_ends_at_the_first_parameter_that_cannot_be_converted() {
    let (cluster, webhook) = (Cluster::start().await, converter(Arc::default()).await);
    define_in(&cluster, &crates(&webhook), NEW).await;
    for name in ["a", "b", "c"] {
        let object =
            json!({"apiVersion": NAMES[1].0, "kind": "Crate", "metadata": {"name": name}, "spec": {"amount": UNLUCKY}});
        cluster.post(NEW, &object).await;
    }
    let spec = json!({
        "paramKind": {"apiVersion": NAMES[0].0, "kind": "Crate"},
        "failurePolicy": "Ignore",
        "validations": [{"expression": "false"}],
    });
    let binding = json!({"paramRef": {"selector": {}, "parameterNotFoundAction": "Deny"}});
    enforce(&cluster, "validating", "sizes", spec, binding).await;
    cluster.post("/api/v1/namespaces/default/configmaps", &json!({"metadata": {"name": "m"}})).await;
    assert_eq!(webhook.take().len(), 1);
}

#[tokio::test]
async fn policy_reads_a_parameter_that_is_stored_in_a_version_that_is_no_longer_served() {
    for has_webhook in [true, false] {
        let (cluster, webhook) = (Cluster::start().await, converter(Arc::default()).await);
        let mut crd = crates(&webhook);
        if !has_webhook {
            crd["spec"]["conversion"] = Value::Null;
        }
        define_in(&cluster, &crd, NEW).await;
        let object =
            json!({"apiVersion": NAMES[1].0, "kind": "Crate", "metadata": {"name": "a"}, "spec": {"amount": 1}});
        cluster.post(NEW, &object).await;
        let versions = &mut crd["spec"]["versions"];
        (versions[0]["storage"], versions[1]["storage"], versions[1]["served"]) =
            (true.into(), false.into(), false.into());
        let (path, patch) = (format!("{CRDS}/crates.example.com"), json!({"spec": {"versions": versions}}));
        cluster.ask(Verb::Patch, &path, MERGE, &patch).await.expect("patched");
        let spec = json!({
            "paramKind": {"apiVersion": NAMES[0].0, "kind": "Crate"},
            "validations": [{"expression": "false", "messageExpression": "'read as ' + params.apiVersion"}],
        });
        let binding = json!({"paramRef": {"name": "a", "parameterNotFoundAction": "Deny"}});
        enforce(&cluster, "validating", "sizes", spec, binding).await;
        let (path, map) = ("/api/v1/namespaces/default/configmaps", json!({"metadata": {"name": "m"}}));
        let (_, message) = cluster.ask(Verb::Post, path, JSON, &map).await.expect_err("denied");
        assert!(message.ends_with("read as example.com/v1"), "{message}");
    }
}

#[tokio::test]
async fn watch_of_a_custom_resource_sends_objects_converted_by_the_conversion_webhook() {
    let (server, webhook) = (start().await, converter(Arc::default()).await);
    define(&server, &crates(&webhook)).await;
    let list = server.get(OLD).await.expect("a list");
    let revision = &list["metadata"]["resourceVersion"];
    let revision = revision.as_str().expect("a revision");
    let request = format!("GET {OLD}?watch=1&resourceVersion={revision} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let (head, mut events) = server.http(&request).await;
    assert!(head.contains("200"), "{head}");
    create(&server, NEW, "a", 4).await;
    let mut line = String::new();
    while !line.contains("ADDED") {
        line.clear();
        events.read_line(&mut line).await.expect("an event");
    }
    let event: Value = serde_json::from_str(&line).expect("JSON");
    assert_eq!(event["object"]["spec"], json!({"size": 4}));
}

#[tokio::test]
async fn watches_of_every_version_see_the_deletion_of_a_deleted_crds_objects() {
    let (server, webhook) = (start().await, converter(Arc::default()).await);
    define(&server, &crates(&webhook)).await;
    create(&server, NEW, "a", 4).await;
    let mut watches = Vec::new();
    for path in [OLD, NEW] {
        let request = format!("GET {path}?watch=1 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        watches.push(server.http(&request).await.1);
    }
    let crd = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/crates.example.com";
    server.delete(crd, &Value::Null).await.expect("deleted");
    for mut watch in watches {
        let mut events = String::new();
        let limit = std::time::Duration::from_secs(100);
        let read = tokio::time::timeout(limit, watch.read_to_string(&mut events));
        read.await.expect("the watch ends").expect("read");
        assert!(events.contains("\"DELETED\""), "{events}");
    }
}

#[tokio::test]
async fn request_that_needs_a_failing_conversion_webhook_fails_with_the_webhooks_error() {
    let fails = Arc::new(AtomicBool::new(true));
    let (server, webhook) = (start().await, converter(fails.clone()).await);
    define(&server, &crates(&webhook)).await;
    create(&server, NEW, "a", 1).await;
    let (code, message) = refused(server.get(OLD).await);
    let why = "conversion webhook for example.com/v2, Kind=Crate failed: out of order";
    assert_eq!((code, &*message), (500, why));
    server.get(NEW).await.expect("it needs no conversion");
    fails.store(false, Ordering::Relaxed);
    let found = server.get(&format!("{OLD}/a")).await.expect("an object");
    assert_eq!(found["spec"], json!({"size": 1}));
}

#[tokio::test]
async fn custom_resources_stay_readable_when_the_conversion_webhook_fails_on_another_object() {
    let (server, webhook) = (start().await, converter(Arc::default()).await);
    define(&server, &crates(&webhook)).await;
    let elsewhere = |path: &str| path.replace("/default/", "/kube-system/");
    create(&server, NEW, "a", 1).await;
    create(&server, &elsewhere(NEW), "unlucky", UNLUCKY).await;
    let list = server.get(OLD).await.expect("a list without it");
    assert_eq!(list["items"][0]["spec"], json!({"size": 1}));
    for (selector, count) in [("labelSelector=!a", 1), ("labelSelector=a", 0)] {
        let list = server.get(&format!("{OLD}?{selector}")).await;
        assert_eq!(list.expect("a list")["items"].as_array().map(Vec::len), Some(count));
    }
    let (code, message) = refused(server.get(&format!("{OLD}?watch=1")).await);
    assert!(code == 500 && !message.contains("no such size"), "{message}");
    let path = format!("{OLD}/a");
    let found = server.get(&path).await.expect("another object");
    assert_eq!(found["spec"], json!({"size": 1}));
    let patch = json!({"spec": {"size": 2}});
    let patched = server.merge(&path, &patch).await.expect("patched");
    assert_eq!(patched["spec"], json!({"size": 2}));
    assert_eq!(refused(server.get(&format!("{OLD}/none")).await).0, 404);
    let unlucky = format!("{}/unlucky", elsewhere(OLD));
    for path in [&elsewhere(OLD), &unlucky] {
        let (code, message) = refused(server.get(path).await);
        assert_eq!(code, 500);
        assert!(message.ends_with("failed: no such size"), "{message}");
    }
    server.delete(&path, &Value::Null).await.expect("another object is deleted");
    assert_eq!(refused(server.get(&path).await).0, 404);
    let lucky = json!({"spec": {"amount": 7}});
    let stored = format!("{}/unlucky", elsewhere(NEW));
    server.merge(&stored, &lucky).await.expect("fixed");
    let list = server.get(&elsewhere(OLD)).await.expect("a list");
    assert_eq!(list["items"][0]["spec"], json!({"size": 7}));
}

#[tokio::test]
async fn list_of_large_custom_resources_is_split_over_several_conversion_webhook_calls() {
    let (server, webhook) = (start().await, converter(Arc::default()).await);
    define(&server, &crates(&webhook)).await;
    // Together more than a webhook may answer at once.
    let text = "x".repeat(200 << 10);
    for number in 0..40 {
        let object = json!({
            "apiVersion": "example.com/v2", "kind": "Crate", "spec": {"amount": 1},
            "metadata": {"name": format!("n{number}"), "annotations": {"text": text}},
        });
        server.post(NEW, &object).await.expect("created");
    }
    let list = server.get(OLD).await.expect("a list");
    assert_eq!(list["items"].as_array().map(Vec::len), Some(40));
    assert!(webhook.take().len() > 1);
}

#[tokio::test]
async fn conversion_webhook_response_with_too_many_json_values_is_rejected() {
    let zeros = || json!({"result": {"status": "Success"}, "more": vec![0; 500_000]});
    let (server, webhook) = (start().await, HookServer::start(move |_| zeros()).await);
    define(&server, &crates(&webhook)).await;
    let object = json!({"apiVersion": "example.com/v1", "kind": "Crate", "metadata": {"name": "a"}});
    let (code, message) = refused(server.post(OLD, &object).await);
    assert!(code == 500 && message.contains("max number of values"), "{message}");
}

#[tokio::test]
async fn timeout_parameter_is_validated_and_ends_a_request_that_waits_for_conversion() {
    let (server, silent) = (start().await, HookServer::start(|_| Value::Null).await);
    define(&server, &crates(&silent)).await;
    let object = json!({"apiVersion": "example.com/v1", "kind": "Crate", "metadata": {"name": "a"}});
    for (path, timeout, expected) in [(OLD, "0.2s", 504), (NEW, "1ns", 504), (NEW, "soon", 400), (NEW, "5", 400)] {
        let outcome = server.post(&format!("{path}?timeout={timeout}"), &object).await;
        assert_eq!(refused(outcome).0, expected, "{timeout}");
    }
    for timeout in ["", "0", "-1s", "2h"] {
        let list = server.get(&format!("{NEW}?timeout={timeout}")).await;
        assert_eq!(list.expect("a list")["items"], json!([]));
    }
}

/// Some operators add their conversion webhook to the CRD only when they start.
#[tokio::test]
async fn conversion_webhook_that_is_added_after_the_storage_version_changed_gets_the_stored_objects() {
    let (server, webhook) = (start().await, converter(Arc::default()).await);
    let last = crates(&webhook);
    let mut first = last.clone();
    first["spec"]["conversion"] = json!({"strategy": "None"});
    let second = first.clone();
    first["spec"]["versions"][0]["storage"] = true.into();
    first["spec"]["versions"][1]["storage"] = false.into();
    define(&server, &first).await;
    create(&server, OLD, "a", 7).await;
    for (crd, spec) in [(second, json!({})), (last, json!({"amount": 7}))] {
        server.merge(&format!("{CRDS}/crates.example.com"), &crd).await.expect("changed");
        assert_eq!(server.get(&format!("{NEW}/a")).await.expect("an object")["spec"], spec);
    }
}

#[tokio::test]
async fn conversion_webhook_gets_an_object_with_the_defaults_of_its_stored_version() {
    let (server, webhook) = (start().await, converter(Arc::default()).await);
    let mut last = crates(&webhook);
    let mut first = last.clone();
    first["spec"]["versions"][0]["storage"] = true.into();
    first["spec"]["versions"][1]["storage"] = false.into();
    define(&server, &first).await;
    create(&server, OLD, "a", 7).await;
    let (_, field) = NAMES[0];
    server.merge(&format!("{OLD}/a"), &json!({"spec": {field: null}})).await.expect("changed");
    let schema = &mut last["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    schema["properties"]["spec"]["properties"][field]["default"] = 5.into();
    server.merge(&format!("{CRDS}/crates.example.com"), &last).await.expect("changed");
    assert_eq!(server.get(&format!("{NEW}/a")).await.expect("an object")["spec"], json!({"amount": 5}));
}
