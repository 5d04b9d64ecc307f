//! Tests that each route of the history and undo API requires all of its permissions. API discovery does not list these routes.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, eventually_async};

use super::account::{Account, Api};

const ROUTES: &str = "/apis/history.xebec.io/v1/namespaces/tenant";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/tenant";
const NAMESPACE: &str = "/api/v1/namespaces/tenant";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The permissions that the test grants in its namespace. Each row holds the user group that gets the permission, and the permission's API
/// group, resource and verb. Reading the history needs the first two rows, and an undo needs the first four.
const PERMISSIONS: [[&str; 4]; 5] = [
    ["history", "history.xebec.io", "changes", "list"],
    ["read", "", "configmaps", "get"],
    ["undo", "history.xebec.io", "undos", "create"],
    ["write", "", "configmaps", "update"],
    ["owner", "*", "*", "*"],
];

async fn create_namespace(api: &Api) -> Result<()> {
    let create =
        || async { api.admin("POST", "/api/v1/namespaces", json!({"metadata": {"name": "tenant"}})).await?.ok() };
    eventually_async("the namespace is created", WAIT_TIMEOUT, create).await?;
    for [name, group, resource, verb] in PERMISSIONS {
        let role = json!({"metadata": {"name": name}, "rules": [{"apiGroups": [group], "resources": [resource], "verbs": [verb]}]});
        api.admin("POST", &format!("{RBAC}/roles"), role).await?.ok()?;
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "Role", "name": name}, "subjects": [{"kind": "Group", "name": name}]});
        api.admin("POST", &format!("{RBAC}/rolebindings"), binding).await?.ok()?;
    }
    // The authorizer learns of roles and bindings from watches. The owner's were written last.
    let (owner, path) = (Account::with(["owner".to_owned()]), format!("{NAMESPACE}/configmaps"));
    let list = || async { api.ask(&owner, "GET", &path, Value::Null).await?.ok() };
    eventually_async("the bindings take effect", WAIT_TIMEOUT, list).await?;
    Ok(())
}

/// Creates a ConfigMap and changes it. Returns the ID of the change.
async fn change(api: &Api, namespace: &str) -> Result<String> {
    let map = json!({"metadata": {"name": "marked"}, "data": {"a": "MARKER"}});
    api.admin("POST", &format!("{namespace}/configmaps"), map).await?.ok()?;
    let changed =
        api.admin("PATCH", &format!("{namespace}/configmaps/marked"), json!({"data": {"a": "b"}})).await?.ok()?;
    Ok(changed["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned())
}

/// Checks that a history or undo request is rejected if any one of the permissions that it needs is missing. The test runs in a cluster of
/// its own, because the example objects that the tests of other routes create would keep any namespace from being deleted.
#[tokio::test]
async fn history_and_undo_requests_are_rejected_if_any_required_permission_is_missing() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let api = &Api::new(cluster.client_without_retries().await?);
    create_namespace(api).await?;
    let (own, foreign) = (change(api, NAMESPACE).await?, change(api, "/api/v1/namespaces/default").await?);
    for subset in 0..16 {
        let groups = (0..4).filter(|bit| (subset >> bit) & 1 == 1).map(|bit| PERMISSIONS[bit][0].to_owned());
        let account = Account::with(groups);
        let listed = api.ask(&account, "GET", &format!("{ROUTES}/changes?diff=true"), Value::Null).await?;
        ensure!(
            (listed.code == 200) == (subset & 1 == 1) && listed.text.contains("MARKER") == (subset & 3 == 3),
            "{account:?}: {listed:?}"
        );
        ensure!(!listed.text.contains("rolebindings"), "{account:?}: {listed:?}");
        let plan = api.ask(&account, "POST", &format!("{ROUTES}/undos?change={own}&diff=true"), Value::Null).await?;
        ensure!(plan.text.contains("MARKER") == (subset & 7 == 7), "{account:?}: {plan:?}");
        let now = api.admin("GET", &format!("{NAMESPACE}/configmaps/marked"), Value::Null).await?;
        ensure!(now.text.contains("MARKER") == (subset == 15), "{account:?}: {plan:?}");
    }
    an_owner_stays_inside(api, &own, &foreign).await
}

/// Checks that a user with full permissions in one namespace cannot read or undo the recorded changes of an earlier namespace of the same
/// name, of other namespaces or of cluster-scoped objects. Also checks that the user cannot delete the recorded changes.
async fn an_owner_stays_inside(api: &Api, own: &str, foreign: &str) -> Result<()> {
    api.admin("DELETE", NAMESPACE, Value::Null).await?.ok()?;
    create_namespace(api).await?;
    let owner = Account::with(["owner".to_owned()]);
    for (method, route, code) in [
        ("GET", "changes?resource=configmaps".to_owned(), 200),
        ("GET", "changes?resource=clusterroles".to_owned(), 200),
        ("GET", format!("changes?change={own}"), 200),
        ("GET", format!("changes?change={foreign}"), 200),
        ("POST", format!("undos?change={own}&overwrite=true"), 410),
        ("POST", format!("undos?change={foreign}"), 410),
        ("POST", "undos?resource=ns&name=tenant&overwrite=true".to_owned(), 410),
        ("DELETE", "changes".to_owned(), 403),
        ("GET", "undos".to_owned(), 405),
        ("GET", "changes/1".to_owned(), 404),
    ] {
        let reply = api.ask(&owner, method, &format!("{ROUTES}/{route}"), Value::Null).await?;
        ensure!(reply.code == code && !reply.text.contains("\"uid\""), "{method} {route}: {reply:?}");
    }
    Ok(())
}
