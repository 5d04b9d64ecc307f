//! Tests writes to objects that are already deleted, or that the write itself deletes.

use api_client::Verb;
use serde_json::{Value, json};

use crate::cluster::APPLY;
use crate::server::start;

#[tokio::test]
async fn an_update_with_a_uid_does_not_recreate_a_deleted_object() {
    let server = start().await;
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    let path = format!("{bindings}/guest?fieldManager=test");
    let mut binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
        "metadata": {"name": "guest"}, "roleRef": {"kind": "ClusterRole", "name": "edit"},
    });
    let copy = server.post(bindings, &binding).await.expect("created");
    server.delete(&path, &Value::Null).await.expect("deleted");

    let updated = server.put(&path, &copy).await.expect_err("stale");
    assert_eq!(updated.code, 409);
    assert!(updated.message.contains("Precondition failed: UID in precondition"));
    binding["metadata"]["uid"] = copy["metadata"]["uid"].clone();
    let applied = server.raw(Verb::Patch, &path, APPLY, binding.to_string());
    let applied = applied.await.expect_err("stale");
    assert_eq!(applied.code, 409);
    assert!(applied.message.contains("uid mismatch"), "{applied}");
    assert!(server.get(&path).await.expect_err("gone").is_not_found());

    binding["metadata"] = json!({"name": "guest"});
    server.put(&path, &binding).await.expect("created without a uid");
}

#[tokio::test]
async fn the_write_that_removes_the_last_finalizer_returns_the_written_object() {
    let server = start().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    let path = format!("{maps}/held");
    let held = json!({"metadata": {"name": "held", "finalizers": ["example.com/hold"]}});
    server.post(maps, &held).await.expect("created");
    server.delete(&path, &Value::Null).await.expect("marked");
    let patch = json!({"metadata": {"finalizers": null}, "data": {"last": "word"}});
    for query in ["?dryRun=All", ""] {
        let written = server.merge(&format!("{path}{query}"), &patch).await.expect("patched");
        assert_eq!(written["metadata"]["finalizers"], Value::Null);
        assert_eq!(written["data"]["last"], "word");
        assert_eq!(server.get(&path).await.is_ok(), !query.is_empty());
    }
}
