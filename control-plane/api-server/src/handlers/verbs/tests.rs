//! Tests what users with few permissions can do through the handlers of the API verbs, such as update and patch.

use api_client::Verb;
use features::Features;
use serde_json::{Value, json};

use crate::testing::cluster::{APPLY, Cluster, JSON, MERGE, STRATEGIC};

const POD: &str = "/api/v1/namespaces/default/pods/p";

fn object(kind: &str, version: &str, spec: Value) -> Value {
    let mut object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": "p"}});
    for (field, value) in spec.as_object().into_iter().flatten() {
        object[field] = value.clone();
    }
    object
}

fn pod() -> Value {
    let spec = json!({"containers": [{"name": "c", "image": "i"}]});
    object("Pod", "v1", json!({"spec": spec}))
}

#[tokio::test]
async fn update_or_patch_permission_does_not_allow_creating_an_object() {
    let cluster = Cluster::start().await;
    let rbac = "rbac.authorization.k8s.io";
    let put = [
        ("coordination.k8s.io", "leases", object("Lease", "coordination.k8s.io/v1", json!({}))),
        ("", "services", object("Service", "v1", json!({"spec": {"ports": [{"port": 80}]}}))),
        (rbac, "roles", object("Role", "rbac.authorization.k8s.io/v1", json!({}))),
    ];
    let applied = [("", "secrets", object("Secret", "v1", json!({}))), ("", "pods", pod())];
    let put = put.map(|row| (Verb::Put, JSON, row));
    let applied = applied.map(|row| (Verb::Patch, APPLY, row));
    for (verb, media, (group, plural, object)) in put.into_iter().chain(applied) {
        let user = format!("writer-of-{plural}");
        cluster.grant(&user, &["get", "update", "patch"], group, &[plural]).await;
        let version = object["apiVersion"].as_str().expect("version");
        let root = if group.is_empty() { "api" } else { "apis" };
        let path = format!("/{root}/{version}/namespaces/default/{plural}/p?fieldManager=m");
        let (code, message) = cluster.by(&user, verb, &path, media, &object).await.expect_err(plural);
        assert_eq!(code, 403, "{plural}: {message}");
        assert!(message.contains(&format!("cannot create resource {plural:?}")), "{message}");
        cluster.grant(&user, &["create"], group, &[plural]).await;
        let created = cluster.by(&user, verb, &path, media, &object).await;
        assert_eq!(created.expect(plural)["metadata"]["name"], "p");
    }
}

#[tokio::test]
async fn a_request_to_a_subresource_never_creates_a_missing_object() {
    let cluster = Cluster::start().await;
    let kinds = api_machinery::KindTable::of(Features::NEWEST);
    let mut tried = 0;
    for kind in kinds.iter().filter(|kind| kind.is_stored()) {
        let version = kind.api_version(&kind.versions[0]);
        let root = if kind.group.is_empty() { "api" } else { "apis" };
        let namespace = if kind.namespaced { "/namespaces/default" } else { "" };
        for subresource in &kind.subresources {
            if subresource.name == "proxy" {
                continue;
            }
            let plural = &kind.plural;
            let path = format!("/{root}/{version}{namespace}/{plural}/p/{}?fieldManager=m", subresource.name);
            let of_kind = subresource.group.is_none() && subresource.kind == kind.kind;
            let object = if !of_kind {
                object("Scale", "autoscaling/v1", json!({"spec": {"replicas": 1}}))
            } else if kind.kind == "Pod" {
                pod()
            } else {
                object(&kind.kind, &version, json!({}))
            };
            let variants = [
                (Verb::Put, JSON, "update"),
                (Verb::Patch, MERGE, "patch"),
                (Verb::Patch, STRATEGIC, "patch"),
                (Verb::Patch, APPLY, "patch"),
            ];
            for (verb, media, name) in variants {
                if subresource.verbs.iter().all(|offered| offered.as_str() != name) {
                    continue;
                }
                tried += 1;
                let outcome = cluster.ask(verb, &path, media, &object).await;
                assert_eq!(outcome.expect_err(&path).0, 404, "{path}");
            }
        }
    }
    assert!(tried > 40, "{tried}");
    assert_eq!(cluster.ask(Verb::Get, POD, JSON, &Value::Null).await.expect_err("none").0, 404);
}

#[tokio::test]
async fn delete_returns_the_object_or_a_status_as_upstream_does() {
    let cluster = Cluster::start().await;
    let class = object("StorageClass", "storage.k8s.io/v1", json!({"provisioner": "example.com/p"}));
    let map = object("ConfigMap", "v1", json!({}));
    for (path, object, expect) in [
        ("/apis/storage.k8s.io/v1/storageclasses", class, "StorageClass"),
        ("/api/v1/namespaces/default/configmaps", map, "Status"),
    ] {
        cluster.post(path, &object).await;
        let path = format!("{path}/p");
        let response = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
        assert_eq!(response.expect("deleted")["kind"], expect);
    }
}

#[tokio::test]
async fn empty_namespace_in_a_path_lists_all_namespaces_and_deletes_nothing() {
    let cluster = Cluster::start().await;
    let namespace = cluster.post("/api/v1/namespaces", &json!({"metadata": {"name": "pods"}})).await;
    cluster.post("/api/v1/namespaces/default/pods", &pod()).await;
    for rest in ["/pods", "/pods/p", "default/pods//p"] {
        let path = format!("/api/v1/namespaces/{rest}");
        let outcome = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
        assert_eq!(outcome.expect_err(&path).0, 400, "{path}");
    }
    assert_eq!(cluster.get("/api/v1/namespaces/pods").await, namespace);
    assert_eq!(cluster.get("/api/v1/namespaces//pods").await["items"][0]["metadata"]["name"], "p");
}

#[tokio::test]
async fn escalate_permission_for_a_named_role_allows_creating_it_by_an_apply() {
    let cluster = Cluster::start().await;
    let group = "rbac.authorization.k8s.io";
    let version = format!("{group}/v1");
    let base = format!("/apis/{version}/namespaces/default");
    let rule = json!({"verbs": ["escalate"], "apiGroups": [group], "resources": ["roles"], "resourceNames": ["p"]});
    cluster.post(&format!("{base}/roles"), &json!({"metadata": {"name": "e"}, "rules": [rule]})).await;
    let binding = json!({"roleRef": {"kind": "Role", "name": "e"}, "subjects": [{"kind": "User", "name": "u"}]});
    cluster.post(&format!("{base}/rolebindings"), &object("RoleBinding", &version, binding)).await;
    cluster.grant("u", &["create", "patch"], group, &["roles"]).await;
    let wanted = json!({"rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}]});
    let wanted = object("Role", &version, wanted);
    let posted = cluster.by("u", Verb::Post, &format!("{base}/roles"), JSON, &wanted).await;
    assert_eq!(posted.expect_err("the URL has no name").0, 403);
    let applied = cluster.by("u", Verb::Patch, &format!("{base}/roles/p?fieldManager=m"), APPLY, &wanted).await;
    assert_eq!(applied.expect("created")["rules"], wanted["rules"]);
}

#[tokio::test]
async fn query_of_a_proxied_request_is_not_parsed_as_list_options() {
    let cluster = Cluster::start().await;
    let outcome = cluster.ask(Verb::Get, &format!("{POD}/proxy/?limit=all"), JSON, &Value::Null).await;
    assert_eq!(outcome, Err((404, r#"pods "p" not found"#.to_owned())));
}
