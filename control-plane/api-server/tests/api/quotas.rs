//! Tests that quotas hold under concurrent writes on several servers, and that usage changes together with the objects.

use std::sync::Arc;

use api_machinery::{ObjectExt, Status};
use api_server::MemoryStore;
use futures::future::join_all;
use serde_json::{Value, json};

use crate::server::{Server, start, start_over};

const NAMESPACE: &str = "/api/v1/namespaces/default";

async fn servers(count: usize, hard: Value) -> Vec<Arc<Server>> {
    let store = MemoryStore::default();
    let mut servers = Vec::new();
    for _ in 0..count {
        let admission = |reader| vec![admission::resource_quota(reader)];
        servers.push(Arc::new(start_over(store.clone(), admission).await));
    }
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": hard}});
    let path = format!("{NAMESPACE}/resourcequotas");
    servers[0].post(&path, &quota).await.expect("a quota");
    for server in &servers {
        // A read waits until it is known there.
        let path = format!("{NAMESPACE}/resourcequotas/q");
        server.get(&path).await.expect("the quota");
    }
    servers
}

async fn used(server: &Server) -> Value {
    let path = format!("{NAMESPACE}/resourcequotas/q");
    server.get(&path).await.expect("the quota")["status"]["used"].clone()
}

fn pod(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "100m"}}}]}})
}

/// Returns the number of successful responses, and asserts that all others failed because a ResourceQuota was exceeded.
fn made(responses: Vec<Result<Value, Status>>) -> usize {
    let refused = responses.iter().filter_map(|response| response.as_ref().err());
    for status in refused {
        assert_eq!(status.code, 403, "{status:?}");
        assert!(status.message.contains("exceeded quota: q, "), "{status:?}");
    }
    responses.iter().filter(|response| response.is_ok()).count()
}

async fn fifty_at_once(masters: usize) {
    let servers = servers(masters, json!({"pods": "10", "requests.cpu": "5"})).await;
    let path = format!("{NAMESPACE}/pods");
    let creations = (0..50).map(|number| {
        let (server, path) = (servers[number % masters].clone(), path.clone());
        tokio::spawn(async move { server.post(&path, &pod(&format!("p{number}"))).await })
    });
    let responses = join_all(creations).await;
    let responses = responses.into_iter().map(|response| response.expect("no panic"));
    assert_eq!(made(responses.collect()), 10);
    let pods = servers[0].get(&path).await.expect("a list");
    assert_eq!(pods["items"].as_array().map(Vec::len), Some(10));
    let expect = json!({"pods": "10", "requests.cpu": "1"});
    assert_eq!(used(&servers[0]).await, expect);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_ten_of_fifty_creates_succeed_under_a_quota_of_ten() {
    fifty_at_once(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resource_quota_is_not_exceeded_by_concurrent_creates_on_three_api_servers() {
    fifty_at_once(3).await;
}

#[tokio::test]
async fn a_failed_write_consumes_no_quota() {
    let servers = servers(1, json!({"pods": "2", "requests.cpu": "5"})).await;
    let (server, path) = (&servers[0], format!("{NAMESPACE}/pods"));
    server.post(&path, &pod("a")).await.expect("made");
    let before = used(server).await;
    let again = server.post(&path, &pod("a")).await.expect_err("a conflict");
    assert_eq!(again.code, 409);
    let dry_run = format!("{path}?dryRun=All");
    server.post(&dry_run, &pod("b")).await.expect("it would be");
    assert_eq!(used(server).await, before);
    server.post(&path, &pod("b")).await.expect("there is room");
    assert_eq!(made(vec![server.post(&path, &pod("c")).await]), 0);
    // What has gone is found when it is needed.
    let (gone, at_once) = (format!("{path}/a"), json!({"gracePeriodSeconds": 0}));
    server.delete(&gone, &at_once).await.expect("deleted");
    server.post(&path, &pod("c")).await.expect("there is room");
}

#[tokio::test]
async fn updates_of_services_and_pvcs_count_against_the_resource_quota() {
    let hard = json!({"services.nodeports": "1", "requests.storage": "3Gi", "secrets": "0"});
    let servers = servers(1, hard).await;
    let server = &servers[0];
    let service = |kind: &str, ports: &[u16]| {
        let ports: Vec<Value> = ports.iter().map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {"type": kind, "ports": ports}})
    };
    let path = format!("{NAMESPACE}/services");
    server.post(&path, &service("ClusterIP", &[1, 2])).await.expect("made");
    let path = format!("{path}/s");
    let to = |kind: &str| json!({"spec": {"type": kind}});
    assert_eq!(made(vec![server.merge(&path, &to("NodePort")).await]), 0);
    let one = json!({"spec": {"type": "NodePort", "ports": [{"name": "p1", "port": 1}]}});
    server.merge(&path, &one).await.expect("one port");
    assert_eq!(used(server).await["services.nodeports"], "1");
    server.merge(&path, &to("ClusterIP")).await.expect("none");
    assert_eq!(used(server).await["services.nodeports"], "0");

    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}});
    let path = format!("{NAMESPACE}/persistentvolumeclaims");
    assert_eq!(made(vec![server.post(&path, &claim).await]), 1);
    assert_eq!(
        made(vec![
            server
                .post(&path, &{
                    let mut other = claim.clone();
                    other["metadata"]["name"] = "d".into();
                    other
                })
                .await
        ]),
        0
    );
    assert_eq!(used(server).await["requests.storage"], "2Gi");

    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}});
    assert_eq!(made(vec![server.post(&format!("{NAMESPACE}/secrets"), &secret).await]), 0);
}

