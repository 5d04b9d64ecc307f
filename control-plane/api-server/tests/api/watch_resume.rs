//! Tests that a watch can resume from any revision that the store still has, even if the watch cache has dropped it.

use api_server::Store;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use crate::custom::{CRDS, GADGETS, define, gadget, gadgets, until};
use crate::server::{Server, start};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Watches a collection for two seconds, runs `meanwhile` while the watch is open, and returns the events.
pub(super) async fn events(
    server: &Server,
    path: &str,
    query: &str,
    meanwhile: impl Future<Output = ()>,
) -> Vec<Value> {
    let request =
        format!("GET {path}?watch=1&timeoutSeconds=2&{query} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    let (_, mut stream) = server.http(&request).await;
    meanwhile.await;
    let mut body = String::new();
    stream.read_to_string(&mut body).await.expect("the body");
    let lines = body.lines().filter(|line| line.starts_with('{'));
    lines.map(|line| serde_json::from_str(line).expect("an event")).collect()
}

/// Watches ConfigMaps from the resourceVersion `from`. Returns each event as its type and its object's name or error code.
async fn watched(server: &Server, from: &str, meanwhile: impl Future<Output = ()>) -> Vec<String> {
    let query = format!("labelSelector=app%3Dweb&resourceVersion={from}");
    let show = |event: &Value| {
        let about = event["object"].get("code").unwrap_or(&event["object"]["metadata"]["name"]);
        format!("{} {about}", event["type"]).replace('"', "")
    };
    events(server, MAPS, &query, meanwhile).await.iter().map(show).collect()
}

#[tokio::test]
async fn large_writes_to_other_objects_do_not_expire_a_watch() {
    let server = start().await;
    let create = async |name: &str| {
        let map = json!({"metadata": {"name": name, "labels": {"app": "web"}}});
        server.post(MAPS, &map).await.expect("created")
    };
    create("relabelled").await;
    let listed = create("deleted").await;
    let from = listed["metadata"]["resourceVersion"].as_str().expect("a version");
    create("early").await;
    let relabel = json!({"metadata": {"labels": {"app": "db"}}});
    server.merge(&format!("{MAPS}/relabelled"), &relabel).await.expect("changed");
    server.delete(&format!("{MAPS}/deleted"), &Value::Null).await.expect("deleted");
    let large = json!({"metadata": {"name": "large"}, "data": {"all": "x".repeat(900_000)}});
    server.post(MAPS, &large).await.expect("created");
    for round in 0..10 {
        let patch = json!({"data": {"round": round.to_string()}});
        server.merge(&format!("{MAPS}/large"), &patch).await.expect("changed");
    }
    create("late").await;

    let events = watched(&server, from, async { drop(create("live").await) }).await;
    let expected = ["ADDED early", "DELETED relabelled", "DELETED deleted", "ADDED late", "ADDED live"];
    assert_eq!(events, expected);

    let newest = server.store.read_index().await.expect("a revision");
    server.store.compact(newest).await.expect("compacted");
    assert_eq!(watched(&server, from, async {}).await, ["ERROR 410"]);
}

/// client-go skips an event of another version, so its informer would keep the deleted object for ever.
#[tokio::test]
async fn replayed_deletion_of_a_custom_resource_has_the_current_version_and_defaults_of_its_crd() {
    const OLD_GADGETS: &str = "/apis/example.com/v1beta1/namespaces/default/gadgets";
    let server = start().await;
    let mut old_crd = gadgets();
    old_crd["spec"]["versions"][0]["storage"] = false.into();
    old_crd["spec"]["versions"][1]["storage"] = true.into();
    define(&server, &old_crd).await;
    let mut old = gadget("old", json!({}));
    old["apiVersion"] = "example.com/v1beta1".into();
    server.post(OLD_GADGETS, &old).await.expect("created");

    let mut versions = gadgets()["spec"]["versions"].take();
    versions[1]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["color"]["default"] = "red".into();
    let upgrade = json!({"spec": {"versions": versions}});
    server.merge(&format!("{CRDS}/gadgets.example.com"), &upgrade).await.expect("changed");
    let path = format!("{GADGETS}/old");
    until(&server, &path, |found| found.as_ref().is_ok_and(|old| old["spec"]["color"] == "red")).await;
    let large = server.post(GADGETS, &gadget("large", json!({"color": "blue"}))).await.expect("created");
    let from = large["metadata"]["resourceVersion"].as_str().expect("a version");

    server.delete(&path, &Value::Null).await.expect("deleted");
    for round in 0..10 {
        let patch = json!({"spec": {"extra": round.to_string().repeat(900_000)}});
        server.merge(&format!("{GADGETS}/large"), &patch).await.expect("changed");
    }
    let query = format!("fieldSelector=spec.color%3Dred&resourceVersion={from}");
    let seen = events(&server, GADGETS, &query, async {}).await;
    assert_eq!(seen.len(), 1, "{seen:?}");
    assert_eq!(seen[0]["type"], "DELETED");
    assert_eq!(seen[0]["object"]["apiVersion"], "example.com/v1");
    assert_eq!(seen[0]["object"]["spec"], json!({"color": "red", "size": 3}));
}

#[tokio::test]
async fn large_events_keep_their_place_among_the_small_ones_that_are_sent_together() {
    let server = start().await;
    for (name, bytes) in [("a", 1), ("b", 50_000), ("c", 50_000), ("d", 1), ("e", 1), ("f", 50_000)] {
        let map = json!({"metadata": {"name": name, "labels": {"app": "web"}}, "data": {"all": "x".repeat(bytes)}});
        server.post(MAPS, &map).await.expect("created");
    }
    assert_eq!(
        watched(&server, "", async {}).await,
        ["ADDED a", "ADDED b", "ADDED c", "ADDED d", "ADDED e", "ADDED f"]
    );
}
