//! Tests that custom resources are served by every API server as soon as their CRD is created, and disappear when it is deleted.

use std::time::{Duration, Instant};

use api_client::Verb;
use api_machinery::Status;
use api_server::{MemoryStore, Op, Store, Txn};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use super::refused;
use super::server::{Server, start, start_over};
use crate::cluster::{Cluster, JSON};

pub(super) const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
pub(super) const GADGETS: &str = "/apis/example.com/v1/namespaces/default/gadgets";

/// A CRD with two versions, of which the second lacks a field.
pub(super) fn gadgets() -> Value {
    let schema = |more: Value| {
        let mut spec = json!({"type": "object", "properties": {
            "size": {"type": "integer", "default": 3, "minimum": 1},
            "color": {"type": "string"},
            "replicas": {"type": "integer"},
        }});
        if let (Some(spec), Value::Object(more)) = (spec["properties"].as_object_mut(), more) {
            spec.extend(more);
        }
        json!({"openAPIV3Schema": {"type": "object", "properties": {
            "spec": spec,
            "status": {"type": "object", "properties": {
                "replicas": {"type": "integer"}, "phase": {"type": "string"},
            }},
        }}})
    };
    // What all versions have in common is checked apart from them: fields would be looked for in a common schema.
    let version = |name: &str, storage: bool, more: Value, selectable: Value| {
        json!({
            "name": name, "served": true, "storage": storage, "schema": schema(more),
            "subresources": {
                "status": {},
                "scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"},
            },
            "selectableFields": selectable,
            "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}],
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "gadgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "gadgets", "singular": "gadget", "kind": "Gadget", "shortNames": ["gd"]},
            "versions": [
                version(
                    "v1",
                    true,
                    json!({"extra": {"type": "string"}}),
                    json!([{"jsonPath": ".spec.color"}]),
                ),
                version(
                    "v1beta1",
                    false,
                    json!({}),
                    json!([{"jsonPath": ".spec.color"}, {"jsonPath": ".spec.size"}]),
                ),
            ],
        },
    })
}

pub(super) fn gadget(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Gadget", "metadata": {"name": name}, "spec": spec})
}