/// Returns the kind, the collection's path and the quota's key of each namespaced resource in discovery that is stored.
async fn stored_namespaced_resources(server: &Server) -> Vec<(String, String, String)> {
    let mut versions = vec![("/api/v1".to_owned(), String::new())];
    for group in server.get("/apis").await.expect("the groups").list(&["groups"]) {
        let version = group.text(&["preferredVersion", "groupVersion"]);
        versions.push((format!("/apis/{version}"), format!(".{}", group.text(&["name"]))));
    }
    let mut found = Vec::new();
    for (prefix, group) in versions {
        for resource in server.get(&prefix).await.expect("the resources").list(&["resources"]) {
            if resource["namespaced"] == true && resource.list(&["verbs"]).contains(&json!("watch")) {
                let plural = resource.text(&["name"]);
                let path = format!("{prefix}/namespaces/default/{plural}");
                found.push((resource.text(&["kind"]).to_owned(), path, format!("count/{plural}{group}")));
            }
        }
    }
    found
}

/// A quota that the API accepts must take effect, whatever the kind's group is called. Upstream exempts Events too.
#[tokio::test]
async fn count_quota_limits_every_namespaced_kind_in_discovery() {
    const LIMIT: usize = 3;
    let examples = include_str!("../../../../tests/tests/system/api/authorization/examples.json");
    let examples: Value = serde_json::from_str(examples).expect("JSON");
    let mut resources = stored_namespaced_resources(&start().await).await;
    resources.retain(|(kind, ..)| kind != "Event");
    assert!(resources.len() > 25, "{resources:?}");
    let hard = resources.iter().map(|(.., key)| (key.clone(), LIMIT.to_string())).collect();
    let server = &servers(1, hard).await[0];
    for (kind, path, _) in resources {
        let mut object = examples[&kind].clone();
        let mut responses = Vec::new();
        for number in 0..=LIMIT {
            object["metadata"] = json!({"name": format!("o{number}")});
            responses.push(server.post(&path, &object).await);
        }
        // The quota itself, the Service `kubernetes` and its endpoints count too.
        let created = made(responses);
        assert!((LIMIT - 1..=LIMIT).contains(&created), "{created} of {kind}");
    }
}
