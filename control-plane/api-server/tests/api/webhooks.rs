//! Tests admission webhooks as users see them: a whole API server, real HTTPS servers, and the checks of upstream's conformance tests.

mod webhook_calls;
mod webhook_changes;

use api_client::Verb;
use fake_servers::{HookServer, allowed, denied};
use serde_json::{Value, json};

use super::{MemoryStore, pod};
use crate::cluster::{Cluster, JSON, MERGE, Outcome, STRATEGIC};

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn map(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

/// Creates a webhook configuration. `kind` is `validating` or `mutating`.
async fn configure(cluster: &Cluster, kind: &str, name: &str, webhooks: Vec<Value>) -> Value {
    let path = format!("{CONFIGURATIONS}/{kind}webhookconfigurations");
    let configuration = json!({"metadata": {"name": name}, "webhooks": webhooks});
    cluster.post(&path, &configuration).await
}

#[track_caller]
fn refused(outcome: Outcome, code: u16, part: &str) {
    let (found, message) = outcome.expect_err(part);
    assert!(found == code && message.contains(part), "{found} {message}");
}

async fn create(cluster: &Cluster, path: &str, object: &Value) -> Outcome {
    cluster.ask(Verb::Post, path, JSON, object).await
}

/// Starts a webhook that rejects ConfigMaps with certain data, as the webhook of upstream's tests does.
async fn strict_about_maps() -> HookServer {
    let response = |request: &Value| {
        let object = match &request["object"] {
            Value::Null => &request["oldObject"],
            object => object,
        };
        if object["data"]["k"] == "disallow" {
            denied("the configmap contains unwanted key and value")
        } else {
            allowed()
        }
    };
    HookServer::start(response).await
}

#[tokio::test]
async fn a_validating_webhook_can_deny_a_write() {
    let (cluster, server) = (Cluster::start().await, strict_about_maps().await);
    let mut webhook = server.webhook("deny.example.com", &["/configmaps"]);
    let exempted = json!({"key": "skip", "operator": "NotIn", "values": ["yes"]});
    webhook["namespaceSelector"] = json!({"matchExpressions": [exempted]});
    configure(&cluster, "validating", "c", vec![webhook]).await;
    let why =
        "admission webhook \"deny.example.com\" denied the request: the configmap contains unwanted key and value";
    let unwanted = json!({"k": "disallow"});
    let outcome = create(&cluster, MAPS, &map("a", unwanted.clone())).await;
    refused(outcome, 403, why);

    let mut good = cluster.post(MAPS, &map("b", json!({"k": "v"}))).await;
    let path = format!("{MAPS}/b");
    good["data"] = unwanted.clone();
    refused(cluster.ask(Verb::Put, &path, JSON, &good).await, 403, why);
    let patch = json!({"data": unwanted});
    for media in [MERGE, STRATEGIC] {
        let outcome = cluster.ask(Verb::Patch, &path, media, &patch).await;
        refused(outcome, 403, why);
    }

    let labels = json!({"skip": "yes"});
    let namespace = json!({"metadata": {"name": "exempted", "labels": labels}});
    cluster.post("/api/v1/namespaces", &namespace).await;
    let there = "/api/v1/namespaces/exempted/configmaps";
    cluster.post(there, &map("a", unwanted)).await;
}

#[tokio::test]
async fn a_webhook_can_deny_a_delete_based_on_the_old_object_and_allow_it_after_an_update() {
    let (cluster, server) = (Cluster::start().await, strict_about_maps().await);
    cluster.post(MAPS, &map("a", json!({"k": "disallow"}))).await;
    let webhook = server.webhook("deny.example.com", &["/configmaps"]);
    configure(&cluster, "validating", "c", vec![webhook]).await;
    let path = format!("{MAPS}/a");
    let delete = async |path: &str| cluster.ask(Verb::Delete, path, JSON, &Value::Null).await;
    refused(delete(&path).await, 403, "unwanted key and value");
    refused(delete(MAPS).await, 403, "unwanted key and value");
    let right = json!({"data": {"k": "v"}});
    let patched = cluster.ask(Verb::Patch, &path, MERGE, &right).await;
    patched.expect("allowed");
    delete(&path).await.expect("deleted");
    let asked = server.take();
    let last = asked.last().expect("asked");
    assert_eq!(last["operation"], "DELETE");
    assert_eq!(last["object"], Value::Null);
    assert_eq!(last["oldObject"]["data"], json!({"k": "v"}));
    assert_eq!(last["options"]["kind"], "DeleteOptions");
}

#[tokio::test]
async fn a_webhook_can_deny_attaching_to_a_pod() {
    let response = |_: &Value| denied("attaching to pod 'p' is not allowed");
    let (cluster, server) = (Cluster::start().await, HookServer::start(response).await);
    cluster.post(PODS, &pod("p")).await;
    let mut webhook = server.webhook("deny.example.com", &["/pods/attach"]);
    webhook["rules"][0]["operations"] = json!(["CONNECT"]);
    configure(&cluster, "validating", "c", vec![webhook]).await;
    let path = format!("{PODS}/p/attach?container=c&stdin=true");
    let outcome = create(&cluster, &path, &Value::Null).await;
    refused(outcome, 403, "attaching to pod 'p' is not allowed");
    let asked = &server.take()[0];
    let options = json!({"kind": "PodAttachOptions", "apiVersion": "v1", "stdin": true, "container": "c"});
    assert_eq!(asked["object"], options);
    assert_eq!((&asked["name"], &asked["subResource"]), (&json!("p"), &json!("attach")));
}

#[tokio::test]
async fn an_unreachable_webhook_is_handled_by_its_failure_policy() {
    let (cluster, server) = (Cluster::start().await, HookServer::start(|_| allowed()).await);
    let mut webhook = server.webhook("down.example.com", &["/configmaps"]);
    // Without its bundle the server's certificate cannot be verified.
    webhook["clientConfig"]["caBundle"] = Value::Null;
    let made = configure(&cluster, "validating", "c", vec![webhook.clone()]).await;
    assert_eq!(made["webhooks"][0]["failurePolicy"], "Fail");
    let outcome = create(&cluster, MAPS, &map("a", json!({}))).await;
    refused(
        outcome,
        500,
        "Internal error occurred: failed calling webhook \"down.example.com\": failed to call webhook: Post \"https://",
    );
    // What it has nothing to do with goes on.
    cluster.post(PODS, &pod("p")).await;
    webhook["failurePolicy"] = "Ignore".into();
    let path = format!("{CONFIGURATIONS}/validatingwebhookconfigurations/c");
    let patch = json!({"webhooks": [webhook]});
    let patched = cluster.ask(Verb::Patch, &path, MERGE, &patch).await;
    patched.expect("changed");
    // A read waits for the caches.
    cluster.get(&path).await;
    cluster.post(MAPS, &map("a", json!({}))).await;
}

#[tokio::test]
async fn webhook_timeouts_are_enforced() {
    let (cluster, server) = (Cluster::start().await, HookServer::start(|_| Value::Null).await);
    let mut webhook = server.webhook("slow.example.com", &["/configmaps"]);
    webhook["timeoutSeconds"] = json!(1);
    for (policy, name) in [("Fail", "a"), ("Ignore", "b")] {
        webhook["failurePolicy"] = policy.into();
        configure(&cluster, "validating", name, vec![webhook.clone()]).await;
        let outcome = create(&cluster, MAPS, &map(name, json!({}))).await;
        match policy {
            "Fail" => refused(outcome, 500, "context deadline exceeded"),
            _ => drop(outcome.expect("it goes on")),
        }
        let path = format!("{CONFIGURATIONS}/validatingwebhookconfigurations/{name}");
        let deleted = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
        deleted.expect("deleted");
        cluster.get(MAPS).await;
    }
}

#[tokio::test]
async fn webhook_configurations_are_never_sent_to_webhooks() {
    let (cluster, server) = (Cluster::start().await, HookServer::start(|_| denied("no")).await);
    for kind in ["validating", "mutating"] {
        let webhook = server.webhook("deny.example.com", &["admissionregistration.k8s.io/*"]);
        configure(&cluster, kind, "blocking", vec![webhook]).await;
    }
    for kind in ["validating", "mutating"] {
        configure(&cluster, kind, "other", Vec::new()).await;
        for name in ["other", "blocking"] {
            let path = format!("{CONFIGURATIONS}/{kind}webhookconfigurations/{name}");
            let deleted = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
            deleted.expect("deleted");
        }
    }
    assert_eq!(server.take(), [Value::Null; 0]);
}

#[tokio::test]
async fn a_webhook_can_deny_crds() {
    let (cluster, server) =
        (Cluster::start().await, HookServer::start(|_| denied("the crd contains unwanted label")).await);
    let resource = "apiextensions.k8s.io/customresourcedefinitions";
    let mut webhook = server.webhook("deny.example.com", &[resource]);
    webhook["objectSelector"] = json!({"matchLabels": {"unwanted": "true"}});
    configure(&cluster, "validating", "c", vec![webhook]).await;
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "things.example.com", "labels": {"unwanted": "true"}},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    });
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let outcome = create(&cluster, path, &crd).await;
    refused(outcome, 403, "the crd contains unwanted label");
}

