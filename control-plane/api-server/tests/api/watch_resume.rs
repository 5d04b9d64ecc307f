//! Tests that a watch can resume from any revision that the store still has, even if the watch cache has dropped it.

use api_server::Store;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use crate::server::{Server, start};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Watches from the resourceVersion `from`, and runs `meanwhile` while the watch is open. Returns each event as its type and its object's
/// name or error code.
async fn watched(server: &Server, from: &str, meanwhile: impl Future<Output = ()>) -> Vec<String> {
    let query = format!("watch=1&labelSelector=app%3Dweb&timeoutSeconds=2&resourceVersion={from}");
    let (_, mut stream) =
        server.http(&format!("GET {MAPS}?{query} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await;
    meanwhile.await;
    let mut body = String::new();
    stream.read_to_string(&mut body).await.expect("the body");
    let events = body.lines().filter(|line| line.starts_with('{'));
    let show = |line| {
        let event: Value = serde_json::from_str(line).expect("an event");
        let about = event["object"].get("code").unwrap_or(&event["object"]["metadata"]["name"]);
        format!("{} {about}", event["type"]).replace('"', "")
    };
    events.map(show).collect()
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
