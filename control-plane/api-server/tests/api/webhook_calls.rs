//! Tests what admission webhooks are sent, and how the server handles slow webhooks.

use std::sync::Arc;

use fake_servers::patched;
use features::{Features, Gate};
use futures::future::join_all;

use super::*;

#[tokio::test]
async fn admission_webhook_receives_the_object_in_the_api_version_that_its_rules_name() {
    let (cluster, server) = (Cluster::start().await, HookServer::start(|_| allowed()).await);
    let mut webhook = server.webhook("see.example.com", &["autoscaling/horizontalpodautoscalers"]);
    webhook["rules"][0]["apiVersions"] = json!(["v2"]);
    configure(&cluster, "validating", "c", vec![webhook.clone()]).await;
    configure(&cluster, "mutating", "c", vec![webhook]).await;
    let scaler = json!({
        "metadata": {"name": "h"},
        "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 50,
            "scaleTargetRef": {"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"}},
    });
    let path = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    let made = cluster.post(path, &scaler).await;
    assert_eq!(made["spec"]["targetCPUUtilizationPercentage"], 50);
    let patch = json!({"spec": {"maxReplicas": 4}});
    let path = format!("{path}/h");
    let patched = cluster.ask(Verb::Patch, &path, MERGE, &patch).await;
    patched.expect("changed");
    let asked = server.take();
    assert_eq!(asked.len(), 4);
    for request in &asked {
        assert_eq!(request["kind"]["version"], "v2");
        assert_eq!(request["requestKind"]["version"], "v1");
        assert_eq!(request["requestResource"]["version"], "v1");
        assert_eq!(request["object"]["apiVersion"], "autoscaling/v2");
        let target = &request["object"]["spec"]["metrics"][0]["resource"]["target"];
        assert_eq!(target["averageUtilization"], 50);
    }
    assert_eq!(asked[3]["oldObject"]["apiVersion"], "autoscaling/v2");
    assert_eq!(asked[3]["oldObject"]["spec"]["maxReplicas"], 3);
    assert_eq!(asked[3]["options"]["kind"], "UpdateOptions");
}

#[tokio::test]
async fn webhook_for_a_subresource_receives_the_kind_of_the_request_body() {
    // With this gate, no webhook would see the review.
    let features = Features::NEWEST.with(Gate::ExcludeAdmissionWebhookVirtualResources, false);
    let cluster = Cluster::start_with(Default::default(), features).await;
    let server = HookServer::start(|_| allowed()).await;
    cluster.post(PODS, &pod("p")).await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("x")["spec"]});
    let spec = json!({"replicas": 1, "selector": {"matchLabels": {"a": "b"}}, "template": template});
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    cluster.post(deployments, &json!({"metadata": {"name": "d"}, "spec": spec})).await;
    let resources = [
        "/pods/binding",
        "/pods/eviction",
        "apps/deployments/scale",
        "/serviceaccounts/token",
        "authorization.k8s.io/subjectaccessreviews",
    ];
    let webhook = server.webhook("see.example.com", &resources);
    configure(&cluster, "validating", "c", vec![webhook]).await;
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p"}, "target": {"name": "n"}});
    let done = create(&cluster, &format!("{PODS}/p/binding"), &binding).await;
    done.expect("bound");
    let scale = json!({"spec": {"replicas": 2}});
    let path = format!("{deployments}/d/scale");
    let done = cluster.ask(Verb::Patch, &path, MERGE, &scale).await;
    assert_eq!(done.expect("scaled")["spec"]["replicas"], 2);
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let done = create(&cluster, path, &json!({"spec": {}})).await;
    done.expect("a token");
    let question = json!({"spec": {"user": "u", "nonResourceAttributes": {"path": "/", "verb": "get"}}});
    let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    create(&cluster, path, &question).await.expect("answered");
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    let done = create(&cluster, &format!("{PODS}/p/eviction"), &eviction).await;
    done.expect("evicted");
    let seen: Vec<String> = server
        .take()
        .iter()
        .map(|request| {
            let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
            let (object, old) = (&request["object"]["kind"], &request["oldObject"]["kind"]);
            [&request["operation"], &request["kind"]["kind"], object, old].map(text).join(" ")
        })
        .collect();
    let expect = [
        "CREATE Binding Binding -",
        "UPDATE Scale Scale Scale",
        "CREATE TokenRequest TokenRequest -",
        "CREATE SubjectAccessReview SubjectAccessReview -",
        "CREATE Eviction Eviction -",
    ];
    assert_eq!(seen, expect);
}

