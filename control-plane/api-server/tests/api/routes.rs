//! Tests the URL paths at which each built-in kind is served, in every version.

use api_client::Verb;
use api_machinery::{Kind, KindTable};
use api_server::MemoryStore;
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::server::{start, start_at};

const VERBS: [Verb; 5] = [Verb::Get, Verb::Post, Verb::Put, Verb::Patch, Verb::Delete];
const NO_ROUTE: (u16, &str) = (404, "the server could not find the requested resource");

fn root(kind: &Kind, version: &str) -> String {
    match kind.group.as_ref() {
        "" => format!("/api/{version}"),
        group => format!("/apis/{group}/{version}"),
    }
}

/// Returns request paths that use the wrong scope for the kind: without a namespace for a namespaced kind, and with one for a
/// cluster-scoped kind. A permission in the namespace `mm`, or for an object named `mm`, must not make these paths usable.
fn wrong_paths(kind: &Kind, root: &str) -> Vec<String> {
    let plural = &kind.plural;
    let object = if kind.namespaced { format!("{plural}/mm") } else { format!("namespaces/mm/{plural}/mm") };
    let mut paths = vec![format!("{root}/{object}"), format!("{root}/watch/{object}")];
    let parts = kind.subresources.iter();
    paths.extend(parts.map(|part| format!("{root}/{object}/{}", part.name)));
    if !kind.namespaced {
        paths.push(format!("{root}/namespaces/mm/{plural}"));
        paths.push(format!("{root}/watch/namespaces/mm/{plural}"));
    }
    paths
}

#[tokio::test]
async fn each_kind_is_served_at_its_correct_url_paths_and_at_no_others() {
    let server = start().await;
    let ask = async |verb: Verb, path: &str| {
        let outcome = server.raw(verb, path, "application/json", "{}".into());
        let refused = outcome.await.err();
        refused.map_or((200, String::new()), |status| (status.code, status.message))
    };
    let mut kinds = 0;
    for kind in KindTable::of(Features::NEWEST).iter() {
        for version in &kind.versions {
            let root = root(kind, version);
            for path in wrong_paths(kind, &root) {
                for verb in VERBS {
                    let (code, message) = ask(verb, &path).await;
                    assert_eq!((code, message.as_str()), NO_ROUTE, "{verb:?} {path}");
                }
            }
            let place = if kind.namespaced { "namespaces/mm/" } else { "" };
            let path = format!("{root}/{place}{}", kind.plural);
            let (_, message) = ask(Verb::Get, &path).await;
            assert_ne!(message, NO_ROUTE.1, "{path}");
        }
        kinds += 1;
    }
    assert!(kinds > 50, "the table has {kinds} kinds");
}

#[tokio::test]
async fn delete_with_an_empty_segment_or_a_mistyped_option_is_rejected_for_each_kind() {
    let server = start().await;
    let mistyped = json!({"dryRun": "All", "gracePeriodSeconds": "1", "orphanDependents": "true", "propagationPolicy": 1, "preconditions": "u"});
    let code = async |path: &str, options: &Value| server.delete(path, options).await.err().map(|status| status.code);
    let kept = server.post("/api/v1/namespaces", &json!({"metadata": {"name": "services"}})).await.expect("created");
    for kind in KindTable::of(Features::NEWEST).iter() {
        for version in &kind.versions {
            let (root, plural) = (root(kind, version), &kind.plural);
            let place = if kind.namespaced { "namespaces/services/" } else { "" };
            let all = format!("{root}/{place}{plural}");
            for path in [
                format!("{root}/namespaces//{plural}"),
                format!("{root}/namespaces//{plural}/services"),
                format!("{all}//services"),
            ] {
                assert_eq!(code(&path, &Value::Null).await, Some(400), "{path}");
            }
            for path in [format!("{all}/services"), all] {
                let can_delete = code(&path, &json!({"dryRun": ["All"]})).await != Some(405);
                for (name, value) in mistyped.as_object().expect("an object") {
                    let expected = if can_delete { 400 } else { 405 };
                    assert_eq!(code(&path, &json!({name: value})).await, Some(expected), "{path} {name}");
                }
            }
        }
    }
    assert_eq!(server.get("/api/v1/namespaces/services").await.expect("kept"), kept);
}

#[tokio::test]
async fn delete_without_a_body_takes_its_preconditions_from_the_query() {
    let server = start().await;
    let all = "/api/v1/namespaces/default/configmaps";
    for field in ["uid", "resourceVersion"] {
        let created = server.post(all, &json!({"metadata": {"name": "a"}})).await.expect("created");
        for (value, expected) in [("1", Some(409)), (created["metadata"][field].as_str().expect("set"), None)] {
            let outcome = server.delete(&format!("{all}/a?{field}={value}"), &Value::Null).await;
            assert_eq!(outcome.err().map(|status| status.code), expected, "{field}");
        }
    }
}

#[tokio::test]
async fn delete_with_a_body_of_another_kind_is_rejected() {
    let server = start().await;
    let all = "/api/v1/namespaces/default/configmaps";
    let created = server.post(all, &json!({"metadata": {"name": "a"}})).await.expect("created");
    for path in [all.to_owned(), format!("{all}/a")] {
        assert_eq!(server.delete(&path, &created).await.err().map(|status| status.code), Some(400), "{path}");
    }
    server.delete(&format!("{all}/a"), &json!({"kind": "DeleteOptions"})).await.expect("still there");
}

#[tokio::test]
async fn unknown_resource_outside_the_built_in_apis_is_plain_text_before_kubernetes_1_38() {
    for (version, is_text) in [(KubernetesVersion::V1_37, true), (KubernetesVersion::V1_38, false)] {
        let server = start_at(version, &MemoryStore::default()).await;
        for (path, is_text) in [("/apis/a.example/v1/things", is_text), ("/apis/apps/v1/things", false)] {
            let (head, _) = server.http(&format!("GET {path} HTTP/1.1\r\nhost: a\r\n\r\n")).await;
            assert!(head.starts_with("HTTP/1.1 404 "), "{head}");
            assert_eq!(head.contains("text/plain"), is_text, "{version} {path}");
        }
    }
}

#[tokio::test]
async fn created_object_of_a_built_in_kind_begins_with_its_kind() {
    let server = start().await;
    let map = json!({"apiVersion": "v1", "metadata": {"name": "a"}, "kind": "ConfigMap"});
    let created = server.post("/api/v1/namespaces/default/configmaps", &map).await.expect("created");
    assert!(created.to_string().starts_with(r#"{"kind":"ConfigMap","apiVersion":"v1","#), "{created}");
}

#[tokio::test]
async fn discovery_refuses_a_client_that_accepts_only_a_form_that_is_not_served() {
    let server = start().await;
    let beta = "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";
    for (accept, code) in [(beta.to_owned(), 406), (format!("{beta},application/json"), 200)] {
        let (head, _) = server.http(&format!("GET /apis HTTP/1.1\r\nhost: a\r\naccept: {accept}\r\n\r\n")).await;
        assert!(head.starts_with(&format!("HTTP/1.1 {code} ")), "{head}");
    }
}
