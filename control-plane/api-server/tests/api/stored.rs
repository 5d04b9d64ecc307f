//! Tests that no stored data is lost by operations that read or write only a part of an object, such as a binding, an eviction or a status
//! update.

use api_client::{Client, Informers, ObjectKey, RawEvent, User, Verb};
use api_server::MemoryStore;
use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::json;
use tokio::io::AsyncReadExt;

use super::server::{start, start_over};
use super::watch_resume::events;
use super::{MAPS, map, pod};

#[tokio::test]
async fn a_binding_and_an_eviction_keep_managed_fields() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let server = start().await;
    let created = server.post(PODS, &pod("p")).await.expect("create");
    let owners = &created["metadata"]["managedFields"];
    assert!(owners.is_array());
    for (part, body, sign) in [
        ("binding", json!({"metadata": {"name": "p"}, "target": {"name": "n"}}), "PodScheduled"),
        (
            "eviction",
            json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}}),
            "DisruptionTarget",
        ),
    ] {
        server.post(&format!("{PODS}/p/{part}"), &body).await.expect(part);
        let now = server.get(&format!("{PODS}/p")).await.expect("get");
        assert!(now["status"].to_string().contains(sign), "{now}");
        assert_eq!(&now["metadata"]["managedFields"], owners);
    }
}

#[tokio::test]
async fn updating_an_informers_copy_without_managed_fields_keeps_the_stored_managed_fields() {
    let server = start().await;
    for name in ["wanted", "other"] {
        server.post(&format!("{MAPS}?fieldManager=first"), &map(name, "1")).await.expect("create");
    }
    let informers = Informers::new(server.api.backend());
    let informer = informers.named::<ConfigMap>("wanted");
    informer.wait_synced().await;
    assert_eq!(informer.count(), 1);
    let mut known = ConfigMap::clone(&informer.get(&ObjectKey::new("default", "wanted")).expect("known"));
    assert_eq!(known.metadata.managed_fields, None);
    known.immutable = Some(true);
    let client = Client::new(server.api.backend(), User::component("test"));
    client.update(&known).await.expect("update");
    let now = server.get(&format!("{MAPS}/wanted")).await.expect("get");
    let owners = &now["metadata"]["managedFields"];
    assert_eq!(owners[0]["manager"], "first");
    assert_eq!(owners[1]["fieldsV1"], json!({"f:immutable": {}}));
}

#[tokio::test]
async fn in_process_watch_receives_only_the_secrets_that_match_its_field_selector() {
    const SECRETS: &str = "/api/v1/namespaces/default/secrets";
    let server = start().await;
    let watch = server.api.backend().watch_matching("", "secrets", "type=example.com/wanted");
    let mut watch = watch.expect("a watch");
    assert!(matches!(watch.next().await, Some(RawEvent::Synced)));
    let data = json!({"large": "QUFB".repeat(30_000)});
    for name in ["other", "wanted"] {
        let secret = json!({"metadata": {"name": name}, "type": format!("example.com/{name}"), "data": data});
        server.post(SECRETS, &secret).await.expect("create");
    }
    let Some(RawEvent::Applied { json }) = watch.next().await else {
        panic!("the creation was not reported");
    };
    let seen: serde_json::Value = serde_json::from_slice(&json).expect("JSON");
    assert_eq!(seen["metadata"]["name"], "wanted");
    assert_eq!(seen["data"], data);
}

#[tokio::test]
async fn a_key_reserved_by_serde_json_is_stored_as_plain_data() {
    const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
    const KEY: &str = "$serde_json::private::RawValue";
    let server = start().await;
    let client = Client::new(server.api.backend(), User::component("test"));
    let object = json!({"metadata": {"name": "r"}, "revision": 1, "data": {KEY: "no JSON"}});
    for (verb, name, media_type, body) in [
        (Verb::Post, "", "application/json", object),
        (Verb::Patch, "/r", "application/merge-patch+json", json!({"revision": 2})),
    ] {
        let path = format!("{REVISIONS}{name}");
        client.raw(verb, path, media_type, body.to_string().into()).await.expect(media_type);
    }
    for accept in ["application/yaml", "application/json;as=Table;v=v1;g=meta.k8s.io"] {
        for name in ["", "/r"] {
            let request = format!("GET {REVISIONS}{name}?includeObject=Object HTTP/1.0\r\nAccept: {accept}\r\n\r\n");
            let (mut response, mut stream) = server.http(&request).await;
            stream.read_to_string(&mut response).await.expect("read");
            assert!(response.contains(KEY), "{response}");
        }
    }
}

#[tokio::test]
async fn status_update_of_a_deployment_or_replica_set_keeps_its_pod_template() {
    let server = start().await;
    let labels = json!({"app": "a"});
    let template = json!({"metadata": {"labels": labels}, "spec": pod("p")["spec"]});
    let new = json!({"metadata": {"name": "a"}, "spec": {"selector": {"matchLabels": labels}, "template": template}});
    for plural in ["deployments", "replicasets"] {
        let path = format!("/apis/apps/v1/namespaces/default/{plural}");
        let created = server.post(&path, &new).await.expect("create");
        let path = format!("{path}/a/status");
        let mut changed = created.clone();
        changed["status"]["replicas"] = 1.into();
        changed["spec"]["template"]["spec"]["hostname"] = "other".into();
        let put = server.put(&path, &changed).await.expect("put");
        let patch = json!({"status": {"replicas": 2}});
        let patched = server.merge(&path, &patch).await.expect("patch");
        assert_eq!(server.merge(&path, &patch).await.expect("again"), patched);
        for (object, replicas) in [(put, 1), (patched, 2)] {
            assert_eq!(object["status"]["replicas"], replicas);
            assert_eq!(object["spec"].to_string(), created["spec"].to_string());
        }
    }
}

