//! Table-driven tests of how admission rules match requests. Each case gives a write request, and the group, version, resource and kind
//! that the match must return.

use std::sync::Arc;

use api_client::fake::Objects;
use api_machinery::StrictError;
use dyn_async::dyn_async;
use serde_json::json;

use super::*;
use crate::interfaces::{GroupVersionKind, ObjectInterfaces};

/// A test server on which `autoscaling` has two versions, and every other group has one.
struct TwoVersions;

fn scaler(version: &'static str) -> ResourceMapping {
    ResourceMapping {
        group: "autoscaling".into(),
        version: version.into(),
        resource: "horizontalpodautoscalers".into(),
        subresource: "".into(),
        kind: GroupVersionKind {
            group: "autoscaling".into(),
            version: version.into(),
            kind: "HorizontalPodAutoscaler".into(),
        },
    }
}

#[dyn_async]
impl ObjectInterfaces for TwoVersions {
    fn equivalents(&self, group: &str, _: &str, _: &str) -> Vec<ResourceMapping> {
        match group {
            "autoscaling" => vec![scaler("v2"), scaler("v1")],
            _ => Vec::new(),
        }
    }

    async fn convert(&self, object: Value, _: &ResourceMapping, _: &ResourceMapping) -> Result<Value, Status> {
        Ok(object)
    }

    async fn convert_stored(&self, object: Value, _: &ResourceMapping) -> Result<Value, Status> {
        Ok(object)
    }

    fn definition(&self, _: &ResourceMapping) -> Option<api_machinery::Text> {
        None
    }

    fn complete(&self, _: &ResourceMapping, _: &mut Value) -> Result<Vec<StrictError>, Status> {
        Ok(Vec::new())
    }

    fn merge(&self, _: &ResourceMapping, object: &Value, _: Value) -> Result<Value, String> {
        Ok(object.clone())
    }

    fn resource_of(&self, _: &GroupVersionKind) -> Option<(ResourceMapping, bool)> {
        None
    }
}

/// Builds a write from `OPERATION GROUP/VERSION/RESOURCE[/SUBRESOURCE] [NAMESPACE]/NAME`, with the label `app: web`.
fn write(text: &str) -> Attributes {
    let parts: Vec<&str> = text.split(' ').collect();
    let resource: Vec<&str> = parts[1].split('/').collect();
    let (namespace, name) = parts[2].split_once('/').expect("a slash");
    let object = json!({"metadata": {"name": name, "labels": {"app": "web"}}});
    let is_delete = parts[0] == "DELETE";
    Attributes {
        operation: match parts[0] {
            "CREATE" => Operation::Create,
            "UPDATE" => Operation::Update,
            "DELETE" => Operation::Delete,
            _ => Operation::Connect,
        },
        group: resource[0].into(),
        version: resource[1].into(),
        resource: resource[2].into(),
        subresource: resource.get(3).copied().unwrap_or_default().into(),
        namespace: namespace.into(),
        name: name.into(),
        old: is_delete.then(|| Arc::new(object.clone())),
        object: (!is_delete).then_some(object),
        ..Attributes::default()
    }
}

/// Builds a rule from `OPERATION GROUP/VERSION/RESOURCE[/SUBRESOURCE]`, where each part is a comma-separated list.
fn rule(text: &str) -> Value {
    let (operations, resource) = text.split_once(' ').expect("a space");
    let parts: Vec<&str> = resource.splitn(3, '/').collect();
    let list = |text: &str| text.split(',').map(Value::from).collect::<Vec<_>>();
    json!({
        "operations": list(operations), "apiGroups": list(parts[0]), "apiVersions": list(parts[1]),
        "resources": list(parts[2]), "scope": "*",
    })
}

async fn outcome(criteria: &MatchResources, text: &str) -> String {
    let objects = Objects::default();
    let labels = json!({"env": "prod"});
    let namespace = json!({"metadata": {"name": "a", "labels": labels}});
    objects.put("", "namespaces", namespace);
    let lookups = Lookups::new(&objects, &TwoVersions);
    match criteria.matches(&write(text), &lookups).await {
        Ok(Some(mapping)) => format!("{}/{}", mapping.group, mapping.version),
        Ok(None) => "-".into(),
        Err(status) => status.message,
    }
}

