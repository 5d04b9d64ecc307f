//! Tests which users may impersonate which others, and for which requests.

use std::sync::Arc;

use api_client::fake::Objects;
use features::Features;
use http::{HeaderName, HeaderValue, Method};
use serde_json::{Value, json};

use super::*;
use crate::rbac::bootstrap_objects;

const RBAC: &str = "rbac.authorization.k8s.io";
const PODS: &str = "/api/v1/namespaces/a/pods";

/// Returns an authorizer under which the user jane has `rules` cluster-wide.
fn authorization(rules: Value) -> Authorization {
    let objects = Arc::new(Objects::default());
    for object in bootstrap_objects(Features::NEWEST) {
        objects.put(RBAC, object.resource, object.object);
    }
    let role = json!({"metadata": {"name": "jane"}, "rules": rules});
    let binding = json!({
        "metadata": {"name": "jane"},
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "jane"},
        "subjects": [
            {"kind": "User", "name": "jane", "apiGroup": RBAC},
            {"kind": "ServiceAccount", "name": "agent", "namespace": "a"},
        ],
    });
    objects.put(RBAC, "clusterroles", role);
    objects.put(RBAC, "clusterrolebindings", binding);
    Authorization::new(objects, Features::NEWEST)
}

fn user(name: &str, groups: &[&str]) -> UserInfo {
    UserInfo { name: name.into(), groups: groups.iter().map(|g| (*g).into()).collect(), ..UserInfo::default() }
}

/// Authenticates a GET of `path` by `user` with the impersonation headers in `list`. Returns the name and groups of the impersonated user,
/// `itself` if nobody is impersonated, or the reason for the rejection.
fn acts(authorization: &Authorization, user: &UserInfo, path: &str, list: &[(&str, &str)]) -> Result<String, String> {
    let pair = |(name, value): &(&str, &str)| {
        let name = HeaderName::try_from(*name).expect("name");
        (name, HeaderValue::from_str(value).expect("value"))
    };
    let headers = list.iter().map(pair).collect();
    let info = RequestInfo::parse(&Method::GET, path, "");
    let found =
        futures::executor::block_on(impersonated(authorization, user, &headers, &info)).map_err(|s| s.message)?;
    Ok(found.map_or("itself".into(), |u| format!("{} {}", u.name, u.groups.join(" "))))
}

#[test]
fn superusers_may_impersonate_anybody() {
    let authorization = authorization(json!([]));
    let admin = user("admin", &["system:masters"]);
    let check = |list: &[(&str, &str)], expect: &str| {
        let found = acts(&authorization, &admin, PODS, list);
        assert_eq!(found.as_deref(), Ok(expect), "{list:?}");
    };
    check(&[], "itself");
    check(&[("impersonate-user", "joe")], "joe system:authenticated");
    check(
        &[("impersonate-user", "system:serviceaccount:a:sa")],
        "system:serviceaccount:a:sa system:serviceaccounts system:serviceaccounts:a system:authenticated",
    );
    check(&[("impersonate-user", "system:node:n")], "system:node:n system:nodes system:authenticated");
    check(
        &[("impersonate-user", "joe"), ("impersonate-group", "system:masters")],
        "joe system:masters system:authenticated",
    );
    check(&[("impersonate-user", "system:node:n"), ("impersonate-group", "g")], "system:node:n g system:authenticated");
    check(&[("impersonate-user", "system:anonymous")], "system:anonymous system:unauthenticated");
}

#[test]
fn ordinary_users_need_a_permission_to_impersonate() {
    let accounts = json!([{"verbs": ["impersonate"], "apiGroups": [""], "resources": ["serviceaccounts"]}]);
    let authorization = authorization(accounts);
    let jane = user("jane", &[]);
    let refused = r#"pods is forbidden: User "jane" cannot impersonate-on:user-info:list resource "pods" in API group "" in the namespace "a""#;
    let check = |name: &str, expect: Result<&str, &str>| {
        let found = acts(&authorization, &jane, PODS, &[("impersonate-user", name)]);
        assert_eq!(found.as_deref().map_err(String::as_str), expect, "{name}");
    };
    check("joe", Err(refused));
    check(
        "system:serviceaccount:a:sa",
        Ok("system:serviceaccount:a:sa system:serviceaccounts system:serviceaccounts:a system:authenticated"),
    );
    // No service account's name, though it begins like one.
    check("system:serviceaccount:a:sa:b", Err(refused));
    let nobody = acts(&authorization, &jane, PODS, &[("impersonate-group", "g")]);
    assert!(nobody.is_err_and(|e| e.contains("without impersonating a user name")));
    // A name that cannot be read makes no request its sender's own.
    let foreign = HeaderValue::from_bytes(b"jos\xe9").expect("value");
    let headers = HeaderMap::from_iter([(HeaderName::from_static("impersonate-user"), foreign)]);
    let info = RequestInfo::parse(&Method::GET, PODS, "");
    assert!(futures::executor::block_on(impersonated(&authorization, &jane, &headers, &info)).is_err());
}

#[test]
fn impersonation_can_be_constrained_to_certain_requests() {
    let group = "authentication.k8s.io";
    let authorization = authorization(json!([
        {"verbs": ["impersonate:user-info"], "apiGroups": [group], "resources": ["users", "groups"]},
        {"verbs": ["impersonate-on:user-info:list"], "apiGroups": [""], "resources": ["pods"]},
        {"verbs": ["impersonate:associated-node"], "apiGroups": [group], "resources": ["nodes"]},
        {"verbs": ["impersonate-on:associated-node:list"], "apiGroups": [""], "resources": ["pods"]},
    ]));
    let jane = user("jane", &[]);
    let joe = [("impersonate-user", "joe")];
    let pods = acts(&authorization, &jane, PODS, &joe);
    assert_eq!(pods.as_deref(), Ok("joe system:authenticated"));
    let secrets = acts(&authorization, &jane, "/api/v1/namespaces/a/secrets", &joe);
    assert!(secrets.is_err_and(|e| e.contains("impersonate-on:user-info:list")));
    let masters = [joe[0], ("impersonate-group", "system:masters")];
    let masters = acts(&authorization, &jane, PODS, &masters);
    assert!(masters.is_err_and(|e| e.ends_with("impersonating the system:masters group is not allowed")));

    let mut agent = user("system:serviceaccount:a:agent", &[]);
    let key = "authentication.kubernetes.io/node-name";
    agent.extra.insert(key.into(), vec!["n1".into()]);
    let node = |name: &str| acts(&authorization, &agent, PODS, &[("impersonate-user", name)]);
    let own = "system:node:n1 system:nodes system:authenticated";
    assert_eq!(node("system:node:n1").as_deref(), Ok(own));
    assert!(node("system:node:n2").is_err_and(|e| e.contains("impersonate-on:arbitrary-node:list")));
}

#[test]
fn impersonating_a_user_extra_without_permission_is_rejected_with_the_name_of_the_extra() {
    let authorization = authorization(json!([{"verbs": ["impersonate"], "apiGroups": [""], "resources": ["users"]}]));
    let headers = [("impersonate-user", "joe"), ("impersonate-extra-session", "1")];
    let rejection = acts(&authorization, &user("jane", &[]), PODS, &headers).expect_err("an extra");
    assert!(rejection.contains("userextras/session"), "{rejection}");
}
