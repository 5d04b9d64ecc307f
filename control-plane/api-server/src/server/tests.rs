//! Tests a server's start, and what remote clients get from a server that is busy.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api_client::Verb;
use api_machinery::Status;
use auth::UserInfo;
use bytes::Bytes;
use futures::FutureExt;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::MemoryStore;
use crate::endpoints::body::RequestBody;
use crate::endpoints::{Request, Response};
use crate::testing::cluster::{Cluster, JSON, MERGE};

/// Sends a GET request as a remote client, and leaves the response unread.
async fn get(cluster: &Cluster, user: &str, path: &str) -> Result<Response, Status> {
    let user = UserInfo { name: user.into(), groups: vec!["system:authenticated".into()], ..UserInfo::default() };
    let request = Request {
        method: http::Method::GET,
        path: path.into(),
        query: String::new(),
        headers: http::HeaderMap::new(),
        body: RequestBody::Ready(Bytes::new()),
        peer: None,
        remote: Some(Ipv4Addr::LOCALHOST.into()),
        connection: None,
        user: Some(Arc::new(user)),
        fence: None,
        upgrade: None,
        undo: None,
        is_bootstrap: false,
    };
    cluster.server.core.handle(request).await
}

#[tokio::test]
async fn discovery_serves_clients_but_not_controllers_while_a_changed_crd_is_processed() {
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let cluster = Cluster::start().await;
    let core = &cluster.server.core;
    let mut changes = core.registry.changes();
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let names = json!({"plural": "things", "kind": "Thing"});
    let spec = json!({"group": "example.com", "scope": "Cluster", "names": names, "versions": [version]});
    cluster.post(CRDS, &json!({"metadata": {"name": "things.example.com"}, "spec": spec})).await;
    while core.registry.resource("example.com", "v1", "things").is_none() {
        changes.changed().await.expect("the registry exists");
    }
    core.registry.catch_up(&core.caches).await.expect("synced");

    core.registry.reached(0);
    let controller = cluster.ask(Verb::Get, "/apis", JSON, &Value::Null);
    let (client, controller) = tokio::join!(get(&cluster, "reader", "/apis"), controller);
    assert_eq!(client.err(), None);
    assert_eq!(controller.expect_err("not synced").0, 504);
}

#[tokio::test]
async fn user_with_many_unread_lists_gets_429_until_one_ends() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let cluster = Cluster::start().await;
    for user in ["careless", "neighbour"] {
        cluster.grant(user, &["list"], "", &["configmaps"]).await;
    }
    cluster.post(MAPS, &json!({"metadata": {"name": "large"}, "data": {"text": "x".repeat(400_000)}})).await;
    let mut unread = Vec::new();
    let rejection = loop {
        match get(&cluster, "careless", MAPS).await {
            Ok(list) => unread.push(list),
            Err(status) => break status,
        }
        assert!(unread.len() < 500, "unread lists have no limit");
    };
    assert_eq!(rejection.code, 429);
    assert_eq!(get(&cluster, "neighbour", MAPS).await.err(), None);
    unread.pop();
    assert_eq!(get(&cluster, "careless", MAPS).await.err(), None);
}

/// self-repair.md: "It rejects even reads with `resourceVersion=0`".
#[tokio::test]
async fn stalled_master_serves_nothing_from_its_cache() {
    let store = MemoryStore::default();
    let cluster = Cluster::start_over(store.clone()).await;
    cluster.get("/api/v1/namespaces/default").await;
    for (is_stalled, error) in [(true, Some(503)), (false, None)] {
        store.is_stalled.store(is_stalled, Relaxed);
        for path in ["/api/v1/namespaces?resourceVersion=0", "/api/v1/namespaces/default?resourceVersion=1"] {
            let response = cluster.ask(Verb::Get, path, JSON, &Value::Null).await;
            assert_eq!(response.err().map(|(code, _)| code), error, "{path}");
        }
    }
}

