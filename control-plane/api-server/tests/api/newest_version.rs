//! Tests the behavior that the API server has only in the newest Kubernetes version, and how it serves stored objects after the version is
//! lowered.

use api_client::Verb;
use api_server::{MemoryStore, Op, Store, Txn};
use features::KubernetesVersion;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use crate::server::start_at;
use crate::{MAPS, map};

#[tokio::test]
async fn unsafe_delete_is_allowed_only_for_an_unreadable_object() {
    let store = MemoryStore::default();
    let server = start_at(KubernetesVersion::NEWEST, &store).await;
    let key = "/registry/configmaps/default/broken";
    let put = Op::Put { key: key.into(), value: "no object".into(), lease: 0 };
    let txn = Txn { then: vec![put], ..Txn::default() };
    store.txn(txn).await.expect("stored");
    let is_stored = async || store.get(key.as_bytes()).await.expect("read").0.is_some();
    server.post(MAPS, &map("intact", "")).await.expect("created");
    let delete = async |name: &str, mut options: Value| {
        options["ignoreStoreReadErrorWithClusterBreakingPotential"] = true.into();
        let outcome = server.delete(&format!("{MAPS}{name}"), &options).await;
        outcome.map_or_else(|status| status.code, |_| 200)
    };
    assert_eq!(delete("/intact", json!({})).await, 409);
    assert_eq!(delete("/missing", json!({})).await, 404);
    assert_eq!(delete("", json!({})).await, 422);
    assert_eq!(delete("/broken", json!({"gracePeriodSeconds": 0})).await, 422);
    assert_eq!(delete("/broken", json!({"dryRun": ["All"]})).await, 200);
    assert!(is_stored().await);
    assert_eq!(delete("/broken", json!({})).await, 200);
    assert!(!is_stored().await);
    server.post(MAPS, &map("broken", "")).await.expect("the name is free");
}

#[tokio::test]
async fn watch_response_is_compressed_only_if_it_begins_with_initial_events() {
    let server = start_at(KubernetesVersion::NEWEST, &MemoryStore::default()).await;
    let list = "&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    for (query, coding, expected) in [(list, "gzip", true), (list, "identity", false), ("", "gzip", false)] {
        let request = format!("GET {MAPS}?watch=true{query} HTTP/1.1\r\nHost: a\r\nAccept-Encoding: {coding}\r\n\r\n");
        let head = server.http(&request).await.0.to_lowercase();
        assert!(head.starts_with("http/1.1 200"), "{head}");
        assert_eq!(head.contains("content-encoding: gzip"), expected, "{head}");
    }
}

#[tokio::test]
async fn field_of_a_disabled_feature_is_dropped_without_an_error() {
    let server = start_at(KubernetesVersion::V1_37, &MemoryStore::default()).await;
    let mut pod = crate::pod("p");
    pod["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {"mode": 448}}]);
    let path = "/api/v1/namespaces/default/pods?fieldValidation=Strict";
    let created = server.post(path, &pod).await.expect("created");
    assert_eq!(created["spec"]["volumes"][0]["emptyDir"], json!({}));
}

#[tokio::test]
async fn strict_patch_succeeds_on_an_object_stored_with_a_field_of_a_later_kubernetes_version() {
    const NODES: &str = "/apis/storage.k8s.io/v1/csinodes";
    let store = MemoryStore::default();
    let later = start_at(KubernetesVersion::V1_37, &store).await;
    let node = json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": {"name": "n"}, "spec": {"drivers": []}});
    assert_eq!(later.post(NODES, &node).await.expect("created")["status"], json!({}));
    let lowered = start_at(KubernetesVersion::V1_36, &store).await;
    let path = format!("{NODES}/n?fieldValidation=Strict");
    let patch = json!({"metadata": {"labels": {"a": "b"}}}).to_string();
    let patched = lowered.raw(Verb::Patch, &path, "application/merge-patch+json", patch);
    assert_eq!(patched.await.expect("patched").get("status"), None);
}

#[tokio::test]
async fn get_with_an_invalid_resource_version_is_a_bad_request() {
    let server = start_at(KubernetesVersion::V1_37, &MemoryStore::default()).await;
    let outcome = server.get(&format!("{MAPS}/a?resourceVersion=x")).await;
    assert_eq!(outcome.expect_err("rejected").code, 400);
}

#[tokio::test]
async fn responses_to_delete_binding_and_eviction_have_a_resource_version() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    for (version, expected) in [(KubernetesVersion::V1_37, false), (KubernetesVersion::V1_38, true)] {
        let server = start_at(version, &MemoryStore::default()).await;
        server.post(MAPS, &map("a", "")).await.expect("created");
        let pod = server.post(PODS, &crate::pod("p")).await.expect("created");
        let binding =
            json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p"}, "target": {"name": "n"}});
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
        let answers = [
            server.delete(&format!("{MAPS}/a"), &json!({})).await,
            server.post(&format!("{PODS}/p/binding"), &binding).await,
            server.post(&format!("{PODS}/p/eviction"), &eviction).await,
        ];
        let revision = |object: &Value| object["metadata"]["resourceVersion"].as_str()?.parse::<u64>().ok();
        for answer in answers {
            let answer = answer.expect("accepted");
            assert_eq!(revision(&answer) > revision(&pod), expected, "{answer}");
        }
    }
}