#[tokio::test]
async fn changed_webhook_configurations_take_effect_at_once() {
    let (cluster, server) = (Cluster::start().await, strict_about_maps().await);
    let unwanted = |name: &str| map(name, json!({"k": "disallow"}));
    for number in 0..3 {
        let mut webhook = server.webhook("deny.example.com", &["/configmaps"]);
        webhook["rules"][0]["operations"] = json!(["CREATE"]);
        let name = format!("c{number}");
        configure(&cluster, "validating", &name, vec![webhook]).await;
    }
    refused(create(&cluster, MAPS, &unwanted("a")).await, 403, "unwanted");
    let path = format!("{CONFIGURATIONS}/validatingwebhookconfigurations");
    let operations = async |operation: &str| {
        let patch = json!([{"op": "replace", "path": "/webhooks/0/rules/0/operations", "value": [operation]}]);
        for number in 0..3 {
            let path = format!("{path}/c{number}");
            let media = "application/json-patch+json";
            let patched = cluster.ask(Verb::Patch, &path, media, &patch).await;
            patched.expect("patched");
        }
        cluster.get(&path).await;
    };
    operations("UPDATE").await;
    cluster.post(MAPS, &unwanted("a")).await;
    operations("CREATE").await;
    refused(create(&cluster, MAPS, &unwanted("b")).await, 403, "unwanted");
    let deleted = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
    deleted.expect("the collection is deleted");
    cluster.get(&path).await;
    cluster.post(MAPS, &unwanted("b")).await;
}

#[tokio::test]
async fn a_deny_all_webhook_blocks_neither_startup_nor_its_own_deletion() {
    let store = MemoryStore::default();
    let cluster = Cluster::start_over(store.clone()).await;
    let server = HookServer::start(|_| denied("no")).await;
    let kinds = ["mutating", "validating"];
    for kind in kinds {
        let mut webhook = server.webhook("all.example.com", &["*/*"]);
        webhook["rules"][0]["resources"] = json!(["*/*"]);
        configure(&cluster, kind, "all", vec![webhook]).await;
    }
    refused(create(&cluster, MAPS, &map("a", json!({}))).await, 403, "no");
    cluster.end().await;
    // The next one makes its own objects again, since its certificates are others.
    let cluster = Cluster::start_over(store).await;
    refused(create(&cluster, MAPS, &map("a", json!({}))).await, 403, "no");
    for kind in kinds {
        let path = format!("{CONFIGURATIONS}/{kind}webhookconfigurations");
        let deleted = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
        deleted.expect("deleted");
        cluster.get(&path).await;
    }
    cluster.post(MAPS, &map("a", json!({}))).await;
}
