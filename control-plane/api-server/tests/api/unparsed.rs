//! Tests that random writes of a custom resource have the same results whether the server parses the whole object or leaves parts of it as
//! unparsed JSON text.

use api_client::Verb;
use api_machinery::{ObjectExt, ObjectMutExt, apply_merge_patch};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use super::custom::{GADGETS, define_in, gadget, gadgets};
use super::policies::{constraints, enforce};
use crate::cluster::{APPLY, Cluster, JSON, MERGE};

/// A write request that the test sends. It consists of the field manager, the kind of request (verb, media type and subresource), and the
/// change, written as a merge patch.
type Write = (&'static str, (Verb, &'static str, &'static str), Value);

fn writes() -> impl Strategy<Value = Vec<Write>> {
    let how = select(vec![
        (Verb::Patch, MERGE, ""),
        (Verb::Patch, MERGE, ""),
        (Verb::Patch, MERGE, "/status"),
        (Verb::Patch, APPLY, ""),
        (Verb::Put, JSON, ""),
        (Verb::Put, JSON, "/status"),
    ]);
    let port = |name: &str, number: u16| json!({"name": name, "number": number});
    let change = select(vec![
        json!({}),
        json!({"metadata": {"labels": {"a": "1", "b": "1"}}}),
        json!({"metadata": {"labels": {"a": "2", "b": null}}}),
        json!({"metadata": {"labels": null}}),
        json!({"spec": {"color": "red", "unknown": 1}}),
        json!({"spec": {"color": null, "size": null}}),
        json!({"spec": {"size": 7}, "status": {"phase": "a"}}),
        json!({"spec": {"size": 0}}),
        json!({"spec": {"ports": [port("a", 1), port("b", 2)]}}),
        json!({"spec": {"ports": [port("b", 3)]}}),
        json!({"spec": {"ports": [port("a", 1), port("a", 2)]}}),
        json!({"spec": {"ports": []}}),
        json!({"spec": {"free": {"a": {"b": 1}, "c": [1]}}}),
        json!({"spec": {"free": {"a": 2, "c": null}}}),
        json!({"status": {"phase": "b", "replicas": 1}}),
        json!({"status": null}),
        json!({"status": {"history": [{"id": 1}, {"id": 2, "unknown": 1}]}}),
        json!({"status": {"history": [{}]}}),
        json!({"spec": {"free": {"a": {"d": [2.0]}}}}),
        json!({"spec": {"ruled": {"most": 1}}}),
        json!({"spec": {"ruled": {"most": 2, "list": [1, 2]}}}),
        json!({"spec": {"source": {"helm": {"values": ["b"]}}}}),
        json!({"spec": {"source": {"helm": null}}}),
        json!({"spec": {"source": {"paths": null}}}),
        json!({"spec": {"source": null}}),
    ]);
    prop::collection::vec((select(vec!["a", "b"]), how, change), 8)
}

async fn define(cluster: &Cluster) {
    let mut crd = gadgets();
    let schema = &mut crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    let fields = &mut schema["properties"]["spec"]["properties"];
    fields["free"] = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    fields["ports"] = json!({
        "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        "items": {"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}, "number": {"type": "integer"}}},
    });
    let list = |of: &str| json!({"type": "array", "items": {"type": of}});
    fields["ruled"] = json!({
        "type": "object", "properties": {"most": {"type": "integer"}, "list": list("integer")},
        "x-kubernetes-validations": [{"rule": "!has(self.list) || !has(self.most) || size(self.list) <= self.most"}],
    });
    let helm = json!({"type": "object", "default": {}, "properties": {"values": list("string"), "version": {"type": "integer", "default": 3}}});
    fields["source"] =
        json!({"type": "object", "required": ["paths"], "properties": {"paths": list("string"), "helm": helm}});
    schema["properties"]["status"]["properties"]["history"] = json!({
        "type": "array", "items": {"type": "object", "required": ["id"], "properties": {"id": {"type": "integer"}}},
    });
    define_in(cluster, &crd, GADGETS).await;
}

/// Returns an object's JSON in a form that is the same in every run: its UID, resourceVersion and timestamps are blanked, and its
/// `managedFields` entries are sorted.
fn repeatable(mut object: Value) -> String {
    for field in ["uid", "resourceVersion", "creationTimestamp"] {
        object.set(&["metadata", field], "");
    }
    if let Some(managers) = object["metadata"]["managedFields"].as_array_mut() {
        managers.iter_mut().for_each(|entry| entry["time"] = "".into());
        managers.sort_by_key(Value::to_string);
    }
    object.to_string()
}

/// Creates an object, applies `writes` to it in order, and deletes it. Returns the responses to the creation and to each write, as text.
async fn life(cluster: &Cluster, writes: &[Write]) -> Vec<String> {
    let spec = json!({"color": "blue", "source": {"paths": ["a"]}, "ruled": {"list": [1, 2]}, "free": {"e": [{}]}});
    let new = gadget("g", spec);
    let mut last = cluster.post(GADGETS, &new).await;
    let mut responses = vec![repeatable(last.clone())];
    let object = format!("{GADGETS}/g");
    for (manager, (verb, media, subresource), change) in writes {
        let body = match *media {
            JSON => apply_merge_patch(&last, change),
            APPLY => apply_merge_patch(&new, change),
            _ => change.clone(),
        };
        let path = format!("{object}{subresource}?fieldManager={manager}");
        let outcome = cluster.ask(*verb, &path, media, &body).await;
        let outcome = outcome.map(|response| {
            let wrote = response.resource_version() != last.resource_version();
            last = response.clone();
            (wrote, repeatable(response))
        });
        responses.push(format!("{path} {media} {change}: {outcome:?}"));
    }
    let deleted = cluster.ask(Verb::Delete, &object, JSON, &Value::Null).await;
    deleted.expect("deleted");
    responses
}

#[tokio::test]
async fn custom_resource_writes_give_the_same_results_with_full_and_with_partial_parsing() {
    let mut runner = TestRunner::deterministic();
    let lives: Vec<_> = (0..60).map(|_| writes().new_tree(&mut runner).expect("writes").current()).collect();
    let cluster = Cluster::start().await;
    define(&cluster).await;
    let mut unparsed = Vec::new();
    for writes in &lives {
        unparsed.push(life(&cluster, writes).await);
    }
    let spec = json!({
        "matchConstraints": constraints("example.com", "gadgets/*"),
        "validations": [{"expression": "oldObject == null || size(oldObject.metadata.managedFields) > 0"}],
    });
    enforce(&cluster, "validating", "whole", spec, json!({})).await;
    for (writes, unparsed) in lives.iter().zip(&unparsed) {
        for (parsed, unparsed) in life(&cluster, writes).await.iter().zip(unparsed) {
            assert_eq!(parsed, unparsed, "{writes:?}");
        }
    }
    let all = unparsed.concat().concat();
    for outcome in ["Ok((true", "Ok((false", "Err((422"] {
        assert!(all.contains(outcome), "no write gave {outcome}");
    }
}