#[tokio::test]
async fn list_at_resource_version_zero_ignores_its_limit() {
    let server = start_at(KubernetesVersion::NEWEST, &MemoryStore::default()).await;
    for name in ["a", "b"] {
        server.post(MAPS, &map(name, "")).await.expect("created");
    }
    for (query, is_paged) in [("limit=1", true), ("limit=1&resourceVersion=0", false)] {
        let list = server.get(&format!("{MAPS}?{query}")).await.expect("listed");
        assert_eq!(list["items"].as_array().expect("items").len() == 1, is_paged, "{query}");
    }
}

#[tokio::test]
async fn request_may_have_hundreds_of_headers() {
    let server = start_at(KubernetesVersion::NEWEST, &MemoryStore::default()).await;
    let headers = "X-Group: a\r\n".repeat(500);
    let (head, _) = server.http(&format!("GET {MAPS} HTTP/1.1\r\nHost: a\r\n{headers}\r\n")).await;
    assert!(head.to_lowercase().starts_with("http/1.1 200"), "{head}");
}

#[tokio::test]
async fn pod_with_an_http_probe_can_be_updated_after_the_version_was_raised_or_lowered() {
    const POD: &str = "/api/v1/namespaces/default/pods/p";
    const PROTOCOL: &str = "/spec/containers/0/livenessProbe/httpGet/protocol";
    let store = MemoryStore::default();
    let mut pod = crate::pod("p");
    pod["spec"]["containers"][0]["livenessProbe"] = json!({"httpGet": {"port": 80}});
    let first = start_at(KubernetesVersion::V1_37, &store).await;
    let mut pod = first.post("/api/v1/namespaces/default/pods", &pod).await.expect("created");
    let spec = pod["spec"].clone();
    for (version, expected) in [(KubernetesVersion::V1_38, Some(&json!("HTTP1"))), (KubernetesVersion::V1_37, None)] {
        // As a client whose types lack the field sends it.
        pod["spec"] = spec.clone();
        pod["metadata"]["labels"] = json!({"version": version});
        pod = start_at(version, &store).await.put(POD, &pod).await.expect("updated");
        assert_eq!((pod.pointer(PROTOCOL), &pod["metadata"]["generation"]), (expected, &json!(1)), "{version}");
    }
}

#[tokio::test]
async fn shards_divide_a_list_and_a_watch_among_themselves() {
    let store = MemoryStore::default();
    let server = start_at(KubernetesVersion::V1_38, &store).await;
    for number in 0..40 {
        server.post(MAPS, &map(&format!("m{number}"), "")).await.expect("created");
    }
    let names = |list: &Value| -> Vec<String> {
        list["items"].as_array().expect("a list").iter().map(|item| item["metadata"]["name"].to_string()).collect()
    };
    let query =
        |start: &str, end: &str| format!("shardSelector=shardRange(object.metadata.uid,%27{start}%27,%27{end}%27)");
    let lower = query("0x0000000000000000", "0x8000000000000000");
    let mut found = Vec::new();
    for shard in [&lower, &query("0x8000000000000000", "0x10000000000000000")] {
        let list = server.get(&format!("{MAPS}?{shard}")).await.expect("listed");
        assert!(list["metadata"]["shardInfo"]["selector"].as_str().is_some_and(|text| text.starts_with("shardRange(")));
        let watch = format!("GET {MAPS}?{shard}&watch=1&timeoutSeconds=1 HTTP/1.0\r\n\r\n");
        let mut events = String::new();
        server.http(&watch).await.1.read_to_string(&mut events).await.expect("the watch ends");
        assert_eq!(events.matches("\"ADDED\"").count(), names(&list).len());
        found.extend(names(&list));
    }
    found.sort();
    let all = names(&server.get(MAPS).await.expect("listed"));
    assert_eq!(found, all);
    assert_eq!(server.get(&format!("{MAPS}?shardSelector=x")).await.expect_err("rejected").code, 400);

    // Without `shardInfo`, a client knows that it must filter the list itself.
    let list = start_at(KubernetesVersion::V1_37, &store).await.get(&format!("{MAPS}?{lower}")).await.expect("listed");
    assert_eq!((names(&list), list["metadata"].get("shardInfo")), (all, None));
}
