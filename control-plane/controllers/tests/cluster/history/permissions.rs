//! Tests that each route of the history and undo API requires all of its permissions. API discovery does not list these routes.

use anyhow::{Result, ensure};
use api_machinery::ObjectExt;
use serde_json::{Value, json};

use super::create_namespace;
use crate::fixture::{Api, Cluster, until};

const ROUTES: &str = "/apis/history.xebec.io/v1/namespaces/tenant";
/// The permissions that the test grants in its namespace. Each row holds the user group that gets the permission, and the permission's API
/// group, resource and verb. Reading the history needs the first two rows, and an undo needs the first four.
const PERMISSIONS: [[&str; 4]; 5] = [
    ["history", "history.xebec.io", "changes", "list"],
    ["read", "", "configmaps", "get"],
    ["undo", "history.xebec.io", "undos", "create"],
    ["write", "", "configmaps", "update"],
    ["owner", "*", "*", "*"],
];

async fn create_tenant(api: &Api) -> Result<Api> {
    let api = create_namespace(api, "tenant").await?;
    for [name, group, resource, verb] in PERMISSIONS {
        let role = json!({"metadata": {"name": name}, "rules": [{"apiGroups": [group], "resources": [resource], "verbs": [verb]}]});
        api.create("roles", role).await?;
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "Role", "name": name}, "subjects": [{"kind": "Group", "name": name}]});
        api.create("rolebindings", binding).await?;
    }
    // The authorizer learns of roles and bindings from watches. The owner's were written last.
    let owner = api.as_user("somebody", &["owner"]);
    until("the bindings take effect", async || owner.list("configmaps").await).await;
    Ok(api)
}

/// Creates a ConfigMap and changes it. Returns the ID of the change.
async fn change(api: &Api) -> Result<String> {
    api.create("configmaps", json!({"metadata": {"name": "marked"}, "data": {"a": "MARKER"}})).await?;
    let changed = api.merge("configmaps/marked", json!({"data": {"a": "b"}})).await?;
    Ok(changed.text(&["metadata", "resourceVersion"]).to_owned())
}

#[tokio::test]
async fn history_and_undo_requests_are_rejected_if_any_required_permission_is_missing() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let tenant = create_tenant(api).await?;
    let own = change(&tenant).await?;
    let foreign = change(api).await?;
    for subset in 0..16 {
        let groups = Vec::from_iter((0..4).filter(|bit| (subset >> bit) & 1 == 1).map(|bit| PERMISSIONS[bit][0]));
        let account = api.as_user("somebody", &groups);
        let (code, listed) = account.send("GET", &format!("{ROUTES}/changes?diff=true"), Value::Null).await?;
        assert_eq!(code == 200, subset & 1 == 1, "{groups:?}: {listed}");
        assert_eq!(listed.contains("MARKER"), subset & 3 == 3, "{groups:?}: {listed}");
        assert!(!listed.contains("rolebindings"), "{groups:?}: {listed}");
        let (_, plan) = account.send("POST", &format!("{ROUTES}/undos?change={own}&diff=true"), Value::Null).await?;
        assert_eq!(plan.contains("MARKER"), subset & 7 == 7, "{groups:?}: {plan}");
        let now = tenant.get("configmaps/marked").await?;
        assert_eq!(now["data"]["a"] == "MARKER", subset == 15, "{groups:?}: {plan}");
    }
    an_owner_stays_inside(api, &own, &foreign).await?;
    cluster.stop().await;
    Ok(())
}

/// Checks that a user with full permissions in one namespace cannot read or undo the recorded changes of an earlier namespace of the same
/// name, of other namespaces or of cluster-scoped objects. Also checks that the user cannot delete the recorded changes.
async fn an_owner_stays_inside(api: &Api, own: &str, foreign: &str) -> Result<()> {
    api.remove("namespaces/tenant").await?;
    let owner = create_tenant(api).await?.as_user("somebody", &["owner"]);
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
        let (found, body) = owner.send(method, &format!("{ROUTES}/{route}"), Value::Null).await?;
        ensure!(found == code && !body.contains("\"uid\""), "{method} {route}: {found} {body}");
    }
    Ok(())
}