#[tokio::test]
async fn a_mutating_webhook_can_change_the_replica_count_in_a_write_to_the_scale_subresource() {
    let cluster = Cluster::start().await;
    let most = json!([{"op": "replace", "path": "/spec/replicas", "value": 3}]);
    let server = HookServer::start(move |_| patched(&most)).await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("x")["spec"]});
    let spec = json!({"replicas": 1, "selector": {"matchLabels": {"a": "b"}}, "template": template});
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    cluster.post(deployments, &json!({"metadata": {"name": "d"}, "spec": spec})).await;
    let webhook = server.webhook("limit.example.com", &["apps/deployments/scale"]);
    configure(&cluster, "mutating", "c", vec![webhook]).await;
    let scale = json!({"spec": {"replicas": 100}});
    let path = format!("{deployments}/d/scale");
    let done = cluster.ask(Verb::Patch, &path, MERGE, &scale).await;
    assert_eq!(done.expect("scaled")["spec"]["replicas"], 3);
}

#[tokio::test]
async fn a_webhook_is_told_that_a_request_is_a_dry_run() {
    let (cluster, server) = (Cluster::start().await, HookServer::start(|_| allowed()).await);
    let webhook = server.webhook("w.example.com", &["/configmaps"]);
    configure(&cluster, "validating", "c", vec![webhook]).await;
    let path = format!("{MAPS}?dryRun=All&fieldManager=m");
    let tried = create(&cluster, &path, &map("a", json!({}))).await;
    tried.expect("tried");
    let asked = &server.take()[0];
    assert_eq!(asked["dryRun"], true);
    let options = json!({
        "kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "dryRun": ["All"], "fieldManager": "m",
    });
    assert_eq!(asked["options"], options);
    assert_eq!(asked["userInfo"]["username"], "admin");
}

/// Writes that are blocked by a hanging webhook must not hold the flow control seats that other writes need.
#[tokio::test]
async fn other_writes_proceed_while_a_webhook_hangs() {
    const HANGING: usize = 300;
    let cluster = Arc::new(Cluster::start().await);
    let user = "writer";
    cluster.grant(user, &["create"], "", &["configmaps", "pods"]).await;
    let server = HookServer::start(|_| Value::Null).await;
    let mut webhook = server.webhook("hang.example.com", &["/configmaps"]);
    // Longer than a request waits for a seat.
    webhook["timeoutSeconds"] = 30.into();
    configure(&cluster, "validating", "c", vec![webhook]).await;
    let mut hanging = Vec::new();
    // One after the other: a burst could overflow the user's queues.
    for number in 0..HANGING {
        let cluster = cluster.clone();
        let write = tokio::spawn(async move {
            let object = map(&format!("m{number}"), json!({}));
            cluster.by(user, Verb::Post, MAPS, JSON, &object).await
        });
        while server.paths().len() <= number {
            assert!(!write.is_finished(), "write {number} did not reach the webhook");
            tokio::task::yield_now().await;
        }
        hanging.push(write);
    }
    let made = cluster.by(user, Verb::Post, PODS, JSON, &pod("p")).await;
    made.expect("the webhook has nothing to do with pods");
    hanging.iter().for_each(|task| task.abort());
    join_all(hanging).await;
}

#[tokio::test]
async fn a_webhook_is_called_only_if_its_match_conditions_hold() {
    let (cluster, server) = (Cluster::start().await, HookServer::start(|_| denied("asked")).await);
    let mut webhook = server.webhook("when.example.com", &["/configmaps"]);
    webhook["matchConditions"] = json!([
        {"name": "not-system", "expression": "!object.metadata.name.startsWith('kube-')"},
        {"name": "has-key", "expression": "object.data.k == 'v'"},
    ]);
    let path = format!("{CONFIGURATIONS}/validatingwebhookconfigurations");
    let mut wrong = webhook.clone();
    wrong["matchConditions"][1]["expression"] = "object.data.k ==".into();
    let wrong = json!({"metadata": {"name": "wrong"}, "webhooks": [wrong]});
    let outcome = create(&cluster, &path, &wrong).await;
    refused(outcome, 422, "webhooks[0].matchConditions[1].expression");

    configure(&cluster, "validating", "c", vec![webhook.clone()]).await;
    let object = |name: &str, value: &str| map(name, json!({"k": value}));
    refused(create(&cluster, MAPS, &object("a", "v")).await, 403, "asked");
    cluster.post(MAPS, &object("kube-a", "v")).await;
    cluster.post(MAPS, &object("a", "w")).await;
    let without = map("b", json!({"other": "x"}));
    let outcome = create(&cluster, MAPS, &without).await;
    refused(outcome, 403, "resulted in error: no such key: k");
    // One that does not hold decides, whatever is wrong with others.
    let without = map("kube-b", json!({"other": "x"}));
    cluster.post(MAPS, &without).await;
    assert_eq!(server.take().len(), 1);
}

