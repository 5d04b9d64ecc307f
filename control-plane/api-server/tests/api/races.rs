//! Tests that clients notice nothing when their request loses a race against another write in the store.

use std::collections::BTreeSet;

use api_client::Verb;
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use crate::server::{Server, start, start_over};

const NAMESPACE: &str = "/api/v1/namespaces/default";
const JSON: &str = "application/json";
const APPLY: &str = "application/apply-patch+yaml";

/// Tests that a randomly chosen node port that is already allocated is replaced by another. The test draws 400 ports from a range of 2,682,
/// so about 30 of them collide.
#[tokio::test]
async fn services_that_are_created_concurrently_get_distinct_node_ports_and_cluster_ips() {
    let server = &start().await;
    let create = |index| async move {
        let ports = [80, 81, 82].map(|port| json!({"name": format!("p{port}"), "port": port}));
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ports": ports});
        let service = json!({"metadata": {"name": format!("s{index}")}, "spec": spec});
        let created = server.post(&format!("{NAMESPACE}/services"), &service).await;
        let spec = &created.expect("created")["spec"];
        let ports = (0..3).map(|at| &spec["ports"][at]["nodePort"]);
        let allocated = ports.chain([&spec["healthCheckNodePort"], &spec["clusterIP"]]);
        Vec::from_iter(allocated.map(Value::to_string))
    };
    let services = stream::iter(0..100).map(create).buffer_unordered(10);
    assert_eq!(BTreeSet::from_iter(services.concat().await).len(), 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn service_can_be_created_again_on_another_master_as_soon_as_it_is_deleted() {
    let first = start().await;
    let second = start_over(first.store.clone(), |_| Vec::new()).await;
    let spec = json!({"type": "NodePort", "clusterIP": "10.43.0.77", "ports": [{"port": 80, "nodePort": 30_077}]});
    let (path, service) = (format!("{NAMESPACE}/services"), json!({"metadata": {"name": "web"}, "spec": spec}));
    for _ in 0..300 {
        second.post(&path, &service).await.expect("created");
        second.get(&format!("{path}/web")).await.expect("cached");
        first.delete(&format!("{path}/web"), &Value::Null).await.expect("deleted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_updates_that_create_the_same_object_all_succeed() {
    let server = std::sync::Arc::new(start().await);
    for index in 0..100 {
        let (verb, media_type) = [(Verb::Put, JSON), (Verb::Patch, APPLY)][index % 2];
        let clients = [(); 8].map(|()| {
            let server = server.clone();
            tokio::spawn(async move { write(&server, verb, media_type, index).await })
        });
        let uids = futures::future::try_join_all(clients).await;
        assert_eq!(BTreeSet::from_iter(uids.expect("succeeded")).len(), 1);
    }
}

/// Writes the Endpoints object whose name is `e` followed by `index`, and returns its UID.
async fn write(server: &Server, verb: Verb, media_type: &'static str, index: usize) -> String {
    let name = format!("e{index}");
    let path = format!("{NAMESPACE}/endpoints/{name}?fieldManager=test");
    let body = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": name}});
    let written = server.raw(verb, &path, media_type, body.to_string()).await;
    written.expect(media_type)["metadata"]["uid"].to_string()
}
