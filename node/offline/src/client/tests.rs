//! Tests that run kube's own calls and watcher through the offline client, against a fake master with prepared responses.

use std::convert::Infallible;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::{ConfigMap, ServiceAccount};
use kube::Api;
use kube::runtime::watcher::{watch_object, watcher};
use tokio::time::timeout;

use super::*;

/// Returns a node's API client for tests, and the sender that sets whether the node is offline. The fake master behind the client gives the
/// `responses` in order, and then stops responding.
fn node(responses: Vec<(u16, Value)>) -> (kube::Client, watch::Sender<bool>) {
    let mut responses = responses.into_iter();
    let master = tower::service_fn(move |_: Request<Body>| {
        let next = responses.next();
        async move {
            match next {
                Some((code, body)) => Ok::<_, Infallible>(reply(code.try_into().unwrap(), &body)),
                None => std::future::pending().await,
            }
        }
    });
    let (master, offline) = (kube::Client::new(master, "default"), watch::Sender::new(false));
    (client(master, Store::default(), offline.subscribe()), offline)
}

fn map(value: &str) -> Value {
    json!({"metadata": {"name": "a", "resourceVersion": "1"}, "data": {"key": value}})
}

fn list(value: &str) -> (u16, Value) {
    (200, json!({"metadata": {"resourceVersion": "1"}, "items": [map(value)]}))
}

#[tokio::test(start_paused = true)]
async fn offline_client_watch_yields_the_stored_object_and_after_reconnecting_the_current_one() {
    for (kind, last) in [("MODIFIED", "second"), ("DELETED", "")] {
        let event = json!({"type": kind, "object": map("second")});
        let (client, offline) = node(vec![list("first"), (200, event), list("third")]);
        let values = || {
            let changes = watch_object(Api::<ConfigMap>::default_namespaced(client.clone()), "a");
            let changes = changes.filter_map(|change| std::future::ready(change.ok()));
            changes.map(|map| map.and_then(|map| map.data?.remove("key")).unwrap_or_default()).boxed()
        };
        assert_eq!(values().take(2).collect::<Vec<_>>().await, ["first", last]);
        offline.send_replace(true);
        let mut values = values();
        assert_eq!(values.next().await.unwrap(), last);
        assert!(timeout(Duration::from_secs(86_400), values.next()).await.is_err());
        offline.send_replace(false);
        assert_eq!(values.next().await.unwrap(), "third");
    }
}

#[tokio::test(start_paused = true)]
async fn offline_client_serves_saved_object_after_an_error_and_waits_for_an_object_it_never_read() {
    let error = |code: u16| (code, failure(code.try_into().unwrap(), "NotFound"));
    let (client, offline) = node(vec![(200, map("first")), error(503), error(404)]);
    let maps = Api::<ConfigMap>::default_namespaced(client);
    assert!(maps.get("a").await.is_ok());
    assert!(maps.get("a").await.is_err());
    assert_eq!(maps.get_opt("missing").await.unwrap(), None);
    // A request that waits for the master is answered when the node goes offline.
    let (waiting, _) = tokio::join!(maps.get("a"), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        offline.send_replace(true)
    });
    assert_eq!(waiting.unwrap().data.unwrap()["key"], "first");
    assert_eq!(maps.get_opt("missing").await.unwrap(), None);
    assert!(timeout(Duration::from_secs(60), maps.get_opt("unknown")).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn offline_node_reuses_a_saved_token_only_for_the_same_pod_and_audience() {
    let issued = json!({"spec": {"expirationSeconds": 3600}, "status": {"token": "secret"}});
    let (client, offline) = node(vec![(201, issued)]);
    let accounts = Api::<ServiceAccount>::default_namespaced(client);
    let ask = async |pod: &str, audience: &str| {
        let request = json!({"spec": {"audiences": [audience], "boundObjectRef": {"uid": pod}}});
        let (request, parameters) = (serde_json::from_value(request).unwrap(), Default::default());
        let response = accounts.create_token_request("default", &parameters, &request);
        let response = timeout(Duration::from_secs(60), response).await.ok()?.unwrap();
        response.status?.token.zip(response.spec?.expiration_seconds)
    };
    assert_eq!(ask("a", "vault").await, Some(("secret".into(), 3600)));
    offline.send_replace(true);
    assert_eq!(ask("a", "vault").await, Some(("secret".into(), REPLAYED_TOKEN_SECONDS)));
    assert_eq!(ask("b", "vault").await, None);
    assert_eq!(ask("a", "api").await, None);
}

#[tokio::test(start_paused = true)]
async fn offline_list_of_trust_bundles_includes_the_changes_that_were_watched_while_online() {
    let bundle = |name: &str| json!({"metadata": {"name": name, "resourceVersion": "1"}, "spec": {"trustBundle": ""}});
    for (kind, name, expected) in [("ADDED", "c", "abc"), ("MODIFIED", "b", "ab"), ("DELETED", "a", "b")] {
        let list = json!({"metadata": {"resourceVersion": "1"}, "items": [bundle("a"), bundle("b")]});
        let event = json!({"type": kind, "object": bundle(name)});
        let (client, offline) = node(vec![(200, list), (200, event)]);
        let api = Api::<ClusterTrustBundle>::all(client);
        // The start of the list, its two objects, its end, and the event.
        assert_eq!(watcher(api.clone(), Default::default()).take(5).count().await, 5);
        offline.send_replace(true);
        let replayed = api.list(&Default::default()).await.unwrap();
        let names: String = replayed.into_iter().filter_map(|bundle| bundle.metadata.name).collect();
        assert_eq!(names, expected, "{kind}");
    }
}