#[tokio::test]
async fn webhooks_see_and_mutate_custom_resources_like_built_in_ones() {
    let cluster = Cluster::start().await;
    let operations = json!([
        {"op": "add", "path": "/spec/added", "value": "yes"},
        {"op": "add", "path": "/spec/unknown", "value": "no"},
    ]);
    let server = HookServer::start(move |_| patched(&operations)).await;
    let version = |name: &str, storage: bool| {
        let texts = json!({"type": "object", "properties": {
            "added": {"type": "string"}, "given": {"type": "string"}, "kept": {"type": "string", "default": "k"},
        }});
        let schema = json!({"type": "object", "properties": {"spec": texts}});
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema}})
    };
    let crd = json!({
        "metadata": {"name": "things.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"},
            "versions": [version("v1", true), version("v2", false)],
        },
    });
    let crds = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    cluster.post(crds, &crd).await;
    let things = "/apis/example.com/v2/namespaces/default/things";
    while cluster.ask(Verb::Get, things, JSON, &Value::Null).await.is_err() {
        tokio::task::yield_now().await;
    }
    let mut webhook = server.webhook("things.example.com", &["example.com/things"]);
    webhook["rules"][0]["apiVersions"] = json!(["v1"]);
    configure(&cluster, "mutating", "c", vec![webhook]).await;
    let thing =
        json!({"apiVersion": "example.com/v2", "kind": "Thing", "metadata": {"name": "t"}, "spec": {"given": "g"}});
    let made = cluster.post(things, &thing).await;
    assert_eq!(made["apiVersion"], "example.com/v2");
    assert_eq!(made["spec"], json!({"given": "g", "kept": "k", "added": "yes"}));
    let asked = &server.take()[0];
    assert_eq!(asked["object"]["apiVersion"], "example.com/v1");
    assert_eq!(asked["requestKind"]["version"], "v2");
}

#[tokio::test]
async fn webhook_warnings_reach_the_user_and_annotations_reach_the_audit_log() {
    let cluster = Cluster::start().await;
    let response = |request: &Value| {
        let allowed = request["name"] == "a";
        json!({"allowed": allowed, "warnings": ["mind this"], "auditAnnotations": {"seen": "yes"}})
    };
    let server = HookServer::start(response).await;
    let webhook = server.webhook("notes.example.com", &["/configmaps"]);
    configure(&cluster, "validating", "c", vec![webhook]).await;
    let nobody = "system:anonymous";
    cluster.grant(nobody, &["create"], "", &["configmaps"]).await;
    for (name, status) in [("a", "201"), ("b", "400")] {
        let head = cluster.post_anonymously(MAPS, &map(name, json!({}))).await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{head}");
        let head = head.to_lowercase();
        assert!(head.contains("warning: 299 - \"mind this\""), "{head}");
    }
    let log = cluster.end().await;
    let noted = log.matches("\"notes.example.com/seen\":\"yes\"").count();
    assert_eq!(noted, 2, "{log}");
}

#[tokio::test]
async fn a_short_request_timeout_cannot_bypass_a_webhook_with_failure_policy_ignore() {
    let cluster = Cluster::start().await;
    let silent = HookServer::start(|_| Value::Null).await;
    let mut webhook = silent.webhook("slow.example.com", &["/pods"]);
    webhook["failurePolicy"] = "Ignore".into();
    configure(&cluster, "validating", "c", vec![webhook]).await;
    let (path, json) = (format!("{PODS}?timeout=200ms"), "application/json");
    let created = cluster.ask(Verb::Post, &path, json, &pod("p")).await;
    assert_eq!(created.expect_err("too late").0, 504);
    let pods = cluster.ask(Verb::Get, PODS, json, &Value::Null).await;
    assert_eq!(pods.expect("a list")["items"], json!([]));
}