#[tokio::test]
async fn aggregated_api_and_conversion_webhook_that_fail_requests_are_reported() {
    let cluster = Cluster::start().await;
    let core = &cluster.server.core;
    let service = json!({"namespace": "default", "name": "missing"});
    let spec =
        json!({"group": "a.io", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1, "service": service});
    cluster
        .post("/apis/apiregistration.k8s.io/v1/apiservices", &json!({"metadata": {"name": "v1.a.io"}, "spec": spec}))
        .await;
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let versions =
        ["v1", "v2"].map(|name| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema}));
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": {"service": service}});
    let crd = json!({"metadata": {"name": "things.b.io"}, "spec": {
        "group": "b.io", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"}, "versions": versions,
        "conversion": {"strategy": "Webhook", "webhook": webhook},
    }});
    cluster.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &crd).await;
    let thing = json!({"apiVersion": "b.io/v2", "kind": "Thing", "metadata": {"name": "a"}});
    let reported = async {
        while !core
            .health
            .problems()
            .iter()
            .map(|problem| problem.check.as_str())
            .eq(["aggregated-apis", "conversion-webhooks"])
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
            cluster.ask(Verb::Post, "/apis/b.io/v2/things", JSON, &thing).await.expect_err("it needs the webhook");
            super::failing_servers::report(core);
        }
    };
    tokio::time::timeout(Duration::from_secs(60), reported).await.expect("both are reported");
}

async fn until_system_objects_pass(cluster: &Cluster, wanted: bool) {
    let health = &cluster.server.core.health;
    loop {
        let problems = health.problems();
        if problems.iter().all(|problem| problem.check != "system-objects") == wanted {
            return;
        }
        health.changed_from(&problems).await;
    }
}

#[tokio::test]
async fn server_starts_and_reports_that_the_address_of_the_service_kubernetes_is_taken() {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    let own = format!("{SERVICES}/kubernetes");
    let store = MemoryStore::default();
    let first = Cluster::start_over(store.clone()).await;
    let without_address = json!({"spec": {"type": "ExternalName", "externalName": "example.com"}});
    first.ask(Verb::Patch, &own, MERGE, &without_address).await.expect("patched");
    // A read waits for the caches, in which the address must be free.
    first.get(&own).await;
    let spec = json!({"clusterIP": "10.43.0.1", "ports": [{"port": 80}]});
    first.post(SERVICES, &json!({"metadata": {"name": "other"}, "spec": spec})).await;
    first.ask(Verb::Delete, &own, JSON, &Value::Null).await.expect("deleted");

    let second = Cluster::start_over(store).await;
    until_system_objects_pass(&second, false).await;
    second.ask(Verb::Delete, &format!("{SERVICES}/other"), JSON, &Value::Null).await.expect("deleted");
    while second.ask(Verb::Get, &own, JSON, &Value::Null).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    until_system_objects_pass(&second, true).await;
}

/// Lets the time pass at once, in steps that periodic tasks can follow.
async fn skip_seconds(seconds: u32) {
    tokio::time::pause();
    for _ in 0..seconds {
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    tokio::time::resume();
}

#[tokio::test]
async fn master_whose_writes_fail_while_reads_pass_reports_that() {
    let store = MemoryStore::default();
    let cluster = Cluster::start_over(store.clone()).await;
    let core = &cluster.server.core;
    let map = json!({"metadata": {"name": "a"}});
    for (fails, is_reported) in [(true, false), (true, true), (false, false)] {
        skip_seconds(30).await;
        store.fails_writes.store(fails, Relaxed);
        let response = cluster.ask(Verb::Post, "/api/v1/namespaces/default/configmaps", JSON, &map).await;
        assert_eq!(response.is_err(), fails);
        super::failing_servers::report(core);
        assert_eq!(core.health.problems().iter().any(|problem| problem.check == "writes"), is_reported);
    }
}

/// self-repair.md: "After 30 s it closes its clients' connections".
#[tokio::test]
async fn stalled_master_closes_the_connection_of_a_watch() {
    let store = MemoryStore::default();
    let cluster = Cluster::start_over(store.clone()).await;
    cluster.grant("system:anonymous", &["watch"], "", &["pods"]).await;
    cluster.server.core.caches.catch_up().await.unwrap();
    let mut stream = TcpStream::connect(cluster.server.address().unwrap()).await.unwrap();
    stream.write_all(b"GET /api/v1/pods?watch=true HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");

    let mut rest = Vec::new();
    skip_seconds(90).await;
    assert!(stream.read_to_end(&mut rest).now_or_never().is_none(), "a healthy master keeps the connection");
    store.is_stalled.store(true, Relaxed);
    skip_seconds(90).await;
    let closed = tokio::time::timeout(Duration::from_secs(60), stream.read_to_end(&mut rest)).await;
    closed.expect("the connection is closed").unwrap();
}