/// Gets `path` repeatedly until the response satisfies `is`.
pub(super) async fn until(server: &Server, path: &str, is: impl Fn(&Result<Value, Status>) -> bool) -> Value {
    let started = Instant::now();
    loop {
        let response = server.get(path).await;
        if is(&response) {
            return response.unwrap_or_default();
        }
        let waited = started.elapsed();
        assert!(waited < Duration::from_secs(20), "{path}: {response:?}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

fn is_established(response: &Result<Value, Status>) -> bool {
    let crd = response.as_ref().expect("the definition");
    let conditions = crd["status"]["conditions"].as_array();
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|c| c["type"] == "Established" && c["status"] == "True")
}

pub(super) async fn define(server: &Server, crd: &Value) -> Value {
    let created = server.post(CRDS, crd).await;
    let name = created.expect("a definition")["metadata"]["name"].clone();
    let path = format!("{CRDS}/{}", name.as_str().expect("name"));
    until(server, &path, is_established).await
}

/// Creates a CRD, and waits until `cluster` serves its resource at `path`.
pub(super) async fn define_in(cluster: &Cluster, crd: &Value, path: &str) {
    cluster.post(CRDS, crd).await;
    let started = Instant::now();
    while let Err(error) = cluster.ask(Verb::Get, path, JSON, &Value::Null).await {
        assert!(started.elapsed() < Duration::from_secs(60), "{error:?}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

fn gets_no_names(response: &Result<Value, Status>) -> bool {
    let conditions = response.as_ref().expect("it")["status"]["conditions"].clone();
    let conditions = conditions.as_array().cloned().unwrap_or_default();
    conditions.iter().any(|c| c["type"] == "NamesAccepted" && c["status"] == "False")
}

fn is_gone(response: &Result<Value, Status>) -> bool {
    response.as_ref().is_err_and(|status| status.code == 404)
}

#[tokio::test]
async fn an_object_is_pruned_defaulted_and_validated_by_its_crd() {
    let server = start().await;
    assert_eq!(refused(server.get(GADGETS).await).0, 404);
    let crd = define(&server, &gadgets()).await;
    assert_eq!(crd["status"]["acceptedNames"]["listKind"], "GadgetList");
    assert_eq!(crd["status"]["storedVersions"], json!(["v1"]));

    let given = json!({"color": "red", "unknown": 1});
    let created = server.post(GADGETS, &gadget("a", given)).await.expect("created");
    assert_eq!(created["spec"], json!({"color": "red", "size": 3}));
    assert_eq!(created["metadata"]["generation"], 1);
    let path = format!("{GADGETS}/a");
    assert_eq!(server.get(&path).await.expect("get"), created);
    let small = server.post(GADGETS, &gadget("b", json!({"size": 0}))).await;
    let (code, message) = refused(small);
    assert_eq!(code, 422, "{message}");
    assert!(message.contains("spec.size"), "{message}");

    let strategic = "application/strategic-merge-patch+json";
    let patched = server.raw(Verb::Patch, &path, strategic, "{}".into()).await;
    assert_eq!(refused(patched).0, 415);
    let patch = json!({"spec": {"size": 4}, "status": {"phase": "no"}});
    let patched = server.merge(&path, &patch).await.expect("patched");
    assert_eq!(patched["metadata"]["generation"], 2);
    assert_eq!(patched["status"], Value::Null, "status is written apart");
    let status = json!({"spec": {"size": 9}, "status": {"phase": "yes", "replicas": 2}});
    let patched = server.merge(&format!("{path}/status"), &status).await;
    let patched = patched.expect("status");
    assert_eq!((&patched["spec"]["size"], &patched["status"]["phase"]), (&json!(4), &json!("yes")));
    assert_eq!(patched["metadata"]["generation"], 2);

    let scale = json!({"spec": {"replicas": 5}});
    let scaled = server.merge(&format!("{path}/scale"), &scale).await.expect("scaled");
    assert_eq!((&scaled["spec"]["replicas"], &scaled["status"]["replicas"]), (&json!(5), &json!(2)));
    let list = server.get(&format!("{GADGETS}?fieldSelector=spec.color%3Dred")).await;
    let list = list.expect("a list");
    assert_eq!((&list["kind"], list["items"].as_array().map(Vec::len)), (&json!("GadgetList"), Some(1)));
    let none = server.get(&format!("{GADGETS}?fieldSelector=spec.color%3Dblue")).await;
    assert_eq!(none.expect("a list")["items"], json!([]));
}

#[tokio::test]
async fn each_crd_version_serves_only_the_fields_of_its_own_schema() {
    let server = start().await;
    define(&server, &gadgets()).await;
    let spec = json!({"extra": "x", "size": 1});
    server.post(GADGETS, &gadget("a", spec)).await.expect("created");
    let older = GADGETS.replace("v1", "v1beta1");
    let shown = server.get(&format!("{older}/a")).await.expect("get");
    assert_eq!(shown["apiVersion"], "example.com/v1beta1");
    assert_eq!(shown["spec"], json!({"size": 1}));
    let mut created = gadget("b", json!({"color": "blue"}));
    created["apiVersion"] = "example.com/v1beta1".into();
    let created = server.post(&older, &created).await.expect("created");
    assert_eq!(created["apiVersion"], "example.com/v1beta1");
    let stored = server.get(&format!("{GADGETS}/b")).await.expect("get");
    assert_eq!((&stored["apiVersion"], &stored["spec"]["color"]), (&json!("example.com/v1"), &json!("blue")));
}

#[tokio::test]
async fn after_a_change_of_the_storage_version_only_objects_of_another_version_are_parsed_for_a_list() {
    let server = start().await;
    define(&server, &gadgets()).await;
    server.post(GADGETS, &gadget("a", json!({"extra": "x"}))).await.expect("created");
    let mut versions = gadgets()["spec"]["versions"].take();
    (versions[0]["storage"], versions[1]["storage"]) = (false.into(), true.into());
    server
        .merge(&format!("{CRDS}/gadgets.example.com"), &json!({"spec": {"versions": versions}}))
        .await
        .expect("changed");
    // Parsing would replace the escape.
    let unparsed = r#""color":"\u0072ed""#;
    let value =
        r#"{"kind":"Gadget","apiVersion":"example.com/v1beta1","metadata":{"name":"b","namespace":"default"},"spec":{"#;
    let key = "/registry/example.com/gadgets/default/b".into();
    let put = Op::Put { key, value: format!("{value}{unparsed}}}}}").into(), lease: 0 };
    server.store.txn(Txn { then: vec![put], ..Txn::default() }).await.expect("stored");

    let beta = GADGETS.replace("v1", "v1beta1");
    for path in [format!("{beta}/b"), beta.clone()] {
        let (_, mut response) = server.http(&format!("GET {path} HTTP/1.0\r\n\r\n")).await;
        let mut body = String::new();
        response.read_to_string(&mut body).await.expect("read");
        assert!(body.contains(unparsed), "{body}");
    }
    for (path, version, extra) in
        [(&*beta, "example.com/v1beta1", Value::Null), (GADGETS, "example.com/v1", "x".into())]
    {
        let items = server.get(path).await.expect("listed")["items"].take();
        assert_eq!([&items[0]["apiVersion"], &items[1]["apiVersion"]], [version; 2]);
        assert_eq!((&items[0]["spec"]["extra"], &items[1]["spec"]["color"]), (&extra, &json!("red")));
    }
}

#[tokio::test]
async fn versions_with_the_same_schema_serve_each_others_objects_without_parsing_them() {
    let server = start().await;
    let mut crd = gadgets();
    crd["spec"]["versions"][1]["schema"] = crd["spec"]["versions"][0]["schema"].clone();
    crd["spec"]["versions"][1]["schema"]["openAPIV3Schema"]["description"] = "The older version".into();
    define(&server, &crd).await;
    // Parsing would replace the escape.
    let spec = r#""spec":{"color":"\u0072ed"}"#;
    let metadata = r#""metadata":{"name":"a","namespace":"default"}"#;
    let value = format!(r#"{{"apiVersion":"example.com/v1","kind":"Gadget",{metadata},{spec}}}"#);
    let put = Op::Put { key: "/registry/example.com/gadgets/default/a".into(), value: value.into(), lease: 0 };
    server.store.txn(Txn { then: vec![put], ..Txn::default() }).await.expect("stored");

    let beta = GADGETS.replace("v1", "v1beta1");
    for path in [format!("{beta}/a"), format!("{beta}?watch=1&timeoutSeconds=1"), beta] {
        let (_, mut response) = server.http(&format!("GET {path} HTTP/1.0\r\n\r\n")).await;
        let mut body = String::new();
        response.read_to_string(&mut body).await.expect("read");
        assert!(body.contains(r#"{"apiVersion":"example.com/v1beta1","kind":"Gadget","#), "{body}");
        assert!(body.contains(spec), "{body}");
    }
}

#[tokio::test]
async fn changed_crd_schema_prunes_and_defaults_existing_objects_when_they_are_read() {
    let server = start().await;
    let mut crd = define(&server, &gadgets()).await;
    server.post(GADGETS, &gadget("a", json!({"extra": "x"}))).await.expect("created");
    let properties = crd.pointer_mut("/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties");
    let properties = properties.and_then(Value::as_object_mut).expect("a schema");
    properties.remove("extra");
    properties.insert("late".into(), json!({"type": "string", "default": "now"}));
    let path = format!("{CRDS}/gadgets.example.com");
    server.put(&path, &crd).await.expect("changed");
    let changed = json!({"size": 3, "late": "now"});
    let is_changed = |response: &Result<Value, Status>| response.as_ref().is_ok_and(|a| a["spec"] == changed);
    until(&server, &format!("{GADGETS}/a"), is_changed).await;
    let list = server.get(GADGETS).await.expect("a list");
    assert_eq!(list["items"][0]["spec"], changed);
}

#[tokio::test]
async fn field_that_a_crd_has_dropped_is_not_served_at_an_earlier_revision() {
    let server = start().await;
    let mut crd = define(&server, &gadgets()).await;
    let created = server.post(GADGETS, &gadget("a", json!({"extra": "x"}))).await.expect("created");
    server.merge(&format!("{GADGETS}/a"), &json!({"spec": {"extra": null}})).await.expect("patched");
    let properties = crd.pointer_mut("/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties");
    let properties = properties.and_then(Value::as_object_mut).expect("a schema");
    properties.remove("extra");
    properties.insert("other".into(), json!({"type": "string"}));
    server.put(&format!("{CRDS}/gadgets.example.com"), &crd).await.expect("changed");
    let revision = created["metadata"]["resourceVersion"].as_str().expect("a version");
    let then = format!("{GADGETS}?resourceVersion={revision}&resourceVersionMatch=Exact");
    until(&server, &then, |list| list.as_ref().is_ok_and(|list| list["items"][0]["spec"] == json!({"size": 3}))).await;
}

#[tokio::test]
async fn all_api_servers_serve_a_new_crd_at_once_and_drop_it_only_after_its_objects_are_deleted() {
    let store = MemoryStore::default();
    let mut servers = Vec::new();
    for _ in 0..3 {
        servers.push(start_over(store.clone(), |_| Vec::new()).await);
    }
    for round in 0..5 {
        let crd = define(&servers[round % 3], &gadgets()).await;
        // Whichever server is asked now: it knows what was acknowledged before.
        let mut held = gadget("held", json!({}));
        held["metadata"]["finalizers"] = json!(["example.com/f"]);
        for (number, server) in servers.iter().enumerate() {
            let object = gadget(&format!("g{number}"), json!({}));
            server.post(GADGETS, &object).await.expect("created");
        }
        servers[0].post(GADGETS, &held).await.expect("created");
        let path = format!("{CRDS}/gadgets.example.com");
        let marked = servers[(round + 1) % 3].delete(&path, &Value::Null).await;
        assert!(marked.expect("deleted")["metadata"]["deletionTimestamp"].is_string());
        for server in &servers {
            let late = server.post(GADGETS, &gadget("late", json!({}))).await;
            assert_eq!(refused(late).0, 403);
        }
        let only_held = |response: &Result<Value, Status>| {
            let items = response.as_ref().expect("a list")["items"].as_array();
            items.is_some_and(|items| items.len() == 1)
        };
        until(&servers[0], GADGETS, only_held).await;
        let still = servers[1].get(&path).await.expect("it waits for its object");
        assert_eq!(still["metadata"]["uid"], crd["metadata"]["uid"]);
        let release = json!({"metadata": {"finalizers": null}});
        let released = servers[2].merge(&format!("{GADGETS}/held"), &release).await;
        released.expect("released");
        for server in &servers {
            until(server, &path, is_gone).await;
            until(server, GADGETS, is_gone).await;
        }
    }
}

/// Writes a CRD directly to the store without validation, as older servers did.
async fn keep(store: &MemoryStore, crd: &Value) {
    let name = crd["metadata"]["name"].as_str().expect("name");
    let key = format!("/registry/apiextensions.k8s.io/customresourcedefinitions/{name}");
    let put = Op::Put { key: key.into(), value: crd.to_string().into(), lease: 0 };
    let txn = Txn { compares: Vec::new(), then: vec![put], otherwise: Vec::new(), fence: None };
    store.txn(txn).await.expect("stored");
}

#[tokio::test]
async fn crd_stored_by_an_older_server_is_served_even_if_another_stored_crd_is_malformed() {
    let store = MemoryStore::default();
    let mut kept = gadgets();
    kept["metadata"]["uid"] = "5d0d3b2e-0000-4000-8000-000000000000".into();
    let nonsense = json!({"metadata": {"name": "x.example.com"}, "spec": {"versions": [{"schema": 5}], "names": []}});
    for crd in [kept, nonsense] {
        keep(&store, &crd).await;
    }
    let server = start_over(store, |_| Vec::new()).await;
    let path = format!("{CRDS}/gadgets.example.com");
    until(&server, &path, is_established).await;
    server.post(GADGETS, &gadget("a", json!({}))).await.expect("created");
}

#[tokio::test]
async fn conflicting_crd_names_are_accepted_only_after_the_first_crd_is_deleted() {
    let server = start().await;
    define(&server, &gadgets()).await;
    let mut rival = gadgets();
    rival["metadata"]["name"] = "widgets.example.com".into();
    rival["spec"]["names"]["plural"] = "widgets".into();
    server.post(CRDS, &rival).await.expect("stored");
    let path = format!("{CRDS}/widgets.example.com");
    until(&server, &path, gets_no_names).await;
    // The name is free again once the other CRD is gone.
    let first = format!("{CRDS}/gadgets.example.com");
    server.delete(&first, &Value::Null).await.expect("deleted");
    until(&server, &path, is_established).await;
}

#[tokio::test]
async fn deleting_a_crd_that_duplicates_a_built_in_kind_leaves_the_objects_of_that_kind() {
    let server = start().await;
    let before = define(&server, &gadgets()).await;
    let mut rival = gadgets();
    rival["metadata"] = json!({
        "name": "customresourcedefinitions.apiextensions.k8s.io",
        "annotations": {"api-approved.kubernetes.io": "unapproved, to see what happens"},
    });
    rival["spec"]["group"] = "apiextensions.k8s.io".into();
    rival["spec"]["names"] = json!({"plural": "customresourcedefinitions", "kind": "CustomResourceDefinition"});
    server.post(CRDS, &rival).await.expect("stored");
    let path = format!("{CRDS}/customresourcedefinitions.apiextensions.k8s.io");
    until(&server, &path, gets_no_names).await;
    server.delete(&path, &Value::Null).await.expect("deleted");
    until(&server, &path, is_gone).await;
    let after = server.get(&format!("{CRDS}/gadgets.example.com")).await;
    assert_eq!(after.expect("it is still there"), before);
}

#[tokio::test]
async fn earlier_of_two_crds_with_conflicting_names_is_established_on_every_api_server() {
    let store = MemoryStore::default();
    let mut first = gadgets();
    first["metadata"]["name"] = "widgets.example.com".into();
    first["spec"]["names"]["plural"] = "widgets".into();
    for crd in [first, gadgets()] {
        keep(&store, &crd).await;
    }
    let mut servers = Vec::new();
    for _ in 0..2 {
        servers.push(start_over(store.clone(), |_| Vec::new()).await);
    }
    for server in &servers {
        let path = format!("{CRDS}/widgets.example.com");
        until(server, &path, is_established).await;
        let path = format!("{CRDS}/gadgets.example.com");
        let is_decided = |response: &Result<Value, Status>| {
            let status = &response.as_ref().expect("the definition")["status"];
            !status["conditions"].is_null()
        };
        let second = until(server, &path, is_decided).await;
        assert!(!is_established(&Ok(second)));
    }
}

#[tokio::test]
async fn custom_resource_gets_its_default_status_and_is_rejected_with_422_for_a_wrong_kind() {
    let server = start().await;
    let mut crd = gadgets();
    let schema = crd.pointer_mut("/spec/versions/0/schema/openAPIV3Schema/properties/status");
    schema.expect("a schema")["default"] = json!({"phase": "new"});
    define(&server, &crd).await;
    let created = server.post(GADGETS, &gadget("a", json!({}))).await;
    assert_eq!(created.expect("created")["status"], json!({"phase": "new"}));
    let mut other = gadget("b", json!({}));
    other["kind"] = "Gizmo".into();
    let (code, message) = refused(server.post(GADGETS, &other).await);
    assert_eq!(code, 422, "{message}");
    assert!(message.contains("must be Gadget"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_crd_takes_effect_at_once_on_another_server_for_all_requests() {
    let one = start().await;
    let other = start_over(one.store.clone(), |_| Vec::new()).await;
    let mut crd = gadgets();
    define(&one, &crd).await;
    let created = other.post(GADGETS, &gadget("a", json!({}))).await;
    created.expect("created");
    let object = format!("{GADGETS}/a");
    for round in 0..20 {
        let (field, short_name) = (format!("f{round}"), format!("g{round}"));
        let schema = &mut crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        schema["properties"]["spec"]["properties"][&field] = json!({"type": "integer", "default": 1});
        crd["spec"]["names"]["shortNames"] = json!([short_name]);
        let path = format!("{CRDS}/gadgets.example.com");
        let patch = json!({"spec": crd["spec"]});
        one.merge(&path, &patch).await.expect("changed");
        let new = gadget(&field, json!({&field: 2}));
        let (response, expected) = match round % 5 {
            0 => (other.post(&format!("{GADGETS}?fieldValidation=Strict"), &new).await, 2),
            1 => (other.post(&format!("{GADGETS}?dryRun=All"), &new).await, 2),
            2 => (other.merge(&object, &json!({"spec": {&field: 2}})).await, 2),
            3 => (other.get(&object).await, 1),
            _ => {
                until(&one, &path, |crd| {
                    let names = &crd.as_ref().expect("the CRD")["status"]["acceptedNames"];
                    names["shortNames"] == json!([short_name])
                })
                .await;
                let found = other.get("/apis/example.com/v1").await.expect("discovery");
                assert_eq!(found["resources"][0]["shortNames"], json!([short_name]));
                continue;
            }
        };
        assert_eq!(response.expect("taken")["spec"][&field], expected, "{round}");
    }
}

#[tokio::test]
async fn server_side_apply_of_null_is_rejected_unless_the_field_has_a_default() {
    let server = start().await;
    define(&server, &gadgets()).await;
    let path = format!("{GADGETS}/a?fieldManager=git");
    let apply = |spec: Value| {
        let config = gadget("a", spec).to_string();
        server.raw(Verb::Patch, &path, "application/apply-patch+yaml", config)
    };
    let (code, message) = refused(apply(json!({"color": null})).await);
    assert!(code == 422 && message.contains("spec.color in body must be of type string"), "{message}");
    let applied = apply(json!({"size": null})).await.expect("applied");
    assert_eq!(applied["spec"], json!({"size": 3}));
}

#[tokio::test]
async fn scale_update_whose_body_names_another_namespace_is_rejected() {
    let server = start().await;
    define(&server, &gadgets()).await;
    let created = server.post(GADGETS, &gadget("a", json!({"replicas": 1}))).await;
    created.expect("created");
    let path = format!("{GADGETS}/a/scale");
    let mut scale = server.get(&path).await.expect("a scale");
    scale["metadata"]["namespace"] = "kube-system".into();
    assert_eq!(refused(server.put(&path, &scale).await).0, 400);
}

#[tokio::test]
async fn custom_resource_is_pruned_and_defaulted_after_a_write_to_its_scale() {
    let server = start().await;
    let mut crd = gadgets();
    let versions = &mut crd["spec"]["versions"];
    versions[0]["subresources"]["scale"]["specReplicasPath"] = ".spec.unknown".into();
    versions[1]["schema"] = versions[0]["schema"].clone();
    versions[1]["schema"]["openAPIV3Schema"]["description"] = "The older version".into();
    define(&server, &crd).await;
    let without_spec = json!({"apiVersion": "example.com/v1", "kind": "Gadget", "metadata": {"name": "a"}});
    server.post(GADGETS, &without_spec).await.expect("created");

    let scale = server.merge(&format!("{GADGETS}/a/scale"), &json!({"spec": {"replicas": 2}})).await;
    assert_eq!(scale.expect("scaled")["spec"], json!({}));
    for path in [GADGETS, &GADGETS.replace("v1", "v1beta1")] {
        assert_eq!(server.get(&format!("{path}/a")).await.expect("read")["spec"], json!({"size": 3}), "{path}");
    }
}

#[tokio::test]
async fn a_custom_resource_named_events_does_not_expire() {
    let server = start().await;
    let mut crd = gadgets();
    crd["metadata"]["name"] = "events.example.com".into();
    crd["spec"]["names"]["plural"] = "events".into();
    define(&server, &crd).await;
    let path = GADGETS.replace("gadgets", "events");
    until(&server, &path, Result::is_ok).await;
    server.post(&path, &gadget("a", json!({}))).await.expect("created");
    let stored = server.store.get(b"/registry/example.com/events/default/a").await;
    assert_eq!(stored.expect("read").0.expect("stored").lease, 0);
}

#[tokio::test]
async fn a_watch_sees_the_deletion_of_a_deleted_crds_objects_before_it_ends() {
    let server = start().await;
    define(&server, &gadgets()).await;
    let created = server.post(GADGETS, &gadget("a", json!({}))).await;
    created.expect("created");
    let request = format!("GET {GADGETS}?watch=1 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    let (_, mut reader) = server.http(&request).await;
    let path = format!("{CRDS}/gadgets.example.com");
    server.delete(&path, &Value::Null).await.expect("deleted");
    let mut events = String::new();
    let read = tokio::time::timeout(Duration::from_secs(100), reader.read_to_string(&mut events));
    read.await.expect("the watch ends").expect("read");
    assert!(events.contains("\"DELETED\""), "{events}");
}

#[tokio::test]
async fn crd_deletion_begun_by_a_failed_server_finishes_although_its_objects_keep_being_updated() {
    let server = start().await;
    define(&server, &gadgets()).await;
    let created = server.post(GADGETS, &gadget("a", json!({}))).await;
    created.expect("created");
    let path = format!("{CRDS}/gadgets.example.com");
    let mut crd = server.get(&path).await.expect("defined");
    crd["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    crd["metadata"]["finalizers"] = json!([structural::CLEANUP_FINALIZER]);
    let begun = json!({"type": "Terminating", "status": "True", "reason": "InstanceDeletionInProgress", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    crd["status"]["conditions"].as_array_mut().expect("established").push(begun);
    keep(&server.store, &crd).await;
    let deadline = Instant::now() + Duration::from_secs(100);
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    for round in 0_u64.. {
        ticks.tick().await;
        let patch = json!({"metadata": {"labels": {"round": round.to_string()}}});
        match server.merge(&format!("{GADGETS}/a"), &patch).await {
            Err(status) if status.is_not_found() => break,
            outcome => assert!(Instant::now() < deadline, "{outcome:?}"),
        }
    }
}

#[tokio::test]
async fn reverted_crd_change_leaves_no_trace_in_objects_that_were_not_written_meanwhile() {
    let server = start().await;
    define(&server, &gadgets()).await;
    let created = server.post(GADGETS, &gadget("a", json!({"extra": "x"}))).await.expect("created");
    let mut mistake = gadgets();
    let fields = &mut mistake["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"];
    fields.as_object_mut().expect("a schema").remove("extra");
    fields["color"]["default"] = "red".into();
    let (crd, path) = (format!("{CRDS}/gadgets.example.com"), format!("{GADGETS}/a"));
    server.merge(&crd, &mistake).await.expect("changed");
    assert_eq!(server.get(&path).await.expect("an object")["spec"], json!({"size": 3, "color": "red"}));

    server.merge(&crd, &gadgets()).await.expect("reverted");
    assert_eq!(server.get(&path).await.expect("an object")["spec"], created["spec"]);
    let written = server.merge(&path, &json!({"metadata": {"labels": {"a": "b"}}})).await.expect("patched");
    assert_eq!(written["spec"], created["spec"]);
}

#[tokio::test]
async fn object_depends_only_on_what_is_stored_and_on_the_last_of_any_two_schemas() {
    let server = start().await;
    define(&server, &gadgets()).await;
    server.post(GADGETS, &gadget("a", json!({"extra": "x"}))).await.expect("created");
    let text = json!({"type": "string"});
    let schemas = [
        (json!({"color": text}), json!({})),
        (json!({"color": text, "extra": text}), json!({"extra": "x"})),
        (json!({"color": {"type": "string", "default": "red"}}), json!({"color": "red"})),
        (json!({"color": text, "size": {"type": "integer", "default": 5}}), json!({"size": 3})),
    ];
    for first in &schemas {
        for (fields, expected) in schemas.iter().flat_map(|second| [first, second]) {
            let mut crd = gadgets();
            crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"] =
                fields.clone();
            server.merge(&format!("{CRDS}/gadgets.example.com"), &crd).await.expect("changed");
            assert_eq!(server.get(&format!("{GADGETS}/a")).await.expect("an object")["spec"], *expected, "{fields}");
            assert_eq!(server.get(GADGETS).await.expect("a list")["items"][0]["spec"], *expected, "{fields}");
        }
    }
}