async fn check(webhook: &Value, rows: &[(&str, &str)]) {
    let criteria = MatchResources::of_webhook(webhook);
    for (text, expect) in rows {
        assert_eq!(outcome(&criteria, text).await, *expect, "{text}: {webhook}");
    }
}

#[tokio::test]
async fn admission_rules_match_on_operation_group_version_and_resource() {
    check(
        &json!({"rules": [rule("CREATE,UPDATE /v1/pods,pods/status"), rule("* apps/*/*/*")]}),
        &[
            ("CREATE /v1/pods a/p", "/v1"),
            ("UPDATE /v1/pods/status a/p", "/v1"),
            ("DELETE /v1/pods a/p", "-"),
            ("CREATE /v1/pods/binding a/p", "-"),
            ("CREATE /v2/pods a/p", "-"),
            ("CONNECT apps/v1/deployments/x a/p", "apps/v1"),
            ("DELETE apps/v1/deployments a/p", "apps/v1"),
        ],
    )
    .await;
    check(&json!({"rules": [rule("* */*/*")]}), &[("CREATE /v1/nodes /n", "/v1"), ("UPDATE /v1/nodes/status /n", "-")])
        .await;
    check(&json!({}), &[("CREATE /v1/pods a/p", "-")]).await;
}

#[tokio::test]
async fn admission_rule_scope_treats_namespace_objects_as_cluster_scoped() {
    for (scope, expect) in [("*", ["/v1"; 3]), ("Cluster", ["-", "/v1", "/v1"]), ("Namespaced", ["/v1", "-", "-"])] {
        let mut rule = rule("* */*/*");
        rule["scope"] = scope.into();
        let writes = ["CREATE /v1/pods a/p", "CREATE /v1/namespaces a/a", "CREATE /v1/nodes /n"];
        let rows: Vec<_> = writes.into_iter().zip(expect).collect();
        check(&json!({"rules": [rule]}), &rows).await;
    }
}

#[tokio::test]
async fn admission_rule_matches_equivalent_api_versions_unless_match_policy_is_exact() {
    let rules = json!([rule("* autoscaling/v2/horizontalpodautoscalers")]);
    let old = "UPDATE autoscaling/v1/horizontalpodautoscalers a/h";
    let new = "UPDATE autoscaling/v2/horizontalpodautoscalers a/h";
    check(&json!({"rules": rules}), &[(old, "autoscaling/v2"), (new, "autoscaling/v2")]).await;
    let exact = json!({"rules": rules, "matchPolicy": "Exact"});
    check(&exact, &[(old, "-"), (new, "autoscaling/v2")]).await;
}

#[tokio::test]
async fn object_and_namespace_selectors_decide_which_writes_match() {
    let rules = json!([rule("* */*/*")]);
    let with = |field: &str, key: &str, value: &str| json!({"rules": rules, field: {"matchLabels": {key: value}}});
    let writes = ["CREATE /v1/pods a/p", "DELETE /v1/pods a/p"];
    let both = |expect| writes.map(|text| (text, expect));
    check(&with("objectSelector", "app", "web"), &both("/v1")).await;
    check(&with("objectSelector", "app", "db"), &both("-")).await;
    check(&with("namespaceSelector", "env", "prod"), &both("/v1")).await;
    check(&with("namespaceSelector", "env", "test"), &both("-")).await;
    check(
        &with("namespaceSelector", "app", "web"),
        &[
            // What is in no namespace is never left out,
            ("CREATE /v1/nodes /n", "/v1"),
            // and a new namespace has the labels that it is made with.
            ("CREATE /v1/namespaces b/b", "/v1"),
            ("DELETE /v1/namespaces a/a", "-"),
            ("CREATE /v1/pods gone/p", "namespaces \"gone\" not found"),
        ],
    )
    .await;
}

#[tokio::test]
async fn admission_policy_without_resource_rules_matches_every_write_that_it_does_not_exclude() {
    let mut named = rule("DELETE /v1/pods");
    named["resourceNames"] = json!(["p"]);
    let criteria = MatchResources::of_policy(&json!({"excludeResourceRules": [named]}));
    for (text, expect) in [("CREATE /v1/pods a/p", "/v1"), ("DELETE /v1/pods a/p", "-"), ("DELETE /v1/pods a/q", "/v1")]
    {
        assert_eq!(outcome(&criteria, text).await, expect, "{text}");
    }
}