#[tokio::test]
async fn watchers_learn_that_a_running_pod_was_deleted_by_force() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let server = start().await;
    let mut running = pod("running");
    running["spec"]["nodeName"] = "n".into();
    server.post(PODS, &running).await.expect("created");
    let last = server.post(PODS, &pod("unbound")).await.expect("created");
    for name in ["running", "unbound"] {
        server.delete(&format!("{PODS}/{name}"), &json!({"gracePeriodSeconds": 0})).await.expect("deleted");
    }
    let query = format!("resourceVersion={}", last["metadata"]["resourceVersion"].as_str().expect("a version"));
    let seen = events(&server, PODS, &query, async {}).await;
    let seen = seen.iter().map(|event| {
        let metadata = &event["object"]["metadata"];
        json!([event["type"], metadata["name"], metadata["deletionGracePeriodSeconds"]])
    });
    let expected = json!([["MODIFIED", "running", 0], ["DELETED", "running", 0], ["DELETED", "unbound", null]]);
    assert_eq!(json!(Vec::from_iter(seen)), expected);
}

#[tokio::test]
async fn forced_deletion_removes_a_running_pod_that_the_store_cannot_write_again() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    const MAX_REQUEST_BYTES: usize = 50_000;
    let first = start().await;
    let mut large = pod("large");
    large["spec"]["nodeName"] = "n".into();
    large["metadata"]["annotations"] = json!({"text": "x".repeat(MAX_REQUEST_BYTES)});
    first.post(PODS, &large).await.expect("created");
    let (revision, entries) = first.store.entries();
    let server = start_over(MemoryStore::with_entries(revision, entries, MAX_REQUEST_BYTES), |_| Vec::new()).await;
    let path = format!("{PODS}/large");
    assert_eq!(server.delete(&path, &json!({"gracePeriodSeconds": 30})).await.expect_err("too large").code, 413);
    server.delete(&path, &json!({"gracePeriodSeconds": 0})).await.expect("deleted");
    assert!(server.get(&path).await.expect_err("gone").is_not_found());
}

#[tokio::test]
async fn escapes_of_json_do_not_count_against_the_size_of_an_object() {
    let server = start_over(MemoryStore::with_entries(1, Vec::new(), 1536 << 10), |_| Vec::new()).await;
    let text = "\"".repeat(1_000_000);
    server.post(MAPS, &json!({"metadata": {"name": "m"}, "data": {"a": text}})).await.expect("created");
    let changed = server.merge(&format!("{MAPS}/m"), &json!({"data": {"b": "1"}})).await.expect("changed");
    assert!(changed["data"]["a"] == text);
}

/// Cluster API repairs an object without managers in this way, and waits until it reads its entry back.
#[tokio::test]
async fn managers_that_a_client_writes_to_an_object_without_managers_are_stored() {
    let server = start().await;
    server.post(MAPS, &json!({"metadata": {"name": "m"}, "data": {"a": "1"}})).await.expect("created");
    let path = format!("{MAPS}/m");
    let cleared = server.merge(&path, &json!({"metadata": {"managedFields": [{}]}})).await.expect("cleared");
    assert_eq!(cleared["metadata"].get("managedFields"), None);
    let untracked = server.merge(&path, &json!({"data": {"a": "2"}})).await.expect("changed");
    assert_eq!(untracked["metadata"].get("managedFields"), None);

    let entry = json!({"manager": "repair", "operation": "Apply", "apiVersion": "v1", "fieldsType": "FieldsV1",
        "fieldsV1": {"f:data": {"f:a": {}}}});
    server.merge(&path, &json!({"metadata": {"managedFields": [entry]}})).await.expect("repaired");
    let stored = server.get(&path).await.expect("it exists");
    assert_eq!(stored["metadata"]["managedFields"][0]["manager"], "repair", "{stored}");
}

#[tokio::test]
async fn binding_or_eviction_that_names_another_namespace_is_rejected() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let server = start().await;
    server.post(PODS, &pod("p")).await.expect("create");
    let metadata = json!({"name": "p", "namespace": "other"});
    for (part, body) in [
        ("binding", json!({"metadata": metadata, "target": {"name": "n"}})),
        ("eviction", json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata})),
    ] {
        assert_eq!(server.post(&format!("{PODS}/p/{part}"), &body).await.expect_err(part).code, 400);
    }
}

#[tokio::test]
async fn object_of_any_depth_is_either_rejected_or_can_be_listed_and_changed() {
    const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
    const TREES: &str = "/apis/example.com/v1/namespaces/default/trees";
    let server = start().await;
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let crd = json!({"metadata": {"name": "trees.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced",
        "names": {"plural": "trees", "kind": "Tree"}, "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    super::custom::define(&server, &crd).await;
    for levels in 110..127 {
        let name = format!("n{levels}");
        let deep = (0..levels).fold(json!("}]"), |below, _| json!({"a": below}));
        let tree = json!({"apiVersion": "example.com/v1", "kind": "Tree", "metadata": {"name": name}, "spec": deep});
        let revision = json!({"metadata": {"name": name}, "revision": 1, "data": deep});
        for (path, object) in [(TREES, tree), (REVISIONS, revision)] {
            match server.post(path, &object).await {
                Ok(_) => {
                    let label = json!({"metadata": {"labels": {"a": "b"}}});
                    server.merge(&format!("{path}/{name}"), &label).await.expect("patch");
                }
                Err(status) => assert!(levels > 112 && status.message.contains("too deeply"), "{levels}: {status}"),
            }
            server.get(path).await.expect("list");
        }
    }
}
