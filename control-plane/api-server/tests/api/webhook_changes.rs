//! Tests how mutating webhooks change objects.

use fake_servers::patched;

use super::*;

/// Starts a webhook that adds `key` to ConfigMaps that have the key `where_there_is`.
async fn adds(key: &'static str, where_there_is: &'static str) -> HookServer {
    let response = move |request: &Value| {
        if request["object"]["data"][where_there_is].is_null() {
            allowed()
        } else {
            let path = format!("/data/{key}");
            patched(&json!([{"op": "add", "path": path, "value": "yes"}]))
        }
    };
    HookServer::start(response).await
}

#[tokio::test]
async fn each_webhook_sees_the_changes_of_the_previous_one() {
    let cluster = Cluster::start().await;
    let (first, second) = (adds("one", "start").await, adds("two", "one").await);
    let webhooks =
        vec![first.webhook("one.example.com", &["/configmaps"]), second.webhook("two.example.com", &["/configmaps"])];
    configure(&cluster, "mutating", "c", webhooks).await;
    let made = cluster.post(MAPS, &map("a", json!({"start": "yes"}))).await;
    let all = json!({"start": "yes", "one": "yes", "two": "yes"});
    assert_eq!(made["data"], all);
    let untouched = cluster.post(MAPS, &map("b", json!({"k": "v"}))).await;
    assert_eq!(untouched["data"], json!({"k": "v"}));
    assert_eq!(first.take().len(), 2, "nobody asked to be called again");
}

#[tokio::test]
async fn fields_added_by_a_webhook_are_decoded_and_defaulted_like_client_input() {
    let cluster = Cluster::start().await;
    let response = |_: &Value| {
        let container = json!({"name": "added", "image": "i", "unknown": 1, "resources": {"limits": {"cpu": 0.5}}});
        let path = "/spec/initContainers";
        patched(&json!([{"op": "add", "path": path, "value": [container]}]))
    };
    let server = HookServer::start(response).await;
    let mut webhook = server.webhook("add.example.com", &["/pods"]);
    webhook["rules"][0]["operations"] = json!(["CREATE"]);
    configure(&cluster, "mutating", "c", vec![webhook]).await;
    let made = cluster.post(PODS, &pod("p")).await;
    let added = &made["spec"]["initContainers"][0];
    assert_eq!(added["terminationMessagePolicy"], "File");
    assert_eq!(added["resources"]["limits"]["cpu"], "500m");
    assert_eq!(added["unknown"], Value::Null);
    // The plugins before the webhook have run again over what it added.
    assert!(added["volumeMounts"].is_array(), "{added}");
}

#[tokio::test]
async fn a_webhook_is_reinvoked_if_its_reinvocation_policy_asks_for_it() {
    for (policy, expect) in [("Never", 1), ("IfNeeded", 2)] {
        let cluster = Cluster::start().await;
        let (first, second) = (adds("one", "two").await, adds("two", "start").await);
        let mut one = first.webhook("one.example.com", &["/configmaps"]);
        one["reinvocationPolicy"] = policy.into();
        let two = second.webhook("two.example.com", &["/configmaps"]);
        configure(&cluster, "mutating", "c", vec![one, two]).await;
        let made = cluster.post(MAPS, &map("a", json!({"start": "yes"}))).await;
        assert_eq!(first.take().len(), expect, "{policy}");
        assert_eq!(second.take().len(), 1, "{policy}");
        assert_eq!(made["data"]["one"] == "yes", expect == 2, "{policy}");
    }
}

#[tokio::test]
async fn webhook_patch_that_changes_the_namespace_or_gives_an_invalid_object_is_rejected() {
    for (operation, code, part) in [
        (
            json!({"op": "replace", "path": "/metadata/namespace", "value": "kube-system"}),
            400,
            "does not match the namespace",
        ),
        (json!({"op": "add", "path": "/data/k", "value": {"a": 1}}), 500, "Internal error occurred"),
        (json!({"op": "remove", "path": "/data/missing"}), 500, "Internal error occurred"),
        (json!({"op": "replace", "path": "/kind", "value": "Secret"}), 500, "Internal error occurred"),
    ] {
        let cluster = Cluster::start().await;
        let operations = json!([operation]);
        let server = HookServer::start(move |_| patched(&operations)).await;
        let webhook = server.webhook("bad.example.com", &["/configmaps"]);
        configure(&cluster, "mutating", "c", vec![webhook]).await;
        let outcome = create(&cluster, MAPS, &map("a", json!({"k": "v"}))).await;
        refused(outcome, code, part);
    }
}

#[tokio::test]
async fn an_object_renamed_by_a_webhook_is_rejected() {
    let cluster = Cluster::start().await;
    cluster.post(MAPS, &map("a", json!({"k": "v"}))).await;
    let rename = json!([{"op": "replace", "path": "/metadata/name", "value": "b"}]);
    let server = HookServer::start(move |_| patched(&rename)).await;
    let webhook = server.webhook("bad.example.com", &["/configmaps"]);
    configure(&cluster, "mutating", "c", vec![webhook]).await;
    let patch = json!({"data": {"k": "w"}});
    let outcome = cluster.ask(Verb::Patch, &format!("{MAPS}/a"), MERGE, &patch).await;
    refused(outcome, 422, "metadata.name");
}

#[tokio::test]
async fn a_webhook_cannot_change_the_username_in_a_certificate_signing_request() {
    let cluster = Cluster::start().await;
    let masters = json!([{"op": "add", "path": "/spec/username", "value": "root"}]);
    let server = HookServer::start(move |_| patched(&masters)).await;
    let resource = "certificates.k8s.io/certificatesigningrequests";
    let webhook = server.webhook("bad.example.com", &[resource]);
    configure(&cluster, "mutating", "c", vec![webhook]).await;
    let key = rcgen::KeyPair::generate().expect("key");
    let request = rcgen::CertificateParams::default().serialize_request(&key);
    let pem = request.and_then(|r| r.pem()).expect("a request");
    use base64::Engine;
    let pem = base64::engine::general_purpose::STANDARD.encode(pem);
    let spec = json!({"signerName": "example.com/s", "usages": ["client auth"], "request": pem});
    let object = json!({"metadata": {"name": "r"}, "spec": spec});
    let path = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let made = cluster.post(path, &object).await;
    assert_eq!(made["spec"]["username"], "admin");
}

#[tokio::test]
async fn a_webhook_can_turn_an_eviction_into_a_dry_run() {
    let cluster = Cluster::start().await;
    cluster.post(PODS, &pod("p")).await;
    let dry_run = json!([{"op": "add", "path": "/deleteOptions", "value": {"dryRun": ["All"]}}]);
    let server = HookServer::start(move |_| patched(&dry_run)).await;
    let mut webhook = server.webhook("drain.example.com", &["/pods"]);
    webhook["rules"][0]["resources"] = json!(["pods/eviction"]);
    configure(&cluster, "mutating", "c", vec![webhook]).await;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    cluster.post(&format!("{PODS}/p/eviction"), &eviction).await;
    assert_eq!(server.take().len(), 1);
    let path = format!("{PODS}/p");
    let stays = cluster.ask(Verb::Get, &path, MERGE, &Value::Null).await;
    assert_eq!(stays.expect("the pod stays")["metadata"]["deletionTimestamp"], Value::Null);
}
